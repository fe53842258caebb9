"""The table of filters in "Write a graph" matches the loopback node."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from nervix_ffi import CommandFailed
from nervix_ffi.testing import LoopbackNode


def test_filter_table(root: Path) -> None:
    page = (root / "docs" / "guide" / "plexus.md").read_text(encoding="utf-8")
    section = page.partition("## Filters")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `(.+)` \| `(.+)` \| `(.+)` \|$", section, re.MULTILINE)
    assert rows
    with LoopbackNode(load="CREATE DOMAIN d;", protocol="nxel") as node, node.connect() as session:
        session.execute("USE d;")
        for number, (field, refused, accepted) in enumerate(rows):
            session.execute(f"CREATE SCHEMA s{number} ({field});")
            session.execute(f"CREATE RELAY r{number} SCHEMA s{number} UNBRANCHED;")
            session.subscribe(f"r{number}", where=accepted).close()
            with pytest.raises(CommandFailed):
                session.subscribe(f"r{number}", where=refused)

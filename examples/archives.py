"""Uploads a directory, backs a domain up and restores it under another name, with a bar in the terminal.

python examples/archives.py
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

import nervix_ffi
from nervix_ffi.testing import LoopbackNode


def bar(done: int, total: int) -> None:
    """Draws how much of an archive was moved."""
    width = 40
    filled = width * done // total
    end = "\n" if done == total else ""
    sys.stderr.write(
        f"\r[{'#' * filled}{'.' * (width - filled)}] {done / 1e6:.1f} of {total / 1e6:.1f} MB{end}"
    )


def main() -> None:
    """Runs everything on an embedded node."""
    with (
        tempfile.TemporaryDirectory() as folder,
        LoopbackNode() as node,
        nervix_ffi.connect(node.uri) as session,
    ):
        prices = Path(folder, "prices")
        prices.mkdir()
        (prices / "all.csv").write_text("item,cents\n" + "lamp,4200\n" * 1_000_000)
        archive = Path(folder, "shop.backup")

        session.execute("CREATE UNPACED DOMAIN shop;")
        session.execute("USE shop;")
        session.execute("CREATE RESOURCE prices;")
        uploaded = session.execute(f"UPLOAD RESOURCE prices VERSION '{prices}';", progress=bar)
        assert uploaded.upload is not None
        print(f"installed version {uploaded.upload.version}")

        made = session.execute(f"BACKUP DOMAIN shop TO '{archive}';", progress=bar)
        assert made.backup is not None
        print(f"the backup has {made.backup.total_bytes} bytes")

        restored = session.execute(f"RESTORE DOMAIN shop AS copy FROM '{archive}';", progress=bar)
        assert restored.restore is not None
        for domain in restored.restore.domains:
            print(f"{domain.source} is back as {domain.domain}, {domain.status}")


if __name__ == "__main__":
    main()

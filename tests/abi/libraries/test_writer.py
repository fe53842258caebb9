"""A writer needs the bundled library."""

from __future__ import annotations

from typing import Any

import pytest


def test_writer_is_unsupported_on_another_library(nervix: Any, session: Any) -> None:
    with session.open_producer("till", "item STRING, cents I64") as producer:
        if nervix.library().bundled:
            producer.writer().close()
        else:
            with pytest.raises(nervix.UnsupportedError, match="writer"):
                producer.writer()

"""Converting and refusing values leaks nothing, in the packer or in the core."""

from __future__ import annotations

from datetime import date
from decimal import Decimal
from ipaddress import ip_address
from pathlib import Path

import pandas as pd
import pydantic
import pytest

from nervix_ffi._data.packer import RowPacker
from nervix_ffi._data.schema import batch_schema
from tests.stress.memory import SLACK, rss_bytes
from tests.support import STRESS_SEED

ROWS = 100_000 if STRESS_SEED is None else 1_000_000
FIELDS = "price STRING, card STRING SENSITIVE, day DATETIME, at DATETIME, more STRING"


@pytest.mark.timeout(900)
@pytest.mark.skipif(
    not Path("/proc/self/status").exists(), reason="reads the memory in use from /proc"
)
def test_converted_rows_do_not_leak() -> None:
    schema = batch_schema(FIELDS)

    def convert(count: int) -> int:
        for number in range(count):
            if number % 100 == 0:
                packer = RowPacker(schema, {"cast": True})
            row = {
                "price": Decimal(number),
                "card": pydantic.SecretStr(str(number)),
                "day": date.fromordinal(730_000 + number % 1000),
                "at": pd.Timestamp(number, tz="UTC"),
                "more": {"from": [ip_address(number)], "padding": "x" * (number % 1000)},
            }
            assert packer.pack(row)
            if number % 10 == 0:
                assert not packer.pack(row | {"more": [{number}]})
        return rss_bytes()

    before = convert(10_000)
    assert convert(ROWS) - before < SLACK

"""A graph with lists, branches and sensitive fields, and rows with extreme values."""

from __future__ import annotations

import nervix_ffi
from nervix_ffi import (
    Rows,
    Timestamp,
)

GRAPH = """
CREATE UNPACED DOMAIN garden;
USE garden;
CREATE SCHEMA plant (
  id U32, bed STRING, note STRING OPTIONAL, tags VEC<STRING>, grid ARRAY<I16, 2, 2> OPTIONAL,
  spans VEC<ARRAY<DATETIME, 2>>,
  heights VEC<F32>, raw BYTES, at DATETIME, alive BOOL, secret VEC<STRING> SENSITIVE
);
CREATE SCHEMA bed_key (bed STRING);
CREATE PARAMETRIZER by_bed SCHEMA bed_key TTL 5m;
CREATE RELAY plants SCHEMA plant BRANCHED BY by_bed;
CREATE SCHEMA small (id U32, note STRING);
CREATE RELAY smalls SCHEMA small UNBRANCHED;
START;
"""

PLANTS = [
    {
        "id": 1,
        "bed": "a\0b",
        "note": None,
        "tags": ["", "héllo 世界", "x\0y"],
        "grid": [[1, -2], [32767, -32768]],
        "spans": [[Timestamp(-(2**63)), Timestamp(2**63 - 1)], [Timestamp(0), Timestamp(1)]],
        "heights": [0.5, -0.0, 3.4028234663852886e38],
        "raw": b"\x00\xff\xfe",
        "at": Timestamp(-1),
        "alive": True,
        "secret": ["hidden"],
    },
    {
        "id": 2**32 - 1,
        "bed": "a\0b",
        "note": "",
        "tags": [],
        "grid": None,
        "spans": [],
        "heights": [],
        "raw": b"",
        "at": Timestamp(2**63 - 1),
        "alive": False,
        "secret": [],
    },
]


def next_rows(subscription: nervix_ffi.Subscription) -> Rows:
    event = subscription.next(timeout=30)
    assert isinstance(event, Rows), event
    return event

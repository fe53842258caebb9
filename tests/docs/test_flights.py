"""Check the flights example against its input file."""

from __future__ import annotations

import csv
import gzip
import importlib.util
from collections import defaultdict
from pathlib import Path
from types import ModuleType

import pytest

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "flights.py"


@pytest.fixture(scope="module")
def flights() -> ModuleType:
    spec = importlib.util.spec_from_file_location("flights_example", EXAMPLE)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_delays_match_the_file(flights: ModuleType) -> None:
    expected = defaultdict(list)
    with gzip.open(flights.SAMPLE, "rt", encoding="utf-8", newline="") as lines:
        for row in csv.DictReader(lines):
            if row["dep_delay"] != "NA" and int(row["dep_delay"]) >= flights.LATE:
                expected[row["carrier"]].append(int(row["dep_delay"]))
    assert flights.count_delays(flights.SAMPLE) == expected

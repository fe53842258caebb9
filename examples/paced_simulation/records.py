"""The two files of a run: the ledger of submitted readings, and the store of effects. Drivers in other languages share them.

Both files survive a crash at any moment. Each line is on disk before the driver goes on. An incomplete last line is removed when the
file is opened again.
"""

from __future__ import annotations

import json
import os
import re
import threading
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

from nervix_ffi import from_datetime, to_datetime

RFC3339 = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?Z")


def duration_text(nanoseconds: int) -> str:
    """A duration in the largest unit that divides it, for example `100ms`."""
    for unit, size in (
        ("h", 3600 * 10**9),
        ("m", 60 * 10**9),
        ("s", 10**9),
        ("ms", 10**6),
        ("us", 10**3),
    ):
        if nanoseconds % size == 0:
            return f"{nanoseconds // size}{unit}"
    return f"{nanoseconds}ns"


def time_text(nanoseconds: int) -> str:
    """An instant as RFC 3339, with as many digits as it needs: 0, 3, 6 or 9."""
    digits = f"{nanoseconds % 10**9:09}"
    while digits.endswith("000"):
        digits = digits[:-3]
    return f"{to_datetime(nanoseconds):%Y-%m-%dT%H:%M:%S}{f'.{digits}' if digits else ''}Z"


def time_of(text: str) -> int:
    """The nanoseconds of an instant in RFC 3339."""
    match = RFC3339.fullmatch(text)
    if match is None:
        raise ValueError(f"{text!r} is no time like 2030-01-01T00:00:00.000000001Z")
    return from_datetime(datetime.fromisoformat(f"{match[1]}+00:00")) + int(
        (match[2] or "").ljust(9, "0")
    )


@dataclass(frozen=True)
class Reading:
    """One reading of one sensor. The fields are those of its line in the ledger."""

    reading_id: str
    generation: int
    tick: int
    sensor: str
    occurred_at: int
    value: int
    ingestor: str
    timestamps: str
    stamp: str

    def row(self) -> dict[str, Any]:
        """The reading as a row for the ingestor."""
        return {
            name: getattr(self, name)
            for name in ("reading_id", "sensor", "tick", "occurred_at", "value")
        }


class Lines:
    """A file of JSON lines that only grows."""

    def __init__(self, path: Path) -> None:
        self._lock = threading.RLock()
        path.parent.mkdir(parents=True, exist_ok=True)
        self._file = path.open("a+b")
        self._file.seek(0)
        data = self._file.read()
        whole = data.rfind(b"\n") + 1
        if whole < len(data):
            self._file.truncate(whole)
        try:
            self._found: list[dict[str, Any]] = [
                json.loads(line) for line in data[:whole].splitlines()
            ]
        except ValueError as failure:
            raise ValueError(f"{path} holds a line that is no JSON: {failure}") from failure

    def _add(self, records: Iterable[dict[str, Any]]) -> None:
        """Adds lines, and returns when they are on disk."""
        lines = "".join(json.dumps(record, ensure_ascii=False) + "\n" for record in records)
        with self._lock:
            self._file.write(lines.encode("utf-8"))
            self._file.flush()
            os.fsync(self._file.fileno())

    def close(self) -> None:
        """Closes the file."""
        self._file.close()


class Ledger(Lines):
    """The submitted readings and their outcomes."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self._readings: dict[str, Reading] = {}
        completed: set[str] = set()
        for line in self._found:
            match line:
                case {"record": "reading", **fields}:
                    reading = Reading(**{**fields, "occurred_at": time_of(fields["occurred_at"])})
                    self._readings[reading.reading_id] = reading
                case {"record": "outcome", "outcome": "completed", "reading_ids": names}:
                    completed.update(names)
        #: The readings of earlier runs that did not complete, in the order in which they were submitted.
        self.incomplete = [
            reading for name, reading in self._readings.items() if name not in completed
        ]

    def begin(self, generation: int) -> None:
        """Notes that the run begins with a generation."""
        self._add([{"record": "generation", "generation": generation}])

    def submitting(self, readings: Iterable[Reading]) -> None:
        """Notes readings that are about to be submitted, unless the ledger has them."""
        fresh = {
            reading.reading_id: reading
            for reading in readings
            if reading.reading_id not in self._readings
        }
        self._readings |= fresh
        self._add(
            {"record": "reading", **vars(one), "occurred_at": time_text(one.occurred_at)}
            for one in fresh.values()
        )

    def ended(self, readings: Iterable[Reading], outcome: str, cause: str) -> None:
        """Notes the outcome of readings that the ledger has. The cause is empty when there is none."""
        names = [reading.reading_id for reading in readings if reading.reading_id in self._readings]
        if names:
            self._add(
                [{"record": "outcome", "reading_ids": names, "outcome": outcome, "cause": cause}]
            )


class Effects(Lines):
    """The effect of each reading, applied at most once."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        #: The kind and the reading of each effect.
        self.applied = {(record["kind"], record["reading_id"]) for record in self._found}

    def apply(self, records: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
        """Writes the effects that the store does not have yet, and returns them."""
        with self._lock:
            # A batch may have a reading twice.
            fresh = {(record["kind"], record["reading_id"]): record for record in records}
            fresh = {key: record for key, record in fresh.items() if key not in self.applied}
            if fresh:
                self._add(fresh.values())
            self.applied |= fresh.keys()
            return list(fresh.values())

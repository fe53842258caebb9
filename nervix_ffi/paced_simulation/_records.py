"""The ledger and the effect store, in the formats that drivers in other languages share."""

from __future__ import annotations

import json
import os
import re
import threading
from abc import ABC, abstractmethod
from collections.abc import Iterable
from dataclasses import dataclass, fields
from datetime import datetime
from pathlib import Path
from typing import Any, NoReturn

from nervix_ffi import Timestamp

RFC3339 = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?Z")


class SetupError(Exception):
    """The domain or the files cannot be used for this run."""


def parse_time(text: str) -> Timestamp:
    """Parse an RFC 3339 timestamp into nanoseconds since the Unix epoch."""
    match = RFC3339.fullmatch(text)
    if match is None:
        raise ValueError(f"expected a timestamp such as 2030-01-01T00:00:00Z, got {text!r}")
    fraction_ns = int((match[2] or "").ljust(9, "0"))
    return Timestamp(datetime.fromisoformat(f"{match[1]}+00:00")) + fraction_ns


@dataclass(frozen=True)
class Reading:
    """One reading of one sensor. The fields are those of its line in the ledger."""

    reading_id: str
    generation: int
    tick: int
    sensor: str
    occurred_at: Timestamp
    value: int
    ingestor: str
    timestamps: str
    stamp: str

    def row(self) -> dict[str, Any]:
        names = ("reading_id", "sensor", "tick", "value", "occurred_at")
        return {name: getattr(self, name) for name in names}


class JsonLinesFile(ABC):
    """A crash-safe, append-only file. Opening it discards an incomplete last line."""

    def __init__(self, path: Path, first_key: str) -> None:
        self._lock = threading.RLock()
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            data = path.read_bytes() if path.exists() else b""
            self._file = path.open("ab")
        except OSError as error:
            raise SetupError(f"cannot open {path}: {error.strerror}") from error
        *lines, incomplete = data.split(b"\n")
        start = f'{{"{first_key}"'.encode()
        # Without a valid line, only its start shows that the file is ours to truncate.
        if not lines and not start.startswith(incomplete[: len(start)]):
            self._refuse(path, 1)
        for number, line in enumerate(lines, 1):
            try:
                self._load(json.loads(line))
            except (ValueError, KeyError, TypeError):
                self._refuse(path, number)
        if incomplete:
            self._file.truncate(len(data) - len(incomplete))

    @abstractmethod
    def _load(self, record: dict[str, Any]) -> None:
        """Take note of a record from an earlier run."""

    def _refuse(self, path: Path, line: int) -> NoReturn:
        self.close()
        raise SetupError(f"{path}, line {line}: not a valid record; check --ledger and --effects")

    def _append(self, records: Iterable[dict[str, Any]]) -> None:
        """Append records and sync them to disk."""
        lines = "".join(json.dumps(record, ensure_ascii=False) + "\n" for record in records)
        with self._lock:
            self._file.write(lines.encode("utf-8"))
            self._file.flush()
            os.fsync(self._file.fileno())

    def close(self) -> None:
        self._file.close()


class LedgerFile(JsonLinesFile):
    """The submitted readings and their outcomes."""

    def __init__(self, path: Path) -> None:
        self._readings: dict[str, Reading] = {}
        self._completed: set[str] = set()
        super().__init__(path, "record")
        #: The incomplete readings of earlier runs, in submission order.
        self.incomplete = [
            reading for name, reading in self._readings.items() if name not in self._completed
        ]

    def _load(self, record: dict[str, Any]) -> None:
        if record["record"] == "reading":
            values = {field.name: record[field.name] for field in fields(Reading)}
            values["occurred_at"] = parse_time(values["occurred_at"])
            self._readings[record["reading_id"]] = Reading(**values)
        elif record["record"] == "outcome" and record["outcome"] == "completed":
            self._completed.update(record["reading_ids"])

    def record_generation(self, generation: int) -> None:
        self._append([{"record": "generation", "generation": generation}])

    def record_readings(self, readings: Iterable[Reading]) -> None:
        """Record readings before they are submitted, skipping those already in the ledger."""
        fresh = {
            reading.reading_id: reading
            for reading in readings
            if reading.reading_id not in self._readings
        }
        self._readings |= fresh
        self._append(
            {"record": "reading", **vars(reading), "occurred_at": reading.occurred_at.isoformat()}
            for reading in fresh.values()
        )

    def record_outcome(self, readings: Iterable[Reading], outcome: str, cause: str) -> None:
        """Record the outcome of known readings. ``cause`` is empty if there is none."""
        names = [reading.reading_id for reading in readings if reading.reading_id in self._readings]
        if names:
            self._append(
                [{"record": "outcome", "reading_ids": names, "outcome": outcome, "cause": cause}]
            )


class Effects(JsonLinesFile):
    """The effect of each reading, applied at most once."""

    def __init__(self, path: Path) -> None:
        #: The kind and the reading of each effect.
        self.applied: set[tuple[str, str]] = set()
        super().__init__(path, "kind")

    def _load(self, record: dict[str, Any]) -> None:
        self.applied.add((record["kind"], record["reading_id"]))

    def apply(self, records: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
        """Write the effects that are not stored yet, and return them."""
        with self._lock:
            # A batch may contain the same reading twice.
            fresh = {(record["kind"], record["reading_id"]): record for record in records}
            fresh = {key: record for key, record in fresh.items() if key not in self.applied}
            if fresh:
                self._append(fresh.values())
            self.applied |= fresh.keys()
            return list(fresh.values())

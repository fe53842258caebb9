"""The lines of the report, in the format that drivers in other languages share."""

from __future__ import annotations

import sys
from typing import Any

import nervix_ffi
from nervix_ffi._util import escape_controls
from nervix_ffi.enums import ProcessingFailure

#: The units of durations, from the largest.
UNIT_NS = {"h": 3600 * 10**9, "m": 60 * 10**9, "s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}

#: The counters of the summary line, in order.
SUMMARY = (
    "readings completed not_admitted processing_failed outcome_unknown effects rejection_notices "
    "duplicates generations ticks_observed inspections credit_waits peak_outstanding_bytes "
    "consumers_joined consumers_left"
)

#: The keys of the INSPECT lines, in order.
INGESTOR_KEYS = (
    "source schema owner status admission producers outstanding_batches outstanding_bytes "
    "admitted_batches"
)
EMITTER_KEYS = "consumers retained_batches"


def format_enum(value: Any) -> str:
    """Spell an enum member as the report and the ledger require."""
    if value is ProcessingFailure.ACK_TIMED_OUT:
        return "ack_timeout"
    return str(getattr(value, "name", value)).lower()


def format_duration(nanoseconds: int) -> str:
    """Format a duration in the largest unit that divides it, such as ``100ms``."""
    unit = next(unit for unit, size in UNIT_NS.items() if nanoseconds % size == 0)
    return f"{nanoseconds // UNIT_NS[unit]}{unit}"


def report(line: str) -> None:
    """Write a line in one call, so that threads do not interleave."""
    sys.stdout.write((escape_controls(line) if sys.stdout.isatty() else line) + "\n")
    sys.stdout.flush()


def report_clock(clock: nervix_ffi.ClockReading | nervix_ffi.ClockChanged) -> None:
    line = f"CLOCK generation={clock.generation} state={format_enum(clock.state)}"
    if (pacing := clock.pacing) is not None:
        line += (
            f" period={format_duration(pacing.period)} skew={format_duration(pacing.skew)}"
            f" origin={pacing.logical_origin.isoformat()} anchor={pacing.utc_anchor.isoformat()}"
            f" rate={str(pacing.time_rate).removesuffix('.0')}"
        )
    report(line)


def format_credit(endpoint: nervix_ffi.Producer | nervix_ffi.Consumer) -> str:
    grant = endpoint.grant
    return f"generation={endpoint.generation} batches={grant.batches} bytes={grant.bytes}"


def format_description(description: str, keys: str) -> str:
    """Format selected ``key: value`` lines of a DESCRIBE reply, ignoring all other lines."""
    pairs = (line.partition(": ") for line in description.splitlines())
    values = {key.replace(" ", "_"): value.partition(" ")[0] for key, _, value in pairs}
    values.setdefault("source", values.get("from", "unknown"))
    return " ".join(f"{key}={values.get(key, 'unknown')}" for key in keys.split())

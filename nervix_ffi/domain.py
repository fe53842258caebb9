"""The domains of a cluster, as ``Session.domains`` lists them."""

from __future__ import annotations

import re
from dataclasses import dataclass

_LINE = re.compile(
    r"(?P<name>.+): (?P<status>\w+), (?:unpaced|paced with period (?P<period>\d+) ns and skew (?P<skew>\d+) ns)"
    r", start version (?P<start_version>\d+)"
)


@dataclass(frozen=True)
class Domain:
    """A domain. ``status`` is "running", "stopped", "paused", or "stopping" while what is in motion is finished.

    ``period`` and ``skew`` are those of its clock, in nanoseconds. They are None for an unpaced domain.
    """

    name: str
    status: str
    start_version: int
    period: int | None = None
    skew: int | None = None


def read_domains(listed: str) -> list[Domain]:
    """What the library answers to LIST DOMAINS."""
    found = []
    for match in _LINE.finditer(listed):
        period, skew = (
            None if match[part] is None else int(match[part]) for part in ("period", "skew")
        )
        found.append(
            Domain(match["name"], match["status"], int(match["start_version"]), period, skew)
        )
    return found

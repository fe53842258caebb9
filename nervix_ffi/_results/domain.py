"""The result of ``Session.domains``."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Domain:
    """A domain of the cluster.

    Attributes:
        name: Its name, in lower case.
        status: "running", "stopped", "paused", or "stopping" while it drains.
        start_version: How many times it has been started.
        period: The period of its clock in nanoseconds. None for an unpaced domain.
        skew: The skew of its clock in nanoseconds. None for an unpaced domain.
    """

    name: str
    status: str
    start_version: int
    period: int | None = None
    skew: int | None = None

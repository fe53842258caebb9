"""Sampling helpers for the benchmarks."""

from __future__ import annotations

import time
from collections.abc import Callable

#: Takes one sample: seconds, or bytes.
Sample = Callable[[], float]


def timed(
    call: Callable[[], object], calls: int = 1, parts: int = 1, percentile: int = 50
) -> Sample:
    """Return a sampler for a percentile of the call's duration, divided by `parts`."""

    def sample() -> float:
        times = []
        for _ in range(calls):
            started_at = time.perf_counter()
            call()
            times.append(time.perf_counter() - started_at)
        return sorted(times)[len(times) * percentile // 100] / parts

    return sample

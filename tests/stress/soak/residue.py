"""Detect leaks of native handles, threads, descriptors and memory."""

from __future__ import annotations

import ctypes
import gc
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

import pyarrow

from nervix_ffi._native.handle import Handle

#: Allowed growth after warm-up, for allocator pools and the ledger. About 10 kB/s over an hour.
MAX_GROWTH_BYTES = 32 << 20

#: Time for closing connections and resolver threads to finish.
CLEANUP_TIMEOUT_S = 30.0


def rss_bytes() -> int:
    """Return the RSS in bytes after trimming the allocators."""
    gc.collect()
    pyarrow.default_memory_pool().release_unused()
    # Only glibc has it, and only glibc keeps so much.
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)
    fields = dict(
        line.split(":", 1)
        for line in Path("/proc/self/status").read_text(encoding="ascii").splitlines()
    )
    return int(fields["VmRSS"].split()[0]) * 1024


@dataclass(frozen=True)
class ResourceUsage:
    """A snapshot of the process's resources."""

    handles: Counter[str]
    threads: int
    descriptors: int

    @classmethod
    def now(cls) -> ResourceUsage:
        gc.collect()
        live = [obj for obj in gc.get_objects() if isinstance(obj, Handle)]
        return cls(
            Counter(handle.label for handle in live if not handle.closed),
            len(list(Path("/proc/self/task").iterdir())),
            len(list(Path("/proc/self/fd").iterdir())),
        )

    def beyond(self, start: ResourceUsage) -> list[str]:
        """Describe the resources added since ``start``."""
        leaks = [
            f"{count} handles of {kind}" for kind, count in (self.handles - start.handles).items()
        ]
        if self.threads > start.threads:
            leaks.append(f"{self.threads - start.threads} threads")
        if self.descriptors > start.descriptors:
            leaks.append(f"{self.descriptors - start.descriptors} descriptors")
        return leaks


def find_leaks(start: ResourceUsage) -> list[str]:
    """Wait for background cleanup, then describe any leaks since ``start``."""
    until = time.monotonic() + CLEANUP_TIMEOUT_S
    while (leaks := ResourceUsage.now().beyond(start)) and time.monotonic() < until:
        time.sleep(0.2)
    return leaks

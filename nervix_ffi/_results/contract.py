"""What a server grants a producer or a consumer when it is opened."""

from __future__ import annotations

from dataclasses import dataclass

from nervix_ffi.enums import AckWindow


@dataclass(frozen=True)
class Grant:
    """How many batches and bytes may be under way, and how large one batch may be. Bytes are those of Arrow IPC streams."""

    batches: int
    bytes: int
    max_batch_rows: int
    max_batch_bytes: int


@dataclass(frozen=True)
class AckPolicy:
    """How the server handles batches. ``outstanding`` is 1 for SEQUENTIAL; times are in nanoseconds."""

    window: AckWindow | int
    outstanding: int
    ack_timeout_ns: int
    retry_backoff: int
    retry_max_backoff: int

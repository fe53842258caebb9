"""The limits and policy that the server sets when a producer or consumer opens."""

from __future__ import annotations

from dataclasses import dataclass

from nervix_ffi.enums import AckWindow


@dataclass(frozen=True)
class Grant:
    """The credit and batch limits of a producer or consumer (guide: "Producers").

    Attributes:
        batches: The most batches in flight.
        bytes: The most bytes of Arrow IPC in flight.
        max_batch_rows: The most rows in one batch.
        max_batch_bytes: The most bytes of Arrow IPC in one batch.
    """

    batches: int
    bytes: int
    max_batch_rows: int
    max_batch_bytes: int


@dataclass(frozen=True)
class AckPolicy:
    """The acknowledgement settings of an ingestor or emitter.

    Attributes:
        window: Whether batches are acknowledged sequentially or in parallel.
        outstanding: The most unacknowledged batches; 1 for SEQUENTIAL.
        ack_timeout_ns: How long the server waits for an acknowledgement, in nanoseconds.
        retry_backoff: The delay before the first retry, in nanoseconds.
        retry_max_backoff: The longest delay between retries, in nanoseconds.
    """

    window: AckWindow | int
    outstanding: int
    ack_timeout_ns: int
    retry_backoff: int
    retry_max_backoff: int

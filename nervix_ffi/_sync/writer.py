# Made by `python tools/codegen/make_sync.py` from aio/_writer.py. Do not edit.
"""A buffered writer collects single rows into batches and sends them in the background."""

from __future__ import annotations

import copy
import time
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from nervix_ffi._data.row_encoder import RowEncoder
from nervix_ffi._native.deadline import POLL_INTERVAL_S, CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN
from nervix_ffi._native.library import lib
from nervix_ffi._native.log import logger
from nervix_ffi._results.submission import SubmissionOutcome, read_submission, to_exception
from nervix_ffi._runtime.concurrency import Wakeup, Worker, call_back, check_callback
from nervix_ffi._runtime.shutdown import EXIT_FLUSH_TIMEOUT_S, exit_flush_timeout
from nervix_ffi._runtime.write_buffer import Chunk, FailedRows, Waiters, WriteBuffer, WriterStats
from nervix_ffi._text import printable_name
from nervix_ffi.enums import SubmissionResult
from nervix_ffi.errors import (
    ClosedError,
    DataError,
    DeadlineError,
    Error,
    InvalidArgumentError,
    ReopenRequiredError,
)

if TYPE_CHECKING:
    from nervix_ffi._data.models import RowLike
    from nervix_ffi._sync.producer import Producer

#: A batch is full at this size. A larger row is sent alone.
MAX_BATCH_BYTES = 1024 * 1024
#: Timers fire up to this much late. They are set early, because ``linger`` is an upper bound.
TIMER_SLACK_S = 0.001
#: Idle workers exit after this time, so that a discarded producer can be garbage collected.
IDLE_TIMEOUT_S = 1.0
#: How often to check whether a batch has finished before an older one.
OVERTAKE_INTERVAL_S = 0.01
#: How long a loop of writes may keep an event loop to itself.
TIME_SLICE_S = 0.001

#: The batch whose ``on_failure`` call the current code belongs to, even through ``gather``.
_REPORTING: ContextVar[Chunk | None] = ContextVar("reporting", default=None)


class Writer:
    """A buffer that sends single rows in batches, created by ``Producer.writer``.

    >>> producer = session.open_producer("till")
    >>> with producer.writer() as writer:
    ...     receipt = writer.write({"item": "lamp", "cents": 4200})
    >>> writer.stats().completed
    1

    The end of the block closes the writer. If the block raises, the writer flushes for up to two
    seconds and reports the remaining rows. Threads can share it. See the guide "Single events".

    Attributes:
        producer: The producer that sends the batches.
    """

    def __init__(
        self,
        producer: Producer,
        *,
        linger: float,
        batch_rows: int,
        buffer_batches: int,
        ordered: bool,
        cast: bool,
        on_failure: Callable[[FailedRows], object] | None,
    ) -> None:
        if not linger >= 0:
            raise InvalidArgumentError(f"linger must be 0 or more seconds, not {linger}")
        if not (batch_rows >= 1 and buffer_batches >= 1):
            raise InvalidArgumentError("batch_rows and buffer_batches must be at least 1")
        if on_failure is not None:
            check_callback(on_failure, "on_failure")
        self.producer, grant = producer, producer.grant
        self._encoder = RowEncoder(producer.schema, cast)
        self._linger = linger - min(TIMER_SLACK_S, linger / 2)
        self._batch_rows = min(batch_rows, grant.max_batch_rows)
        self._batch_bytes = min(MAX_BATCH_BYTES, grant.max_batch_bytes) - self._encoder.overhead
        self._max_unsent = buffer_batches
        self._max_sent = 1 if ordered else grant.batches
        self._on_failure = on_failure
        self._buffer = WriteBuffer(printable_name(f"{producer.domain}.{producer.name}"))
        # Two workers, because a submit can wait for a long time while outcomes keep arriving.
        self._sender, self._reporter = Worker("nervix-writer-send"), Worker("nervix-writer-report")
        self._aborted = CancelToken()
        self._yield_at = 0.0
        #: Shared by the rows of the open batch.
        self._receipt: Receipt
        self._finalizer = weakref.finalize(self, self._buffer.log_unfinished, "was discarded")

    def __repr__(self) -> str:
        return f"<Writer of {self.producer!r} pending={self.stats().pending}>"

    def __enter__(self) -> Writer:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            self.close()
        else:
            self._abort(Deadline(EXIT_FLUSH_TIMEOUT_S, None))

    def write(
        self, row: RowLike, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> Receipt:
        """Validate a row and copy it to the buffer. This waits only while the buffer is full.

        If this raises an Error, the row was not buffered and no other row is affected.

        Args:
            row: A dict, a dataclass, a NamedTuple or a pydantic model.
            timeout: Seconds to wait for room. None waits as long as the backpressure lasts.
            cancel: A token that ends the wait.

        Returns:
            A receipt, whose ``result`` waits for the row's outcome. It is safe to discard.

        Raises:
            DataError: The row does not match the producer's schema, or exceeds its grant.
            DeadlineError: The buffer was still full when the timeout expired.
            ClosedError: The writer or its producer was closed.
            ReopenRequiredError: The domain was stopped, or the ingestor changed.
        """
        values, size = self._encoder.encode(row)
        buffer, deadline = self._buffer, None
        while True:
            with buffer.lock:
                chunk = buffer.open
                if chunk is not None and (total := chunk.size + size) <= self._batch_bytes:
                    chunk.size = total
                    chunk.rows.append(values)
                    if len(chunk.rows) >= self._batch_rows:
                        buffer.seal()
                    return self._receipt
                buffer.seal()
            deadline = deadline or Deadline(timeout, cancel)
            if receipt := self._start_batch(values, size, deadline):
                return receipt

    def flush(self, *, timeout: float | None = None, cancel: CancelToken | None = None) -> None:
        """Send the buffered rows now, and wait until every row written so far is reported.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Raises:
            BatchFailed: Rows were not completed, and neither ``on_failure`` nor an earlier flush
                reported them. They are in its ``failed_rows``.
            DeadlineError: The timeout expired. The rows stay buffered or in flight.
        """
        self._drain(Deadline(timeout, cancel))
        self._buffer.raise_failures()

    def close(self, *, timeout: float | None = None, cancel: CancelToken | None = None) -> None:
        """Flush and close the writer, but not its producer. It is safe to close it again.

        If the wait ends early, buffered rows are reported as not admitted, and rows in flight as
        unknown. Without ``on_failure`` that is a warning, and ``flush`` then raises with the rows.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Raises:
            BatchFailed: Rows were not completed, as in ``flush``.
            DeadlineError: The timeout expired.
        """
        deadline = Deadline(timeout, cancel)
        self._check_can_wait()
        try:
            self._close(deadline)
        except BaseException as error:
            self._abort(Deadline(min(exit_flush_timeout(error), deadline.remaining()), None))
            raise
        self.producer._writers.discard(self)
        self._buffer.raise_failures()

    def stats(self) -> WriterStats:
        """Count the rows that were written, by state. This also works after ``close``.

        Returns:
            The counts since the writer was created.
        """
        return self._buffer.stats()

    def _check_size(self, values: Any) -> None:
        max_bytes = self.producer.grant.max_batch_bytes
        if len(self._encoder.batch([values]).ipc) > max_bytes:
            raise DataError(f"the row exceeds the producer's limit of {max_bytes} bytes per batch")

    def _has_room(self) -> bool:
        # on_failure may write, but cannot wait: no room is freed until it returns.
        chunk = _REPORTING.get()
        in_callback = chunk is not None and chunk in self._buffer.sent.copy()
        return len(self._buffer.unsent) < self._max_unsent or in_callback

    def _start_batch(self, values: Any, size: int, deadline: Deadline) -> Receipt | None:
        """Start a batch with the row. Return None if another thread got there first."""
        if size > self._batch_bytes:
            self._check_size(values)
        buffer = self._buffer
        self._wait_until(
            lambda: self._has_room() or buffer.open or buffer.error,
            buffer.waiters,
            deadline,
            "the row was not written, because the buffer is full. Check that the ingestor is "
            "reachable and that a consumer acknowledges the rows",
        )
        with buffer.lock:
            if buffer.error is not None:
                raise copy.copy(buffer.error)
            if buffer.open or not self._has_room():
                return None
            chunk = Chunk(values, size, time.monotonic() + self._linger)
            self._receipt = Receipt(self, chunk)
            self._start_workers()
            buffer.unsent.append(chunk)
            buffer.open = chunk
            if self._batch_rows == 1 or size >= self._batch_bytes:
                buffer.seal()
            buffer.waiters.wake()
            return self._receipt

    def _drain(self, deadline: Deadline) -> None:
        with self._buffer.lock:
            self._buffer.seal()
            chunks = [*self._buffer.sent, *self._buffer.unsent]
        for chunk in chunks:
            self._wait_for(chunk, deadline)

    def _refuse_writes(self) -> None:
        """Accept no more rows, and start sending the buffered ones."""
        self._buffer.refuse_writes(ClosedError("the writer was closed"))

    def _close(self, deadline: Deadline) -> None:
        self._refuse_writes()
        self._drain(deadline)

    def _abort(self, deadline: Deadline) -> None:
        """Flush briefly and report what is left, while another exception propagates."""
        try:
            with suppress(Error):
                self._close(deadline)
        finally:
            self._aborted.trigger()
            try:
                with suppress(Error):  # Only a slow on_failure can delay this.
                    self._drain(Deadline(EXIT_FLUSH_TIMEOUT_S, None))
            finally:
                self._abandon()

    def _abandon(self) -> None:
        """Stop sending and warn about what is left. Never waits, so it cannot be cancelled."""
        self._aborted.trigger()
        self._refuse_writes()
        self.producer._writers.discard(self)
        if self._finalizer.detach():
            self._buffer.log_unfinished("was closed")

    def _wait_for(self, chunk: Chunk, deadline: Deadline) -> None:
        consequence = "the rows are still buffered or in flight; do not write them again"
        self._wait_until(lambda: not chunk.rows, chunk.waiters, deadline, consequence)

    def _wait_until(
        self, ready: Callable[[], object], waiters: Waiters, deadline: Deadline, consequence: str
    ) -> None:
        while not ready():
            self._check_can_wait()
            self._start_workers()  # They may have been cancelled from outside.
            deadline.check(consequence)
            seconds = min(POLL_INTERVAL_S if deadline.cancel else 1, deadline.remaining())
            _wait(ready, waiters, seconds)

    def _check_can_wait(self) -> None:
        """Raise instead of waiting for a worker that the caller itself holds up."""
        inside_write = self._buffer.lock._is_owned()  # type: ignore[attr-defined]
        if inside_write or self._reporter.is_current():
            raise RuntimeError("cannot wait for a writer in its on_failure or in a signal handler")

    def _start_workers(self) -> None:
        with self._buffer.lock:
            self._sender.start(self._send_batches)
            self._reporter.start(self._report_outcomes)

    def _has_work(self, worker: Worker, queue: deque[Chunk]) -> bool:
        """Wait for a batch in the queue. Retire the worker if the writer is idle or closed."""
        buffer = self._buffer
        while not queue:
            _wait(
                lambda: queue or (buffer.error and not buffer.unsent),
                buffer.waiters,
                IDLE_TIMEOUT_S,
            )
            with buffer.lock:
                if not (queue or buffer.unsent):
                    worker.retire()
                    return False
        return True

    def _send_batches(self) -> None:
        while self._has_work(self._sender, self._buffer.unsent):
            self._send(self._buffer.unsent[0])

    def _send(self, chunk: Chunk) -> None:
        buffer = self._buffer
        ticket = chunk.ticket = self.producer._ledger.new_submission()
        # The batch keeps growing during both waits.
        while len(buffer.sent) >= self._max_sent:
            _wait(lambda: len(buffer.sent) < self._max_sent, buffer.waiters, 1)
        while (linger := chunk.due - time.monotonic()) > 0:
            _wait(lambda: not chunk.due, buffer.waiters, min(linger, 1))
        with buffer.lock:
            if buffer.open is chunk:
                buffer.open = None
        try:
            deadline = Deadline(None, self._aborted)
            deadline.check("the writer was closed")
            self.producer._submit(ticket, self._encoder.batch(chunk.rows), deadline)
        except Exception as error:
            if isinstance(error, (ClosedError, ReopenRequiredError)):
                buffer.refuse_writes(copy.copy(error))
            if not lib.nxx_submission_identity(ticket):
                message = f"it was not sent: {error}"
                chunk.refused = SubmissionOutcome(SubmissionResult.NOT_ADMITTED, message)
        finally:
            lib.nxx_submission_dismiss(ticket)
            if lib.nxx_submission_identity(ticket) or chunk.refused:
                with buffer.lock:
                    buffer.sent.append(buffer.unsent.popleft())
                buffer.waiters.wake()

    def _report_outcomes(self) -> None:
        sent = self._buffer.sent
        while self._has_work(self._reporter, sent):
            oldest, deadline = sent[0], Deadline(OVERTAKE_INTERVAL_S, self._aborted)
            try:
                if not oldest.refused:
                    self.producer._wait(oldest.ticket, lib.nxx_submission_wait, deadline, TOKEN)
            except Error as error:
                if not (isinstance(error, DeadlineError) or read_submission(oldest.ticket)):
                    message = "the writer was closed before the outcome arrived"
                    unknown = SubmissionOutcome(SubmissionResult.OUTCOME_UNKNOWN, message)
                    self._report(oldest, unknown)
            for chunk in sent.copy():
                if outcome := chunk.refused or read_submission(chunk.ticket):
                    self._report(chunk, outcome)

    def _report(self, chunk: Chunk, outcome: SubmissionOutcome) -> None:
        chunk.outcome, failure = outcome, None
        if not outcome.completed:
            names = self.producer.schema.names
            failure = FailedRows([dict(zip(names, row)) for row in chunk.rows], outcome)
        try:
            if failure is not None and self._on_failure is not None:
                _REPORTING.set(chunk)
                call_back(self._on_failure, failure)
                failure = None
        except Exception:
            logger.exception("%r: on_failure raised; the next flush reports its rows", self)
        finally:
            self._buffer.finish(chunk, outcome.result, failure)


def _wait(ready: Callable[[], object], waiters: Waiters, seconds: float) -> None:
    """Wait until ``ready`` has been true, for at most ``seconds``."""
    wakeup = Wakeup()

    def wake_if_ready() -> None:
        if ready():
            wakeup.set()

    try:
        waiters.add(wake_if_ready)
        if not ready():
            wakeup.wait(seconds)
    finally:
        waiters.discard(wake_if_ready)


class Receipt:
    """The future outcome of a row, returned by ``Writer.write``. Rows of one batch share it.

    >>> with session.open_producer("till") as producer:
    ...     writer = producer.writer()
    ...     receipt = writer.write({"item": "lamp", "cents": 4200})
    ...     receipt.result(timeout=10).completed
    True
    """

    __slots__ = ("_chunk", "_writer")

    def __init__(self, writer: Writer, chunk: Chunk) -> None:
        self._writer = writer
        self._chunk = chunk

    def __repr__(self) -> str:
        return f"<Receipt: {self.outcome or 'pending'}>"

    @property
    def outcome(self) -> SubmissionOutcome | None:
        """The outcome, or None if it has not arrived. Never waits."""
        return self._chunk.outcome

    def result(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None, check: bool = True
    ) -> SubmissionOutcome:
        """Wait for the outcome. The writer reports a failure too, because rows share batches.

        Args:
            timeout: Seconds to wait, including the linger time. None waits forever.
            cancel: A token that ends the wait. It does not recall the row.
            check: If false, return a failed outcome instead of raising BatchFailed.

        Returns:
            The outcome. Later calls return the same one.

        Raises:
            BatchFailed: The row was refused, failed, or has an unknown outcome.
            DeadlineError: The timeout expired. Call ``result`` again; do not write the row again.
        """
        deadline = Deadline(timeout, cancel)
        while (outcome := self.outcome) is None:
            self._writer._wait_for(self._chunk, deadline)
        if check and not outcome.completed:
            raise to_exception(outcome)
        return outcome

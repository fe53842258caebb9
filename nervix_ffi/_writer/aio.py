"""A writer passes single rows to the core, which collects them into batches and sends them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from nervix_ffi._data.packer import Refusal, RowPacker, not_a_row
from nervix_ffi._native import marshal, shutdown
from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import CData, ffi, lib
from nervix_ffi._native.log import IN_HANDLER
from nervix_ffi._native.marshal import require
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.uncertainty import mark_uncertain
from nervix_ffi._results.submission import (
    FailedRows,
    SubmissionOutcome,
    WriterStats,
    batch_error,
    read_submission,
)
from nervix_ffi._util.pickling import Uncopyable
from nervix_ffi._writer.aio_reporter import Reporter
from nervix_ffi.aio._concurrency import check_callback
from nervix_ffi.aio._flush import checkpoint, drain, give_up
from nervix_ffi.aio._wait import wait
from nervix_ffi.errors import (
    DataError,
    DeadlineError,
    Error,
    InvalidArgumentError,
    ReopenRequiredError,
)

if TYPE_CHECKING:
    from nervix_ffi._data.models import RowLike
    from nervix_ffi._results.ledger import Ledger, Scope
    from nervix_ffi.aio._producer import Producer

#: Stands for any larger limit, such as an infinite linger time.
_MAX_LIMIT = 2**63 - 1


class Writer(Uncopyable):
    """A buffer that sends single rows in batches, created by ``Producer.writer``.

    >>> producer = await session.open_producer("till")
    >>> async with producer.writer() as writer:
    ...     receipt = await writer.write({"item": "lamp", "cents": 4200})
    >>> writer.stats().completed
    1

    The end of the block closes the writer. If the block raises, the writer flushes for up to two
    seconds and reports the remaining rows. Tasks can share it. See the guide "Writers".

    Attributes:
        producer: The producer that sends the batches.
    """

    def __init__(
        self,
        producer: Producer,
        handle: Handle,
        ledger: Ledger,
        explain_end: Callable[[ReopenRequiredError, Deadline], Awaitable[None]],
        *,
        reopens: bool,
        linger: float,
        batch_rows: int,
        buffer_batches: int,
        ordered: bool,
        cast: bool,
        on_failure: Callable[[FailedRows], object] | None,
    ) -> None:
        require("nxx_producer_writer", "a writer")
        if not linger >= 0:
            raise InvalidArgumentError(f"linger must be 0 or more seconds, not {linger}")
        if not (batch_rows >= 1 and buffer_batches >= 1):
            raise InvalidArgumentError("batch_rows and buffer_batches must be at least 1")
        if on_failure is not None:
            check_callback(on_failure, "on_failure")
        options = (
            int(min(linger * 1e9, _MAX_LIMIT)),
            int(min(batch_rows, _MAX_LIMIT)),
            int(min(buffer_batches, _MAX_LIMIT)),
            bool(ordered),
            bool(reopens),
        )
        writer = Owner("nxx_writer", lib.nxx_writer_free)
        arguments = handle.pointer, ledger.pointer, *options, writer.address
        marshal.check(lib.nxx_producer_writer(*arguments))
        self.producer = producer
        self._ledger = ledger
        self._explain_end = explain_end
        self._pointer = writer.pointer
        self._packer = RowPacker(producer.schema, {"cast": bool(cast)}, self._pointer)
        self._append = self._packer.append
        self._reporter = Reporter(ledger, self._pointer, producer.schema, on_failure)
        #: The receipt of a recent batch. The core checks whether that batch is still open.
        self._receipt: Receipt | None = None
        ledger.writers[self._reporter.key] = self._reporter

    def __repr__(self) -> str:
        return f"<Writer of {self.producer!r} pending={self.stats().pending}>"

    async def __aenter__(self) -> Writer:
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        if kind is None:
            await self.close()
        else:
            await self._abort(shutdown.EXIT_FLUSH_TIMEOUT_S)

    async def write(
        self, row: RowLike, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> Receipt:
        """Validate a row and copy it to the buffer. This waits only while the buffer is full.

        If this raises an Error, the row was not buffered and no other row is affected. After any
        other interruption, such as Ctrl-C, the row is buffered once or not at all.

        Args:
            row: A dict, a dataclass, a NamedTuple or a pydantic model.
            timeout: Seconds to wait for room. None waits as long as the backpressure lasts.
            cancel: A token that ends the wait. Once it is triggered, every write raises.

        Returns:
            A receipt, whose ``result`` waits for the row's outcome. It is safe to discard.

        Raises:
            DataError: The row does not match the producer's schema, or exceeds its grant.
            DeadlineError: The buffer was still full when the timeout expired.
            ClosedError: The writer or its producer was closed.
            ReopenRequiredError: The domain was stopped, or the ingestor changed.
        """
        if timeout is not None or cancel is not None:
            Deadline(timeout, cancel).check_token("the row was not written")
        receipt = self._receipt
        packed = self._packer.pack(row) if receipt is None else self._append(receipt._batch, row)
        if packed is True:
            return receipt  # type: ignore[return-value]
        if packed is None:
            raise not_a_row(row)
        if isinstance(packed, Refusal):
            raise packed.to_error()
        return await self._write(packed, Deadline(timeout, cancel))

    async def poll(
        self, timeout: float | None = 0, *, cancel: CancelToken | None = None
    ) -> list[FailedRows]:
        """Report the failures that have arrived, or else wait for one.

        Calls that write, send or wait on the writer or its producer report them too, and so does
        an event loop. Call this in a blocking program that would otherwise be idle.

        Args:
            timeout: Seconds to wait for a failure. None waits forever.
            cancel: A token that ends the wait.

        Returns:
            The batches that were passed to ``on_failure`` or logged meanwhile. This does not handle
            them: without ``on_failure``, the next ``flush`` still raises.

        Raises:
            ClosedError: The writer was closed, and no failures remain.
            ReopenRequiredError: The producer has ended, and no failures remain.
        """
        deadline = Deadline(timeout, cancel)
        reporter = self._reporter
        failures: list[FailedRows] = []
        reporter.polls[deadline] = failures
        try:
            await asyncio.sleep(0)  # A loop of polls must let a callback's task run.
            try:
                if not failures:
                    await self._wait(reporter.group, lib.nxx_group_wait, deadline, TOKEN)
            except DeadlineError:
                deadline.check_token("no failure has arrived")
            reporter.dispatch()
            return failures
        finally:
            del reporter.polls[deadline]

    async def flush(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> None:
        """Send the buffered rows now, and wait until every row written so far is reported.

        This is a checkpoint: it also waits for the rows that ``on_failure`` writes again meanwhile.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Raises:
            BatchFailed: Rows were not completed, and ``on_failure`` did not handle them. Every
                flush that waited for them raises, or else the next one. See its ``failed_rows``.
                It is also raised if the rows that ``on_failure`` wrote have failed too.
            UncertainError: The timeout or the token ended the wait. The rows stay buffered or in
                flight.
        """
        deadline = Deadline(timeout, cancel)
        if not self._ledger.is_inherited:
            flush = await checkpoint(self._ledger, self._reporter, deadline)
            flush.raise_failures(self.producer.schema)

    async def close(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> None:
        """Flush and close the writer, but not its producer. It is safe to close it again.

        If the wait ends early, buffered rows are reported as not admitted, and rows in flight as
        unknown. Without ``on_failure`` that is a warning, and the next ``flush`` or ``close``, of
        the writer or of its producer, raises with the rows.
        If it is called while ``on_failure`` is running, it gives up all unfinished rows at once.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Raises:
            BatchFailed: Rows were not completed, as in ``flush``.
            UncertainError: The timeout or the token ended the wait.
        """
        deadline = Deadline(timeout, cancel)
        if self._ledger.is_inherited:  # Its rows belong to the parent process.
            return
        if self._reporter.is_dispatching():  # It would wait for the callback that it runs in.
            await self._abort(0)
            return
        try:
            flush = await drain(self._ledger, self._reporter, deadline, closes=True)
        except BaseException as error:
            await self._abort(min(shutdown.exit_flush_timeout(error), deadline.remaining()))
            raise
        try:
            flush.raise_failures(self.producer.schema)
        finally:
            self._receipt = None  # It refers back to the writer.
            self._ledger.release_writer(self._reporter.key)

    def stats(self) -> WriterStats:
        """Count the rows that were written, by state. This also works after ``close``.

        Returns:
            The counts since the writer was created.
        """
        return self._reporter.stats()

    async def _write(self, packed: bytes, deadline: Deadline) -> Receipt:
        """Do whatever the fast path cannot: report failures, wait for room, start a batch."""
        await asyncio.sleep(0)  # A loop of writes must let other tasks run.
        reporter = self._reporter
        reporter.watch()
        cause = reporter.cause()
        if not (cause or IN_HANDLER.get()):
            reporter.dispatch()
        batch = ffi.new("uint64_t *")
        native = Owner("nxx_submission", lib.nxx_submission_free)
        arguments = packed, len(packed), cause, TOKEN, batch, native.address
        try:
            await self._wait(self._pointer, lib.nxx_writer_write, deadline, *arguments)
        except InvalidArgumentError as error:
            raise DataError(str(error)) from None
        receipt = self._receipt = Receipt(self, batch[0], native.pointer)
        self._ledger.finish_at_exit()
        return receipt

    async def _wait(
        self, pointer: CData, function: Callable[..., CData], deadline: Deadline, *arguments: object
    ) -> None:
        """Make a native call, and report failures while it waits."""
        handle = Handle("writer", pointer, self._ledger.log)
        # Room can depend on another writer, to which the callback has moved rows.
        scope: Scope = self._ledger if function is lib.nxx_writer_write else self._reporter
        try:
            await wait(handle, function, deadline, *arguments, between=scope.dispatch)
        except ReopenRequiredError as error:  # It is final, so this only adds the reason.
            await self._explain_end(error, deadline)
            raise

    async def _abort(self, seconds: float) -> None:
        """Flush briefly and report what is left, while another exception propagates."""
        self._receipt = None  # It refers back to the writer.
        await give_up(self._ledger, self._reporter, [self._reporter.key], seconds)


class Receipt(Uncopyable):
    """The future outcome of a row, returned by ``Writer.write``. It works like a Submission.

    >>> async with session.open_producer("till") as producer:
    ...     writer = producer.writer()
    ...     receipt = await writer.write({"item": "lamp", "cents": 4200})
    ...     (await receipt.result(timeout=10)).completed
    True

    The receipts of rows in one batch are equal.
    """

    __slots__ = ("_batch", "_pointer", "_writer")

    def __init__(self, writer: Writer, batch: int, pointer: CData) -> None:
        self._writer = writer
        self._pointer = pointer
        self._batch = batch

    def __repr__(self) -> str:
        return f"<Receipt {self._batch} of {self.producer.name}: {self.outcome or 'pending'}>"

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Receipt):
            return NotImplemented
        return self._writer is other._writer and self._batch == other._batch

    def __hash__(self) -> int:
        return hash((self._writer, self._batch))

    @property
    def producer(self) -> Producer:
        """The producer that sends the batch."""
        return self._writer.producer

    @property
    def identity(self) -> int:
        """The number of the batch among those of its writer."""
        return self._batch

    @property
    def outcome(self) -> SubmissionOutcome | None:
        """The outcome, or None if it has not arrived. Never waits."""
        return read_submission(self._pointer)

    def done(self) -> bool:
        """Return whether the outcome has arrived. Never waits."""
        return self.outcome is not None

    async def result(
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
            UncertainError: The timeout or the token ended the wait. Call ``result`` again; do not
                write the row again.
        """
        deadline = Deadline(timeout, cancel)
        writer = self._writer
        try:
            while (outcome := self.outcome) is None:
                await writer._wait(self._pointer, lib.nxx_submission_wait, deadline, TOKEN)
        except Error as error:
            mark_uncertain(error)
            raise
        writer._reporter.dispatch()
        if check and not outcome.completed:
            raise batch_error(outcome)
        return outcome

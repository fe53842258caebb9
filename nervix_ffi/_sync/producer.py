# Made by `python tools/codegen/make_sync.py` from aio/_producer.py. Do not edit.
"""Producers send batches to an ingestor and report the outcome of each."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from nervix_ffi._data.batch import Batch, BatchData, IpcData, is_ipc, to_batch
from nervix_ffi._native import shutdown
from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import CData, ffi, lib, library
from nervix_ffi._native.uncertainty import mark_uncertain
from nervix_ffi._native.wait import wait
from nervix_ffi._results.ledger import Ledger, Ticket
from nervix_ffi._results.submission import SubmissionOutcome, batch_error
from nervix_ffi._sync.concurrency import convert
from nervix_ffi._sync.endpoint import Endpoint
from nervix_ffi._sync.flush import checkpoint, drain, give_up, wait_for
from nervix_ffi._util.enum import enum_or_int
from nervix_ffi._util.pickling import Uncopyable
from nervix_ffi._util.text import printable_name
from nervix_ffi._writer.sync import Writer
from nervix_ffi.enums import Admission, EndpointState
from nervix_ffi.errors import BatchFailed, ClosedError, Error, ReopenRequiredError

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from nervix_ffi._load.options import ReadOptions
    from nervix_ffi._load.result import LoadResult, LoadSource, Resend
    from nervix_ffi._results.submission import FailedRows

if not library().bundled and not TYPE_CHECKING:
    from nervix_ffi._adapter.ledger import EmulatedLedger as Ledger


class Producer(Endpoint):
    """A sender of batches to an ingestor, opened by ``Session.open_producer``.

    >>> with session.open_producer("till") as producer:
    ...     for cents in (4200, 5100, 9900):
    ...         sent = producer.submit([{"item": "lamp", "cents": cents}])

    The end of the block waits for every batch and raises BatchFailed if any failed. If the block
    raises, the producer flushes for up to two seconds, logs the batches that were not completed,
    and keeps them in ``pending``.

    A producer reconnects automatically, and threads can share it. See the guide "Sending rows".

    Attributes:
        domain: The name of the domain.
        name: The name of the ingestor.
        schema: The fields of every batch.
    """

    _kind = "producer"

    def __init__(
        self, session: Handle, domain: str, name: str, pointer: CData, *, reopen: bool
    ) -> None:
        super().__init__(session, domain, name, pointer, reopen=reopen)
        self._ledger = Ledger(self._handle, printable_name(f"{domain}.{name}"))
        self._finalizer = shutdown.exit_flush.track(self, self._ledger)

    def __enter__(self) -> Producer:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            self.close()
        elif not self._handle.closed:
            self._abort(shutdown.EXIT_FLUSH_TIMEOUT_S)

    def submit(
        self,
        data: BatchData | IpcData,
        *,
        cast: bool = False,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> Submission:
        """Send one batch without waiting for its outcome.

        If this raises an Error, nothing was sent (Client manual, B-14). After any other
        interruption, such as Ctrl-C, the producer still accounts for a batch that was sent.

        Args:
            data: An Arrow table, a DataFrame, a Batch, or one dict per row. It is copied. To retry
                with data that can be read only once, convert it with ``batch`` first. Bytes are
                sent unchanged as an Arrow IPC stream of one batch, which the server validates.
            cast: Convert columns of other types. A time without a zone is read as UTC.
            timeout: Seconds to wait for credit. None waits as long as the backpressure lasts.
            cancel: A token that ends the wait.

        Returns:
            The submission, whose ``result`` waits for the outcome.

        Raises:
            InvalidArgumentError: The data does not match ``schema`` or exceeds ``grant``.
            DeadlineError: The timeout expired.
            ReopenRequiredError: The domain was stopped, or the ingestor changed.
        """
        submission = self._start(data, cast, timeout, cancel)
        self._ledger.finish_at_exit()
        return submission

    def send(
        self,
        data: BatchData | IpcData,
        *,
        cast: bool = False,
        check: bool = True,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> SubmissionOutcome:
        """Send one batch and wait until the graph has completed it.

        Args:
            data: Anything that ``submit`` accepts. For more than one batch, use ``load``.
            cast: Convert columns of other types. A time without a zone is read as UTC.
            check: If false, return a failed outcome instead of raising BatchFailed.
            timeout: Seconds to wait for credit and for the outcome. None waits forever.
            cancel: A token that ends the wait. It does not recall a batch that was sent.

        Returns:
            The outcome. The guide "Sending rows" explains each result.

        Raises:
            InvalidArgumentError: The data does not match ``schema``. Nothing was sent.
            BatchFailed: The batch was refused, failed, or has an unknown outcome.
            UncertainError: The batch may have had effects. If ``timeout`` or ``cancel`` ended the
                wait, the batch is still in flight. Do not resend it, but wait for
                ``error.submission``.
            DeadlineError: The timeout expired. Unless it is an UncertainError, nothing was sent.
        """
        deadline = Deadline(timeout, cancel)
        submission = self._start(data, cast, timeout, cancel)
        return submission.result(timeout=deadline.remaining(), cancel=cancel, check=check)

    def writer(
        self,
        *,
        linger: float = 0.005,
        batch_rows: int = 10_000,
        buffer_batches: int = 8,
        ordered: bool = False,
        cast: bool = False,
        on_failure: Callable[[FailedRows], object] | None = None,
    ) -> Writer:
        """Create a writer, which collects single rows into batches (guide: "Writers").

        Args:
            linger: The longest time, in seconds, that a row waits for its batch to fill.
            batch_rows: The rows in a full batch. A batch is also full at 1 MiB, or at the limits
                of ``grant``.
            buffer_batches: How many batches can wait to be sent, or to be passed to
                ``on_failure``, before ``write`` waits. The callback's own writes never wait.
            ordered: Keep one batch in flight at a time, so that rows arrive in order.
            cast: Convert values of other types. A time without a zone is read as UTC.
            on_failure: Called with the rows of each batch that was not completed, inside a later
                call of the writer or producer, or on the event loop. The writer never resends those
                rows. If there is no callback, or if the callback raises, ``flush`` and ``close``
                raise BatchFailed.

        Returns:
            The writer. Flushing or closing the producer also flushes or closes it.

        Raises:
            InvalidArgumentError: A limit is out of range.
            ClosedError: The producer was closed.
            UnsupportedError: Another library is in use.
        """
        if self.state == EndpointState.CLOSED:
            raise ClosedError("the producer was closed")
        return Writer(
            self,
            self._handle,
            self._ledger,
            self._reopen_or_raise,
            reopens=self._reopens,
            linger=linger,
            batch_rows=batch_rows,
            buffer_batches=buffer_batches,
            ordered=ordered,
            cast=cast,
            on_failure=on_failure,
        )

    def load(
        self,
        source: LoadSource,
        *,
        skip: int = 0,
        resume: LoadResult | None = None,
        resend: Resend = (),
        ordered: bool = False,
        cast: bool = True,
        check: bool = True,
        progress: Callable[[int, int | None], object] | None = None,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
        **options: Unpack[ReadOptions],
    ) -> LoadResult:
        """Send all rows of a source in batches, and wait for their outcomes.

        >>> rows = ({"item": "lamp", "cents": cents} for cents in range(10_000))
        >>> with session.open_producer("till") as producer:
        ...     result = producer.load(rows)
        >>> print(result)
        10000 rows were completed

        A failed batch does not stop the load, which raises after it has sent the whole source.

        Any exception, including one from the source, carries the result as ``load_result``.
        Whatever its class, earlier rows may have had effects: resume the load, do not repeat it.
        If rows were taken from an iterator or a cursor but not sent, the result lists them as not
        admitted. In asyncio, it can miss the one item that the worker thread was still reading.

        Args:
            source: A file, folder, glob or URL; a DataFrame, LazyFrame, Dataset or other Arrow
                data; a DB-API cursor; or an iterable of dicts, tables or paths (guide: "Loading
                files and tables"). The asyncio API also takes asynchronous iterables, and reads
                others in a worker thread.
            skip: The number of rows to leave out at the start of the source.
            resume: The result of an earlier load of the same rows in the same order. Only rows
                that were never admitted are sent.
            resend: With ``resume``, also send the ``"failed"`` or ``"unknown"`` ranges. This can
                repeat their effects (Client manual, P-5). A range with ``outcome.malformed`` is
                never resent, and fails again (T-6).
            ordered: Keep one batch in flight at a time, so that rows arrive in order.
            cast: Convert columns of other types. A time without a zone is read as UTC.
            check: If false, return the result instead of raising BatchFailed.
            progress: Called as ``progress(done, total)`` when batches finish. ``done`` counts the
                leading rows that were skipped or completed, so ``skip=done`` loses no row.
                ``total`` is None if the source must be read to count its rows. If another
                exception ends the load and ``done`` has advanced, it is called once more. An
                Exception from that call is only logged.
            timeout: Seconds for the whole load. None waits forever. It is checked between the items
                of the source, and cannot interrupt one that blocks.
            cancel: A token that ends the load. It is checked as ``timeout`` is.
            **options: How to read the source; see ``ReadOptions``.

        Returns:
            The outcome of every row, including those of the load that was resumed.

        Raises:
            BatchFailed: Rows that this call sent were not completed.
            DataError: A row is malformed or does not fit ``schema``. Earlier rows may be sent.
            InvalidArgumentError: The source is evidently not the one that ``resume`` came from.
            OSError: A file cannot be opened.
            DeadlineError: The timeout expired.
            UncertainError: ``load_result`` has unknown rows, and the error is OutcomeUnknown or
                came from a timeout, a token or a close.
            ReopenRequiredError: The domain was stopped, or the ingestor changed.
        """
        from nervix_ffi._load.sync import load

        return load(
            self,
            source,
            skip=skip,
            resume=resume,
            resend=resend,
            ordered=ordered,
            cast=cast,
            check=check,
            progress=progress,
            timeout=timeout,
            cancel=cancel,
            options=options,
        )

    def validate(
        self,
        source: LoadSource,
        *,
        skip: int = 0,
        cast: bool = True,
        progress: Callable[[int, int | None], object] | None = None,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
        **options: Unpack[ReadOptions],
    ) -> int:
        """Do a dry run of ``load``: read and convert every row, and send nothing.

        >>> with session.open_producer("till") as producer:
        ...     producer.validate([{"Item": "lamp", "Cents": "4200"}])
        1

        Args:
            source: Anything that ``load`` accepts. An iterator or a pipe is consumed.
            skip: The number of rows to leave out at the start of the source.
            cast: Convert columns of other types. A time without a zone is read as UTC.
            progress: Called as ``progress(done, total)``, as in ``load``.
            timeout: Seconds for the whole source. None waits forever.
            cancel: A token that ends the call.
            **options: How to read the source; see ``ReadOptions``.

        Returns:
            The number of rows that ``load`` would send.

        Raises:
            DataError: A row is malformed or does not fit ``schema``. This is the first of up to
                20 errors; its ``others`` has the rest.
            OSError: A file cannot be opened.
            DeadlineError: The timeout expired.
        """
        from nervix_ffi._load.sync import validate

        return validate(self, source, skip, cast, progress, timeout, cancel, options)

    def batch(self, data: BatchData, *, cast: bool = False) -> Batch:
        """Convert data to a batch of the ingestor's fields, without sending it.

        Args:
            data: An Arrow table, a DataFrame, or one dict per row. Columns are matched by name.
            cast: Convert columns of other types. A time without a zone is read as UTC.

        Returns:
            An immutable batch that can be submitted any number of times.

        Raises:
            InvalidArgumentError: The data does not match ``schema``.
        """
        return to_batch(self.schema, data, cast)

    def flush(self, *, timeout: float | None = None, cancel: CancelToken | None = None) -> None:
        """Wait for the outcome of every batch submitted and every row written so far.

        This is a checkpoint: it also waits for the rows that ``on_failure`` writes again meanwhile.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Raises:
            BatchFailed: A batch that this call waited for failed, or an earlier one did and neither
                ``result`` nor another flush has reported it. That includes the rows that a writer
                gave up, unless ``on_failure`` handled them.
            UncertainError: The timeout or the token ended the wait. The batches stay in flight.
        """
        flush = checkpoint(self._ledger, self._ledger, Deadline(timeout, cancel))
        flush.raise_failures(self.schema, partial(Submission, self))

    def close(self, *, timeout: float | None = None, cancel: CancelToken | None = None) -> None:
        """Flush and close the producer (Client manual, P-8). It is safe to close it again.

        If the wait ends early, closing continues in the background and batches that the ingestor
        has not admitted are no longer sent. They are logged and stay in ``pending``. Inside a
        writer's ``on_failure``, as from a signal handler, it does so without waiting.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Raises:
            BatchFailed: Batches failed, as in ``flush``.
            DeadlineError: The timeout expired. If batches had no outcome yet, it is also an
                UncertainError. Close again to get BatchFailed for any batches that failed.
        """
        deadline = Deadline(timeout, cancel)
        ledger = self._ledger
        if ledger.is_inherited:  # Its batches belong to the parent process.
            self._handle.close()
            return
        if ledger.is_dispatching():  # It would wait for the callback that it runs in.
            self._abort(0)
            return
        try:
            flush = drain(ledger, ledger, deadline, closes=True)
            self._close(deadline)
            drain(ledger, ledger, deadline)  # Other threads may have submitted meanwhile.
        except BaseException as error:
            self._abort(min(shutdown.exit_flush_timeout(error), deadline.remaining()))
            raise
        try:
            flush.raise_failures(self.schema, partial(Submission, self))
        except BatchFailed:
            self._stop_reporting()
            raise
        self._stop_reporting()

    def pending(self) -> list[Submission]:
        """List the batches that still need attention. This also works after ``close``.

        Returns:
            The batches in flight and the first 100 unreported failures, ordered by identity.
        """
        self._dispatch()
        return [Submission(self, ticket) for ticket in self._ledger.pending()]

    @property
    def admission(self) -> Admission | int:
        """Whether the ingestor admits batches now. It is SUSPENDED while reconnecting."""
        return enum_or_int(Admission, lib.nx_producer_admission(self._handle.pointer))

    def _dispatch(self) -> None:
        self._ledger.dispatch()

    def _convert(self, data: BatchData | IpcData, cast: bool) -> Batch | IpcData:
        if not is_ipc(data):
            return convert(partial(self.batch, cast=cast), data)
        return data  # type: ignore[return-value]

    def _start(
        self,
        data: BatchData | IpcData,
        cast: bool,
        timeout: float | None,
        cancel: CancelToken | None,
    ) -> Submission:
        batch = self._convert(data, cast)
        ticket = self._ledger.new_ticket()
        self._submit(ticket, batch, Deadline(timeout, cancel, deferred=True))
        return Submission(self, ticket)

    def _submit(self, ticket: Ticket, data: Batch | IpcData, deadline: Deadline) -> None:
        """Submit a batch or an IPC stream, waiting for credit and reopening if necessary."""
        self._dispatch()
        deadline = shutdown.limit(deadline)
        if isinstance(data, Batch):
            self._call(ticket.submit, deadline, data._pointer, TOKEN)
            return
        with ffi.from_buffer("uint8_t[]", data) as stream:
            self._call(ticket.submit_ipc, deadline, stream, len(stream), TOKEN)

    def _call(self, function: Callable[..., CData], deadline: Deadline, *arguments: object) -> None:
        """Wait for a function of the producer, and repeat it after reopening."""
        while True:
            try:
                wait(self._handle, function, deadline, *arguments, between=self._dispatch)
                return
            except ReopenRequiredError as error:
                self._reopen_or_raise(error, deadline)

    def _abort(self, seconds: float) -> None:
        """Flush briefly, close and log what is left, while another exception propagates."""
        try:
            give_up(self._ledger, self._ledger, list(self._ledger.writers), seconds)
        finally:
            try:
                with suppress(Error):
                    self._close(Deadline(0, None))
            finally:
                try:
                    self._ledger.report_batches("was closed")
                finally:
                    self._stop_reporting()

    def _stop_reporting(self) -> None:
        for key in list(self._ledger.writers):
            self._ledger.release_writer(key)
        if not self._ledger.writers:  # Otherwise their callbacks still run at exit.
            self._finalizer.detach()


class Submission(Uncopyable):
    """A submitted batch, returned by ``Producer.submit``.

    >>> producer = session.open_producer("till")
    >>> submission = producer.submit([{"item": "lamp", "cents": 4200}])
    >>> submission.result(timeout=10).completed
    True

    Attributes:
        producer: The producer that sent the batch.
    """

    def __init__(self, producer: Producer, ticket: Ticket) -> None:
        self.producer = producer
        self._ticket = ticket
        self._outcome: SubmissionOutcome | None = None

    def __repr__(self) -> str:
        return f"<Submission {self.identity} of {self.producer.name}>"

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Submission):
            return NotImplemented
        return self.producer is other.producer and self.identity == other.identity

    def __hash__(self) -> int:
        return hash((self.producer, self.identity))

    @property
    def identity(self) -> int:
        """The number of the batch within its producer, counted from 1."""
        return self._ticket.identity()

    @property
    def outcome(self) -> SubmissionOutcome | None:
        """The outcome, or None if it has not arrived. Never waits."""
        if self._outcome is None and (outcome := self._ticket.read()) is not None:
            self._outcome = outcome
        return self._outcome

    def done(self) -> bool:
        """Return whether the outcome has arrived. Never waits."""
        return self.outcome is not None

    def result(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None, check: bool = True
    ) -> SubmissionOutcome:
        """Wait for the outcome (Client manual, P-7).

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait. It does not recall the batch.
            check: If false, return a failed outcome instead of raising BatchFailed.

        Returns:
            The outcome. Later calls return the same one.

        Raises:
            BatchFailed: The batch was refused, failed, or has an unknown outcome.
            UncertainError: The timeout or the token ended the wait. Call ``result`` again; do not
                resend the batch.
        """
        try:
            deadline = Deadline(timeout, cancel)
            ledger = self.producer._ledger
            ledger.dispatch()
            while (outcome := self.outcome) is None:
                wait_for(ledger, self._ticket, deadline)
            if not outcome.completed:
                failure = batch_error(outcome)
                # Last, so that the producer still reports the batch if Ctrl-C comes first.
                self._ticket.dismiss()
                if check:
                    raise failure
        except Error as error:
            error.submission = self
            mark_uncertain(error)
            raise
        return outcome

# Made by `python tools/codegen/make_sync.py` from aio/_producer.py. Do not edit.
"""Producers send batches to an ingestor and report the outcome of each."""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from nervix_ffi._data.batch import Batch, BatchData, to_batch
from nervix_ffi._enum import enum_or_int
from nervix_ffi._files.batches import count_rows, iter_batches
from nervix_ffi._files.options import ReadOptions
from nervix_ffi._native.deadline import MIN_WAIT_S, POLL_INTERVAL_S, CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import ffi, lib
from nervix_ffi._native.log import logger
from nervix_ffi._results.load import LoadResult, LoadSource, Resend, plan_load
from nervix_ffi._results.submission import SubmissionOutcome, to_exception
from nervix_ffi._runtime.concurrency import (
    BatchReader,
    Wakeup,
    call_back,
    check_callback,
    convert,
    sleep,
    to_thread,
)
from nervix_ffi._runtime.tracker import (
    EXIT_FLUSH_TIMEOUT_S,
    LOG_INTERVAL_S,
    SubmissionTracker,
    Ticket,
    exit_flush_timeout,
)
from nervix_ffi._runtime.wait import wait
from nervix_ffi._runtime.write_buffer import FailedRows
from nervix_ffi._sync.endpoint import Endpoint
from nervix_ffi._sync.writer import Writer
from nervix_ffi._text import printable_name
from nervix_ffi.enums import Admission, EndpointState
from nervix_ffi.errors import (
    CancelledError,
    ClosedError,
    DeadlineError,
    Error,
    InvalidArgumentError,
    ReopenRequiredError,
)

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from nervix_ffi._ffi import CData

MIN_POLL_INTERVAL_S = 0.005


class Producer(Endpoint):
    """A sender of batches to an ingestor, opened by ``Session.open_producer``.

    >>> with session.open_producer("till") as producer:
    ...     for cents in (4200, 5100, 9900):
    ...         sent = producer.submit([{"item": "lamp", "cents": cents}])

    The end of the block waits for every batch and raises BatchFailed if any failed. If the block
    raises, the producer flushes for up to two seconds, logs the batches that were not completed,
    and keeps them in ``pending``.

    A producer reconnects automatically, and threads can share it. See the guide "Producers".
    """

    _kind = "producer"
    _open_function = "nx_session_open_ingestor"

    def __init__(
        self, session: Handle, domain: str, name: str, pointer: CData, *, reopen: bool
    ) -> None:
        super().__init__(session, domain, name, pointer, reopen=reopen)
        self._tracker = SubmissionTracker(printable_name(f"{domain}.{name}"))
        self._writers: set[Writer] = set()
        weakref.finalize(self, self._tracker.finalize)

    def __enter__(self) -> Producer:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            self.close()
        elif not self._handle.closed:
            self._abort(EXIT_FLUSH_TIMEOUT_S)

    def submit(
        self,
        data: BatchData,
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
                with data that can be read only once, convert it with ``batch`` first.
            cast: Convert columns of other types, if no value changes.
            timeout: Seconds to wait for credit. None waits as long as the backpressure lasts.
            cancel: A token that ends the wait.

        Returns:
            The submission, whose ``result`` waits for the outcome.

        Raises:
            InvalidArgumentError: The data does not match ``schema`` or exceeds ``grant``.
            DeadlineError: The timeout expired.
            ReopenRequiredError: The domain was stopped, or the ingestor changed.
        """
        batch = convert(partial(self.batch, cast=cast), data)
        ticket, deadline = Ticket(), Deadline(timeout, cancel, MIN_WAIT_S)
        self._submit(ticket, batch, deadline)
        return Submission(self, ticket)

    def submit_ipc(
        self, ipc: object, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> Submission:
        """Like ``submit``, but send an Arrow IPC stream unchanged. The server validates it.

        Args:
            ipc: A stream of one record batch, as bytes or any other buffer.
            timeout: Seconds to wait for credit. None waits as long as the backpressure lasts.
            cancel: A token that ends the wait.

        Returns:
            The submission, whose ``result`` waits for the outcome.
        """
        with ffi.from_buffer("uint8_t[]", ipc) as data:
            ticket, deadline = Ticket(), Deadline(timeout, cancel, MIN_WAIT_S)
            self._submit(ticket, data, deadline)
        return Submission(self, ticket)

    def send(
        self,
        data: BatchData,
        *,
        cast: bool = False,
        check: bool = True,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> SubmissionOutcome:
        """Send one batch and wait until the graph has processed it.

        Args:
            data: An Arrow table, a DataFrame, a Batch, or one dict per row.
            cast: Convert columns of other types, if no value changes.
            check: If false, return a failed outcome instead of raising BatchFailed.
            timeout: Seconds to wait for credit and for the outcome. None waits forever.
            cancel: A token that ends the wait. It does not recall a batch that was sent.

        Returns:
            The outcome. The guide "Producers" explains each result.

        Raises:
            InvalidArgumentError: The data does not match ``schema``. Nothing was sent.
            BatchFailed: The batch was refused, failed, or has an unknown outcome.
            DeadlineError: If ``error.submission`` is set, the batch is in flight. Do not resend it.
        """
        deadline = Deadline(timeout, cancel)
        submission = self.submit(data, cast=cast, timeout=timeout, cancel=cancel)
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
        """Create a writer, which collects single rows into batches (guide: "Single events").

        Args:
            linger: The longest time, in seconds, that a row waits for its batch to fill.
            batch_rows: The rows in a full batch. A batch is also full at 1 MiB, or at the limits
                of ``grant``.
            buffer_batches: How many batches can wait to be sent before ``write`` waits.
            ordered: Keep one batch in flight at a time, so that rows arrive in order.
            cast: Convert values of other types, if no value changes.
            on_failure: Called in a background thread with the rows of each batch that was not
                completed. They are never resent (Client manual, P-5). Without it, or if it raises,
                ``flush`` and ``close`` raise BatchFailed.

        Returns:
            The writer. Flushing or closing the producer also flushes or closes it.

        Raises:
            InvalidArgumentError: A limit is out of range.
            ClosedError: The producer was closed.
        """
        if self.state == EndpointState.CLOSED:
            raise ClosedError("the producer was closed")
        writer = Writer(
            self,
            linger=linger,
            batch_rows=batch_rows,
            buffer_batches=buffer_batches,
            ordered=ordered,
            cast=cast,
            on_failure=on_failure,
        )
        self._writers.add(writer)
        return writer

    def load(
        self,
        source: LoadSource,
        *,
        skip: int = 0,
        resume: LoadResult | None = None,
        resend: Resend = (),
        ordered: bool = False,
        cast: bool = True,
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
        10000 rows were processed

        A failed batch raises nothing: it is logged and listed in the result. Any exception that
        ends the load, including one from the source, carries the result as ``load_result``.

        Args:
            source: A file, folder, glob or URL; a DataFrame, LazyFrame, Dataset or other Arrow
                data; or an iterable of dicts, tables or paths (guide: "Files and types"). The
                asyncio API also takes asynchronous iterables, and reads others in a worker thread.
            skip: The number of rows to leave out at the start of the source.
            resume: The result of an earlier load of the same rows in the same order. Only rows
                that were never admitted are sent.
            resend: With ``resume``, also send the ``"failed"`` or ``"unknown"`` ranges. This can
                repeat their effects (Client manual, P-5).
            ordered: Keep one batch in flight at a time, so that rows arrive in order.
            cast: Convert columns of other types, if no value changes.
            progress: Called as ``progress(done, total)`` with the rows that were skipped or have
                an outcome. ``total`` is None if the source must be read to count its rows.
            timeout: Seconds for the whole load. None waits forever.
            cancel: A token that ends the load.
            **options: How to read the source; see ``ReadOptions``.

        Returns:
            The outcome of every row, including those of the load that was resumed.

        Raises:
            DataError: A row is malformed or does not fit ``schema``. Earlier rows may be sent.
            OSError: A file cannot be opened.
            DeadlineError: The timeout expired.
            ReopenRequiredError: The domain was stopped, or the ingestor changed.
        """
        deadline = Deadline(timeout, cancel)
        result, skipped = plan_load(skip, resume, resend)
        reader = self._open_source(source, skipped, cast, options)
        log_at, logged = time.monotonic() + LOG_INTERVAL_S, result._count_failures()

        def report_progress() -> None:
            nonlocal log_at, logged
            self._tracker.collect()
            if result._fold() and progress is not None:
                done = result.skipped + sum(rows.count for rows in result._ranges)
                call_back(progress, done, total)
            if time.monotonic() >= log_at and (failures := result._count_failures()) > logged:
                log_at, logged = time.monotonic() + LOG_INTERVAL_S, failures
                logger.warning("%r: the load continues after failed batches: %s", self, result)

        try:
            total = _progress_total(progress, source, options)
            while (item := reader.read(deadline)) is not None:
                first, batch = item
                ticket = Ticket(ignored=True)
                result._tickets[ticket] = range(first, first + len(batch))
                self._submit(ticket, batch, deadline)
                if ordered:
                    self._wait_for(ticket, deadline)
                report_progress()
            for ticket in list(result._tickets):
                self._wait_for(ticket, deadline)
                report_progress()
        except BaseException as error:
            self._interrupt_load(error, result, reader, deadline)
            raise
        result._finish(reader.position)
        if not result.completed:
            logger.warning("%r: %s", self, result)
        return result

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
            cast: Convert columns of other types, if no value changes.
            progress: Called as ``progress(done, total)``, as in ``load``.
            timeout: Seconds for the whole source. None waits forever.
            cancel: A token that ends the call.
            **options: How to read the source; see ``ReadOptions``.

        Returns:
            The number of rows that ``load`` would send.

        Raises:
            DataError: A row is malformed or does not fit ``schema`` (guide: "Files and types").
            OSError: A file cannot be opened.
            DeadlineError: The timeout expired.
        """
        deadline, rows = Deadline(timeout, cancel), 0
        _, skipped = plan_load(skip, None, ())
        total = _progress_total(progress, source, options)
        reader = self._open_source(source, skipped, cast, options)
        try:
            while (item := reader.read(deadline)) is not None:
                rows += len(item[1])
                if progress is not None:
                    call_back(progress, skip + rows, total)
        finally:
            reader.close()
        return rows

    def _interrupt_load(
        self, error: BaseException, result: LoadResult, reader: BatchReader, deadline: Deadline
    ) -> None:
        """Stop reading, wait briefly for the batches in flight, and give the error the result."""
        result.interrupted = True
        _attach_result(error, result)
        seconds = EXIT_FLUSH_TIMEOUT_S
        if isinstance(error, InvalidArgumentError):
            # The caller will fix the value and resume, which needs every outcome.
            seconds = max(seconds, min(self.policy.ack_timeout_ns / 1e9, deadline.remaining()))
        flush = Deadline(seconds, None if deadline.expired else deadline.cancel)
        try:
            reader.close()
            with suppress(Error):
                self._drain(list(result._tickets), flush)
        except BaseException as interruption:
            _attach_result(interruption, result)
            raise
        finally:
            result._finish(reader.position)
            self._tracker.collect()
            if result.ranges:
                logger.warning("%r: the load was interrupted: %s", self, result)

    def _open_source(
        self, source: object, skip: list[range], cast: bool, options: ReadOptions
    ) -> BatchReader:
        split = partial(iter_batches, schema=self.schema, grant=self.grant, options=options)
        return BatchReader(source, partial(split, cast=cast, skip=skip))

    def batch(self, data: BatchData, *, cast: bool = False) -> Batch:
        """Convert data to a batch of the ingestor's fields, without sending it.

        Args:
            data: An Arrow table, a DataFrame, or one dict per row. Columns are matched by name.
            cast: Convert columns of other types, if no value changes.

        Returns:
            An immutable batch that can be submitted any number of times.

        Raises:
            InvalidArgumentError: The data does not match ``schema``.
        """
        return to_batch(self.schema, data, cast)

    def flush(self, *, timeout: float | None = None, cancel: CancelToken | None = None) -> None:
        """Wait for the outcome of every batch submitted and every row written so far.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Raises:
            BatchFailed: Batches failed, and neither ``result`` nor an earlier flush reported them.
            DeadlineError: The timeout expired. The batches stay in flight.
        """
        deadline = Deadline(timeout, cancel, MIN_WAIT_S)
        for writer in self._writers.copy():
            writer._drain(deadline)
        self._drain(self._tracker.in_flight(), deadline)
        self._raise_failures()

    def close(self, *, timeout: float | None = None, cancel: CancelToken | None = None) -> None:
        """Flush and close the producer (Client manual, P-8). It is safe to close it again.

        If the wait ends early, closing continues in the background and batches that the ingestor
        has not admitted are no longer sent. They are logged and stay in ``pending``.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Raises:
            BatchFailed: Batches failed, and neither ``result`` nor a flush reported them.
            DeadlineError: The timeout expired.
        """
        deadline = Deadline(timeout, cancel)
        try:
            for writer in self._writers.copy():
                writer._close(deadline)
            self._drain(self._tracker.in_flight(), deadline)
            self._close(deadline)
            # Other threads may have submitted during the flush.
            self._drain(self._tracker.in_flight(), deadline)
        except BaseException as error:
            self._abort(min(exit_flush_timeout(error), deadline.remaining()))
            raise
        self._tracker.stop_timer()
        self._raise_failures()

    def pending(self) -> list[Submission]:
        """List the batches that still need attention. This also works after ``close``.

        Returns:
            The batches in flight and the first 100 unreported failures, ordered by identity.
        """
        self._tracker.collect()
        tickets = sorted(self._tracker.pending(), key=lambda ticket: ticket.identity)
        return [Submission(self, ticket) for ticket in tickets]

    @property
    def admission(self) -> Admission | int:
        """Whether the ingestor admits batches now. It is SUSPENDED while reconnecting."""
        return enum_or_int(Admission, lib.nx_producer_admission(self._handle.pointer))

    def _submit(self, ticket: Ticket, data: Batch | CData, deadline: Deadline) -> None:
        """Submit a batch or an IPC buffer, waiting for credit and reopening if necessary."""
        function: Callable[..., CData]
        batch: tuple[object, ...]
        if isinstance(data, Batch):
            function, batch, size = lib.nx_producer_submit, (data._pointer,), len(data.ipc)
        else:
            function, batch, size = lib.nx_producer_submit_ipc, (data, len(data)), len(data)
        self._tracker.log_failures()
        while True:
            handle = self._handle
            ticket.handle = Handle(self._kind, handle.pointer, handle.log)
            try:
                try:
                    # The library refuses a batch of an invalid size without waiting.
                    if 0 < size <= self.grant.max_batch_bytes:
                        self._reserve(ticket, size, deadline)
                    wait(ticket.handle, function, deadline, *batch, TOKEN, ticket.identity_ptr)
                    return
                finally:
                    self._tracker.end_submit(ticket)
            except ReopenRequiredError as error:
                self._reopen_or_raise(handle, error, deadline)

    def _reserve(self, ticket: Ticket, size: int, deadline: Deadline) -> None:
        """Wait for credit. The first caller in line takes outcomes while the others sleep."""
        tracker = self._tracker
        if tracker.reserve(ticket, size, self.grant):
            return
        turn, interval = Wakeup(), MIN_POLL_INTERVAL_S
        tracker.enqueue(ticket, turn.set)
        while True:
            if first := tracker.is_next(ticket):
                tracker.collect()
                if tracker.reserve(ticket, size, self.grant):
                    return
            if self.state == EndpointState.CLOSED:
                raise ClosedError("the producer was closed; nothing was submitted")
            deadline.check(
                "nothing was submitted, because batches in flight hold all the credit. Check that "
                "a consumer acknowledges the rows, or increase credit_batches or credit_bytes"
            )
            if not first:
                turn.wait(min(POLL_INTERVAL_S if deadline.cancel else 1, deadline.remaining()))
                continue
            # The library can wait for only one batch, but a later one may finish first.
            seconds, interval = (
                min(interval, deadline.remaining()),
                min(2 * interval, POLL_INTERVAL_S),
            )
            if in_flight := tracker.in_flight():
                with suppress(DeadlineError, CancelledError):
                    self._wait_for(in_flight[0], Deadline(seconds, deadline.cancel))
            elif tracker.reserve(ticket, size, self.grant):
                return
            else:  # Other submits hold the credit while they wait for the connection.
                sleep(seconds)

    def _wait_for(self, ticket: Ticket, deadline: Deadline) -> SubmissionOutcome:
        while ticket.outcome is None:
            with self._tracker.taking(ticket) as out:
                arguments = ticket.identity, TOKEN, out.address
                wait(ticket.handle, lib.nx_producer_rejoin, deadline, *arguments)
            if ticket.outcome is None:  # Another thread took it and is about to record it.
                sleep(MIN_POLL_INTERVAL_S)
        return ticket.outcome

    def _drain(self, tickets: list[Ticket], deadline: Deadline) -> None:
        self._tracker.collect()
        for ticket in tickets:
            if ticket.submitted:
                self._wait_for(ticket, deadline)

    def _abort(self, seconds: float) -> None:
        """Flush briefly, close and log what is left, while another exception propagates."""
        deadline = Deadline(seconds, None)
        try:
            for writer in self._writers.copy():
                writer._refuse_writes()  # One slow writer must not use up the others' time.
            for writer in self._writers.copy():
                writer._abort(deadline)
            with suppress(Error):
                self._drain(self._tracker.in_flight(), deadline)
        finally:
            try:
                for writer in self._writers.copy():  # Left by a second interruption.
                    writer._abandon()
                with suppress(Error):
                    self._close(Deadline(0, None))
            finally:
                self._tracker.log_unfinished("was closed with unfinished batches")
                self._tracker.stop_timer()

    def _raise_failures(self) -> None:
        """Raise one error for the producer's own failed batches and those of all its writers."""
        taken = [writer._buffer.take_failures() for writer in self._writers.copy()]
        failed_rows = tuple(rows for failures, _ in taken for rows in failures)
        count = sum(count for _, count in taken)
        if (report := self._tracker.take_failures()) is not None:
            tickets = sorted(report.tickets, key=lambda ticket: ticket.identity)
            first = tickets[0].outcome if tickets else None
            submissions = [Submission(self, ticket) for ticket in tickets]
            error = to_exception(first or report.latest, submissions, count + report.counts.total())
        elif failed_rows:
            error = to_exception(failed_rows[0].outcome, count=count)
        else:
            return
        error.failed_rows = failed_rows
        raise error


def _progress_total(progress: object, source: object, options: ReadOptions) -> int | None:
    """Check the progress callback, if there is one, and count the source's rows for it."""
    if progress is None:
        return None
    check_callback(progress, "progress")
    total: int | None = to_thread(count_rows, source, options)
    return total


def _attach_result(error: BaseException, result: LoadResult) -> None:
    # Bypasses __setattr__, because the source may raise a frozen dataclass.
    BaseException.__setattr__(error, "load_result", result)


class Submission:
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

    def __repr__(self) -> str:
        return f"<Submission {self.identity} of {self.producer.name}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Submission) and self._ticket is other._ticket

    def __hash__(self) -> int:
        return hash(self._ticket)

    @property
    def identity(self) -> int:
        """The number of the batch. Numbering restarts when the producer reopens."""
        return self._ticket.identity

    @property
    def outcome(self) -> SubmissionOutcome | None:
        """The outcome, or None if it has not arrived. Never waits."""
        if self._ticket.outcome is None:
            self.producer._tracker.collect()
        return self._ticket.outcome

    def done(self) -> bool:
        """Return whether the outcome has arrived. Never waits."""
        return self.outcome is not None

    def ignore_failure(self) -> None:
        """Keep the producer from raising or logging for this batch. ``result`` still reports it."""
        self.producer._tracker.ignore(self._ticket)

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
            DeadlineError: The timeout expired. Call ``result`` again; do not resend the batch.
        """
        try:
            deadline = Deadline(timeout, cancel, MIN_WAIT_S)
            outcome = self.producer._wait_for(self._ticket, deadline)
            self.ignore_failure()
            if check and not outcome.completed:
                raise to_exception(outcome)
        except Error as error:
            error.submission = self
            raise
        return outcome

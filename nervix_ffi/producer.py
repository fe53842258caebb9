# Made by `python tools/make_sync.py` from aio/producer.py. Do not edit.
"""Producers: sending batches to an ingestor of the graph, and learning what became of each."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from nervix_ffi._endpoint import Endpoint
from nervix_ffi._handle import TOKEN, Handle
from nervix_ffi._library import extension, ffi, lib
from nervix_ffi._log import logger
from nervix_ffi._native import NULL, Out, check, results
from nervix_ffi._parts import parts_of
from nervix_ffi.batch import Batch, BatchData, batch_of
from nervix_ffi.cancel import SHORTEST_WAIT, Cancel, Limit
from nervix_ffi.enums import Admission, EndpointState, read
from nervix_ffi.errors import DeadlineError, Error, InvalidArgumentError
from nervix_ffi.loaded import Loaded, LoadSource
from nervix_ffi.submission import SubmissionOutcome, failure_of, read_submission_outcome

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

#: How many failed batches an error has.
MAX_LISTED = 100

#: How many batches ``load`` waits for at a time, the finished ones behind a slow one included.
MAX_UNDER_WAY = 1000


class Producer(Endpoint):
    """Sends batches to an ingestor. ``Session.open_producer`` opens it.

    >>> with session.open_producer("till", "item STRING, cents I64") as producer:
    ...     for cents in (4200, 5100, 9900):
    ...         submission = producer.submit([{"item": "lamp", "cents": cents}])

    ``submit`` does not wait until the batch was processed. The end of the block waits for every batch, and raises BatchFailed if some
    failed. To wait for one batch, call ``submission.result()``, or use ``send`` instead of ``submit``. ``load`` sends a whole file.

    Up to 16 batches can be under way (``credit_batches``). Then ``submit`` waits until one of them is done.

    A lost connection is restored by itself. If the ingestor changed meanwhile, calls raise ReopenRequiredError: open the producer
    again. Threads can share a producer.
    """

    _kind = "producer"
    _opens = "nx_session_open_ingestor"

    def __init__(self, session: Handle, domain: str, name: str, pointer: CData) -> None:
        super().__init__(session, domain, name, pointer)
        #: The batches that are under way, by their number.
        self._under_way: dict[int, Submission] = {}
        #: Outcomes that arrived before ``submit`` returned in another thread.
        self._early: dict[int, SubmissionOutcome] = {}
        #: How many failed since the last error about them, and nobody called their ``result``. Then the first of them.
        self._failed = 0
        self._failures: dict[int, Submission] = {}
        #: The newest failed batch that is not in ``_failures``, because that is full.
        self._unlisted: Submission | None = None
        self._errors = 0
        self._storing = threading.RLock()
        #: Without this extension, ``submit`` takes outcomes only at its beginning, and not while it waits.
        self._collects = extension("nxx_producer_")
        if self._collects:
            lib.nxx_producer_credit_on_arrival(pointer)

    def __enter__(self) -> Producer:
        return self

    def __del__(self) -> None:
        if getattr(self, "_failed", 0):
            first = next(iter(self._failures.values()), self._unlisted)
            outcome = first and first.outcome
            logger.warning(
                "%r was never closed, and %d of its batches failed. The first: %s",
                self,
                self._failed,
                outcome,
            )

    def submit(
        self,
        data: BatchData,
        *,
        cast: bool = False,
        timeout: float | None = None,
        cancel: Cancel | None = None,
    ) -> Submission:
        """Sends a batch without waiting for its outcome.

        ``data`` is a DataFrame, a table or any other Arrow data, or a list of dicts. ``cast=True`` converts columns of other
        types, and refuses what would lose a value. You may change ``data`` as soon as this returns.

        If ``submit`` raises an Error, nothing was sent. Submit the data again. If it can be read only once, like a generator, make
        a ``batch`` of it first, and submit that. After Ctrl-C, ``pending`` has the batch if it was sent.
        """
        batch = self.batch(data, cast=cast)
        return self._submit(
            lib.nx_producer_submit, Limit(timeout, cancel, SHORTEST_WAIT), batch._pointer
        )

    def send(
        self,
        data: BatchData,
        *,
        cast: bool = False,
        check: bool = True,
        timeout: float | None = None,
        cancel: Cancel | None = None,
    ) -> SubmissionOutcome:
        """Sends a batch and waits for its outcome: ``submit``, then ``Submission.result``.

        If it raises, look at ``error.submission``. It is the batch's submission: call ``result`` on it later. If it is None,
        nothing was sent.
        """
        limit = Limit(timeout, cancel)
        submission = self.submit(data, cast=cast, timeout=timeout, cancel=cancel)
        return submission.result(timeout=limit.remaining(), cancel=cancel, check=check)

    def load(
        self,
        source: LoadSource,
        *,
        skip: int = 0,
        ordered: bool = False,
        cast: bool = True,
        progress: Callable[[int], object] | None = None,
        cancel: Cancel | None = None,
    ) -> Loaded:
        """Sends all rows of a source, and waits until they were processed.

        >>> with session.open_producer("till", "item STRING, cents I64") as producer:
        ...     loaded = producer.load({"item": "lamp", "cents": cents} for cents in range(10_000))
        >>> print(loaded)
        10000 rows were processed

        ``source`` is a DataFrame, an Arrow table or reader, rows as dicts, or the name of a Parquet, CSV or JSON Lines file. It is
        cut into batches, several of which are under way at a time. With ``ordered=True`` it is one, so that rows stay in order.
        ``progress`` is called with the number of rows that are done.

        Batches that failed, or whose outcome is unknown, are never sent again, and raise nothing: look at the result. They are logged.

        A value that does not fit raises InvalidArgumentError. Rows before it were sent: the message says how many, and so does
        ``error.loaded``, also when the connection fails. Mend the source, and load it again with ``skip=error.loaded.done``.
        """
        loaded, under_way = Loaded(skipped=skip), deque[tuple[int, int, Submission]]()

        def settle(most: int) -> None:
            while len(under_way) > most or (under_way and under_way[0][2].outcome is not None):
                first, count, submission = under_way[0]
                outcome = submission.result(cancel=cancel, check=False)
                under_way.popleft()  # Only now: if the wait is interrupted, the rows are reported as unknown.
                loaded.add(first, count, outcome)
                if progress is not None:
                    progress(first + count)

        try:
            for first, batch in parts_of(source, self.schema, self.grant, cast, skip):
                under_way.append((first, len(batch), self.submit(batch, cancel=cancel)))
                settle(0 if ordered else MAX_UNDER_WAY)
            settle(0)
        except InvalidArgumentError as failure:
            settle(0)
            vars(failure)["loaded"] = loaded
            again = (
                f". Mend the source, and load it again with skip={loaded.done}"
                if loaded.done and loaded.completed
                else ""
            )
            failure.args = (f"{failure}. What was sent before: {loaded}{again}",)
            raise
        except BaseException as failure:
            for first, count, _ in under_way:
                loaded.add(first, count, None)
            vars(failure)["loaded"] = loaded
            raise
        if not loaded.completed:
            logger.warning("%r: %s", self, loaded)
        return loaded

    def batch(self, data: BatchData, *, cast: bool = False) -> Batch:
        """Makes a batch of the ingestor's fields without sending it: see ``submit``."""
        return batch_of(self.schema, data, cast)

    def submit_ipc(
        self, ipc: object, *, timeout: float | None = None, cancel: Cancel | None = None
    ) -> Submission:
        """Sends an Arrow IPC stream as it is: bytes, or any buffer. The server judges it."""
        data = ffi.from_buffer("uint8_t[]", ipc)
        return self._submit(
            lib.nx_producer_submit_ipc, Limit(timeout, cancel, SHORTEST_WAIT), data, len(data)
        )

    def flush(self, *, timeout: float | None = None, cancel: Cancel | None = None) -> None:
        """Waits until every batch is done. Raises BatchFailed if some failed and nobody called their ``result``."""
        self._drain(Limit(timeout, cancel, SHORTEST_WAIT))
        self._raise_failures()

    def close(self, *, timeout: float | None = None, cancel: Cancel | None = None) -> None:
        """Waits until every batch is done, and closes the producer. Closing again does nothing.

        Raises BatchFailed if some failed and nobody called their ``result``. Raises DeadlineError after ``timeout`` seconds: closing
        then goes on in the background, and batches that the ingestor has not taken yet are not sent any more.
        """
        limit = Limit(timeout, cancel)
        try:
            self._drain(limit)
        except BaseException as failure:
            with suppress(Error):
                # Its batches can still be asked about.
                self._call(lib.nx_producer_close, Limit(0, None), TOKEN)
            if isinstance(failure, DeadlineError):
                failure.args = (
                    f"the time is over, and {len(self._under_way)} batches are not done: closing goes on in the background",
                )
            raise
        super().close(timeout=limit.remaining(), cancel=cancel)
        self._raise_failures()

    def pending(self) -> list[Submission]:
        """The batches that are under way, and the first 100 failed ones whose ``result`` was not called. Oldest first."""
        with self._storing:
            found = {**self._failures, **self._under_way}
        return [found[identity] for identity in sorted(found)]

    @property
    def admission(self) -> Admission | int:
        """Whether the ingestor takes batches now. It is SUSPENDED while the connection is lost."""
        return read(Admission, lib.nx_producer_admission(self._handle.pointer))

    def _submit(self, function: Callable[..., CData], limit: Limit, *batch: object) -> Submission:
        place = ffi.new("uint64_t *")
        self._collect()
        try:
            self._call(function, limit, *batch, TOKEN, place)
        except DeadlineError as failure:
            failure.args = (self._obstacle(),)
            raise
        finally:
            # Also when the call was interrupted after the batch was sent: then pending() has it.
            submission = Submission(self, int(place[0]))
            if submission.identity:
                with self._storing:
                    self._under_way[submission.identity] = submission
                    if submission.identity in self._early:
                        self._store(submission.identity, self._early.pop(submission.identity))
        return submission

    def _obstacle(self) -> str:
        """Why no batch was taken in time, and what to do."""
        if self.state != EndpointState.ACTIVE:
            return "timeout: nothing was submitted. The connection is lost. Submit the batch again later"
        return (
            f"timeout: nothing was submitted. {len(self._under_way)} batches are under way, which is all that this producer may "
            "have. None has an outcome yet. Check that a consumer acknowledges the rows, or open the producer with more "
            "credit_batches or credit_bytes"
        )

    def _collect(self) -> None:
        """Stores the outcomes that have arrived."""
        if self._handle.closed:
            return
        if not self._collects:
            self._collect_each()
            return
        with self._storing:
            while arrived := results(
                lib.nxx_producer_arrived,
                self._handle.pointer,
                out="uint64_t nx_submission_outcome*",
            ):
                identity, outcome = arrived
                self._store(
                    identity,
                    read_submission_outcome(ffi.gc(outcome, lib.nx_submission_outcome_free)),
                )

    def _collect_each(self) -> None:
        """The same with the functions that every library has."""
        room = self.grant.batches
        identities, resolved, count = (
            ffi.new("uint64_t[]", room),
            ffi.new("bool[]", room),
            ffi.new("size_t *"),
        )
        check(lib.nx_producer_pending(self._handle.pointer, identities, resolved, room, count))
        for index in range(count[0]):
            if resolved[index]:
                out = Out("nx_submission_outcome", lib.nx_submission_outcome_free)
                check(
                    lib.nx_producer_rejoin(self._handle.pointer, identities[index], NULL, out.place)
                )
                self._store(int(identities[index]), read_submission_outcome(out.take()))

    def _store(self, identity: int, outcome: SubmissionOutcome) -> None:
        with self._storing:
            submission = self._under_way.pop(identity, None)
            if submission is None:
                self._early[identity] = outcome
                return
            submission.outcome = outcome
            if not outcome.completed and not submission._ignored:
                self._failed += 1
                submission._counted = self._errors
                if len(self._failures) < MAX_LISTED:
                    self._failures[identity] = submission
                else:
                    self._unlisted = submission

    def _look_at(self, submission: Submission) -> None:
        """Somebody called its ``result``, so that no error need be about it."""
        with self._storing:
            if submission._counted == self._errors:
                self._failed -= 1
                self._failures.pop(submission.identity, None)
            submission._counted = None

    def _drain(self, limit: Limit) -> None:
        for submission in list(self._under_way.values()):
            submission._wait(limit)

    def _raise_failures(self) -> None:
        with self._storing:
            count, failures = (
                self._failed,
                list(self._failures.values()) or list(filter(None, [self._unlisted])),
            )
            self._failed = 0
            self._failures.clear()
            self._errors += 1
        if count and failures and failures[0].outcome is not None:
            raise failure_of(failures[0].outcome, failures, count)


class Submission:
    """A batch that was submitted. ``Producer.submit`` returns it.

    >>> producer = session.open_producer("till", "item STRING, cents I64")
    >>> submission = producer.submit([{"item": "lamp", "cents": 4200}])
    >>> submission.result(timeout=10).completed
    True

    If ``result`` times out, call it again. Do not submit the batch again.
    """

    def __init__(self, producer: Producer, identity: int) -> None:
        self.producer = producer
        self.identity = identity
        #: What became of the batch, once that is known.
        self.outcome: SubmissionOutcome | None = None
        #: Which error of the producer will be about it, unless ``result`` is called before.
        self._counted: int | None = None
        self._ignored = False

    def __repr__(self) -> str:
        return f"<Submission {self.identity} of {self.producer.name}>"

    def done(self) -> bool:
        """Whether the outcome is there. Never waits."""
        self.producer._collect()
        return self.outcome is not None

    def ignore_failure(self) -> None:
        """Has the producer raise nothing if this batch fails. ``result`` tells all the same."""
        with self.producer._storing:
            self._ignored = True
            self.producer._look_at(self)

    def result(
        self, *, timeout: float | None = None, cancel: Cancel | None = None, check: bool = True
    ) -> SubmissionOutcome:
        """Waits for the outcome. Later calls return the same.

        Raises BatchFailed for a batch that was not completed; with ``check=False`` it returns such an outcome. Raises
        DeadlineError after ``timeout`` seconds. A graph may take any time, so there is no timeout by default.
        """
        try:
            outcome = self._wait(Limit(timeout, cancel, SHORTEST_WAIT))
            self.producer._look_at(self)
            if check and not outcome.completed:
                raise failure_of(outcome)
        except Error as failure:
            failure.submission = self
            raise
        return outcome

    def _wait(self, limit: Limit) -> SubmissionOutcome:
        if self.outcome is not None:
            return self.outcome
        out = Out("nx_submission_outcome", lib.nx_submission_outcome_free)
        try:
            self.producer._call(lib.nx_producer_rejoin, limit, self.identity, TOKEN, out.place)
        except InvalidArgumentError:
            self.producer._collect()  # Another thread was faster.
            if self.outcome is None:
                raise
        finally:
            # Also when the call was interrupted just then.
            if out.pointer != NULL:
                if self.producer._collects:
                    self.producer._collect()
                else:
                    self.producer._store(self.identity, read_submission_outcome(out.take()))
        return self._wait(limit)  # Which finds the outcome.

# Made by `python tools/codegen/make_sync.py` from aio/_in_flight.py. Do not edit.
"""Tagged batches whose outcomes the caller collects as they finish."""

from __future__ import annotations

from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Generic, TypeVar

from nervix_ffi._data.batch import BatchData, IpcData, count_batch_rows
from nervix_ffi._native import shutdown
from nervix_ffi._native.atomic import take_claimed
from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.uncertainty import mark_uncertain
from nervix_ffi._results.submission import RowCounts, SubmissionOutcome, batch_error, least_certain
from nervix_ffi._sync.flush import wait_for
from nervix_ffi._util.pickling import Uncopyable
from nervix_ffi.errors import CancelledError, ClosedError, DeadlineError, Error

if TYPE_CHECKING:
    from nervix_ffi._sync.producer import Producer

Tag = TypeVar("Tag")


class InFlight(Uncopyable, Generic[Tag]):
    """Batches in flight, each with a tag of your choice, returned in the order they finish.

    >>> producer = session.open_producer("till")
    >>> with nervix_ffi.InFlight(producer) as batches:
    ...     batches.submit([{"item": "lamp", "cents": 4200}], "order 7")
    ...     tag, outcome = batches.next(timeout=10)
    >>> tag, outcome.completed, batches.counts.completed
    ('order 7', True, 1)

    Handling a failure is up to you: the producer's ``flush`` and ``close`` wait for these batches,
    but do not raise for them. A failure that was never returned is logged when this object is
    garbage collected or Python exits. ``len()`` is the number of batches that were not returned
    yet. Threads can share it, but must stop submitting before it closes. See the guide
    "Handle each outcome".

    The end of the block waits for every batch, closes this object, and raises BatchFailed for the
    failures that were not returned. If the block raises or that wait is interrupted, it waits for
    up to two seconds and logs them instead. Either way, ``poll`` then returns the remaining tags.

    Args:
        producer: The producer that sends the batches.

    Attributes:
        producer: The producer that sends the batches.
    """

    def __init__(self, producer: Producer) -> None:
        self.producer = producer
        self._ledger = producer._ledger
        self._group = self._ledger.new_group()
        self._keys = count(1)
        self._tags: dict[int, Tag] = {}
        #: The keys of finished batches, in order. Some may have been returned already.
        self._finished: dict[int, None] = {}
        #: A key that was copied to ``_finished``, so that the core can forget it.
        self._copied = 0
        self._closed = False
        self._finalizer = shutdown.exit_flush.track(self, self._group)

    def __len__(self) -> int:
        return len(self._group.tickets)

    def __repr__(self) -> str:
        return f"<InFlight: {len(self)} batches of {self.producer!r}>"

    def __enter__(self) -> InFlight[Tag]:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if self._ledger.is_inherited:
            self.close()
        elif kind is not None:
            self._abort(shutdown.EXIT_FLUSH_TIMEOUT_S)
        else:
            try:
                self._close(Deadline(None, None))
            except BaseException as interruption:
                self._abort(shutdown.exit_flush_timeout(interruption))
                raise
            outcomes = (ticket.read() for ticket in self._group.submitted())
            if failures := [each for each in outcomes if each and not each.completed]:
                error = batch_error(least_certain(failures), count=len(failures))
                self._finalizer.detach()
                raise error

    @property
    def counts(self) -> RowCounts:
        """The rows of all batches whose outcome has arrived, whether or not it was returned."""
        return self._group.counts()

    def submit(
        self,
        data: BatchData | IpcData,
        tag: Tag,
        *,
        cast: bool = False,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> None:
        """Send one batch without waiting for its outcome, as ``Producer.submit`` does.

        If this raises an Error, nothing was sent. After any other interruption, such as Ctrl-C, the
        tag is returned later if, and only if, the batch was sent.

        Args:
            data: Anything that ``Producer.submit`` accepts.
            tag: Any object. It is returned with the outcome, and need not be unique.
            cast: Convert columns of other types. A time without a zone is read as UTC.
            timeout: Seconds to wait for credit. None waits as long as the backpressure lasts.
            cancel: A token that ends the wait.

        Raises:
            InvalidArgumentError: The data does not match the producer's schema or exceeds its
                grant.
            DeadlineError: The timeout expired.
            ClosedError: This object or its producer was closed.
            ReopenRequiredError: The domain was stopped, or the ingestor changed.
        """
        batch = self.producer._convert(data, cast)
        deadline = Deadline(timeout, cancel, deferred=True)
        key = next(self._keys)
        ticket = self._group.new_ticket(key, count_batch_rows(self.producer.schema, batch))
        try:
            self._tags[key] = tag
            self._group.tickets[key] = ticket
            self.producer._submit(ticket, batch, deadline)
        except BaseException:
            if not ticket.identity():
                self._group.tickets.pop(key, None)
                self._tags.pop(key, None)
            raise
        if shutdown.exit_flush.started:
            shutdown.exit_flush.finish(self._group)

    def next(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> tuple[Tag, SubmissionOutcome]:
        """Wait for whichever batch finishes first. If there is none, wait for one to be submitted.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Returns:
            The batch's tag and outcome. Each batch is returned once.

        Raises:
            DeadlineError: The timeout expired. If there are batches, they stay in flight, and it is
                also an UncertainError.
            ClosedError: This object was closed.
        """
        try:
            return self._next(Deadline(timeout, cancel))
        except Error as error:
            if self._group.submitted():
                mark_uncertain(error)
            raise

    def _next(self, deadline: Deadline) -> tuple[Tag, SubmissionOutcome]:
        self._ledger.dispatch()
        while not (finished := self._take(every=False)):
            if self._closed:
                raise ClosedError("the InFlight was closed")
            wait_for(self._ledger, self._group, deadline)
        return finished[0]

    def poll(self) -> list[tuple[Tag, SubmissionOutcome]]:
        """Take the batches that have finished. Never waits.

        Returns:
            Their tags and outcomes, in the order in which they finished.
        """
        self._ledger.dispatch()
        return self._take(every=True)

    def close(
        self, timeout: float | None = None, *, cancel: CancelToken | None = None
    ) -> list[tuple[Tag, SubmissionOutcome]]:
        """Wait for the remaining batches and refuse new ones. The producer stays open.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Returns:
            The tags and outcomes that were not returned yet. A batch that was still in flight when
            the timeout or the token ended the wait is OUTCOME_UNKNOWN, or NOT_ADMITTED if it
            could still be withdrawn.
        """
        deadline = Deadline(timeout, cancel)
        if self._ledger.is_inherited:  # Its batches belong to the parent process.
            self._closed = True
            return []
        self._close(deadline)
        if not self:  # Otherwise Ctrl-C could still keep the caller from seeing a failure.
            self._finalizer.detach()
        return self._take(every=True)

    def _close(self, deadline: Deadline) -> None:
        """Wait for the batches in flight, then give up on the rest."""
        with suppress(DeadlineError, CancelledError):
            for ticket in [] if deadline.expired else self._group.submitted():
                wait_for(self._ledger, ticket, deadline)
        self._closed = True
        self._group.close()

    def _abort(self, seconds: float) -> None:
        """Wait briefly, close and log what is left, while another exception propagates."""
        self._close(Deadline(seconds, None))
        self._group.report("was closed")
        self._finalizer.detach()

    def _peek(self, *, every: bool) -> list[int]:
        """Return the keys of all finished batches, or of the first. This can be repeated."""
        for key in list(self._finished):
            if key not in self._group.tickets:
                self._tags.pop(key, None)
                self._finished.pop(key, None)
        while every or not self._finished:
            if not (key := self._group.next(self._copied)):
                break
            self._finished[key] = None
            self._copied = key
        return list(self._finished)[: None if every else 1]

    def _take(self, *, every: bool) -> list[tuple[Tag, SubmissionOutcome]]:
        """Take finished batches. Each goes to the caller that removes its ticket."""
        tickets = self._group.tickets
        while keys := self._peek(every=every):
            found = {}
            for key in keys:
                with suppress(KeyError):  # Another thread has taken it.
                    if (outcome := tickets[key].read()) is not None:
                        found[key] = self._tags[key], outcome
            if taken := take_claimed(found, tickets):
                return taken
        return []

# Made by `python tools/codegen/make_sync.py` from aio/_consumer.py. Do not edit.
"""Consumers receive batches from an emitter and settle each."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial, wraps
from typing import Any, Literal, NamedTuple, TypeVar, cast

from nervix_ffi._data.arrow import ArrowRows
from nervix_ffi._data.batch import Batch
from nervix_ffi._data.model_reader import RowContainer
from nervix_ffi._data.schema import Schema
from nervix_ffi._native import marshal
from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import CData, ffi, has_extension, lib, library
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import call_with_outputs, encode
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.uncertainty import mark_uncertain
from nervix_ffi._native.wait import wait
from nervix_ffi._sync.concurrency import call_handler, check_callback
from nervix_ffi._sync.endpoint import Endpoint
from nervix_ffi._sync.stream import CallIterator, Stream, receive
from nervix_ffi._util.attempts import FAILED_ATTEMPTS
from nervix_ffi._util.callbacks import CallbackKindError
from nervix_ffi._util.enum import enum_or_int
from nervix_ffi._util.pickling import COPY_ROWS, refuse_pickling
from nervix_ffi._util.times import Timestamp
from nervix_ffi.enums import EndpointState, Settlement
from nervix_ffi.errors import (
    CancelledError,
    ClosedError,
    DeadlineError,
    Error,
    InterruptedReadError,
    InvalidArgumentError,
    ProtocolError,
    RejectedError,
    ReopenRequiredError,
    SettlementFailed,
    TransportError,
    TypeMismatchError,
    UncertainError,
)

#: How long a block that raised waits for the server to confirm its retry.
EXIT_RETRY_TIMEOUT_S = 1.0

#: How long a run that raised waits for the server to confirm its acknowledgements.
FAILED_RUN_FLUSH_TIMEOUT_S = 2.0

_CAN_PIPELINE = has_extension("nxx_delivery_start_ack")

_Method = TypeVar("_Method", bound=Callable[..., object])


def _is_unconfirmed(error: BaseException) -> bool:
    """Return whether a failed settlement leads to a redelivery, so that a worker can continue."""
    if isinstance(error, (CancelledError, ClosedError, DeadlineError, ProtocolError)):
        return False
    return isinstance(error, (RejectedError, SettlementFailed, TransportError, UncertainError))


class Consumer(Endpoint, Stream["Delivery"]):
    """A receiver of batches from an emitter, opened by ``Session.open_consumer``.

    >>> with session.open_consumer("ledger") as consumer:
    ...     for delivery in consumer:
    ...         with delivery:  # Acknowledges, or retries on an error.
    ...             print(delivery.rows()[0]["item"])
    ...         break
    lamp

    ``run`` is this loop with an error policy. Both continue after a lost connection and end after
    ``stop`` or ``close``. ``next`` raises InterruptedReadError once for each lost connection
    (Client manual, B-16). An unsettled batch is redelivered, to this consumer or another.

    Threads can share a consumer. See the guide "Consumers".

    Attributes:
        domain: The name of the domain.
        name: The name of the emitter.
        schema: The fields of every batch.
    """

    _kind = "consumer"
    _closed_message = "the consumer was closed; open a new one"

    def __init__(
        self, session: Handle, domain: str, name: str, pointer: CData, *, reopen: bool
    ) -> None:
        self._stop = CancelToken()
        super().__init__(session, domain, name, pointer, reopen=reopen)

    def __enter__(self) -> Consumer:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None:
            self.close()
        else:
            with suppress(Error):
                self.close(timeout=0)

    def __iter__(self) -> Iterator[Delivery]:
        return self

    def __next__(self) -> Delivery:
        if (delivery := self._wait_across_gaps(None)) is None:
            raise StopIteration
        return delivery

    def deliveries(self, *, idle_timeout: float | None = None) -> Iterator[Delivery]:
        """Iterate over the deliveries like the consumer itself, but end when none arrives.

        Settle each delivery inside the loop. Unsettled ones use up the credit, so the loop would
        end although batches are waiting.

        Args:
            idle_timeout: End after waiting this many seconds for a delivery. None waits forever.
                Allow for a round trip: the first read only then asks the server for a batch.

        Returns:
            An iterator. If the timeout expires while the consumer is disconnected, it raises
            DeadlineError instead of ending, because batches may be waiting.
        """
        Deadline(idle_timeout, None)  # Validates it.
        return CallIterator(self._wait_across_gaps, idle_timeout)

    def run(
        self,
        handler: Callable[[Delivery], object],
        *,
        on_error: Literal["raise", "retry", "reject"] = "raise",
        max_attempts: int | None = None,
        idle_timeout: float | None = None,
    ) -> None:
        """Call a handler with each delivery, until ``stop`` or ``close``.

        A delivery is acknowledged when the handler returns, unless the handler settled it. With
        a credit above one batch, the next handler starts while the confirmation is on its way: a
        refusal is logged when it arrives, and ``run`` returns once all have arrived. After an
        exception it waits 2 seconds at most, and logs the number of those still unconfirmed.

        Args:
            handler: A function that takes a Delivery; a coroutine function in the asyncio API.
            on_error: What to do when the handler raises an Exception. ``"raise"`` requests
                redelivery and ends the run. ``"retry"`` logs it, requests redelivery and
                continues. ``"reject"`` does the same, but rejects the batch on the last attempt.
            max_attempts: The number of attempts for ``"reject"``, 3 by default. They are counted
                by identity in this process, for the 10,000 batches that failed most recently.
            idle_timeout: Return after waiting this many seconds for a delivery, as ``deliveries``.

        Raises:
            TypeError: The handler is of the wrong kind. The delivery was not acknowledged.
            TypeMismatchError: The handler's row class does not fit, whatever ``on_error``.
            ReopenRequiredError: The domain was stopped, or the emitter changed.
        """
        check_callback(handler, "handler")
        if on_error not in ("raise", "retry", "reject"):
            raise InvalidArgumentError(
                f"on_error must be 'raise', 'retry' or 'reject', not {on_error!r}"
            )
        if max_attempts is not None and (on_error != "reject" or max_attempts < 1):
            raise InvalidArgumentError(
                "max_attempts must be 1 or more, and needs on_error='reject'"
            )
        pipelined = _CAN_PIPELINE and self.grant.batches > 1
        try:
            # A handle of its own, because `close` must not end the wait for the confirmations.
            handle = Handle(self._kind, self._handle.pointer, self._handle.log)
        except ClosedError:
            return
        flush_timeout: float | None = FAILED_RUN_FLUSH_TIMEOUT_S
        try:
            for delivery in self.deliveries(idle_timeout=idle_timeout):
                delivery._pipelined = pipelined
                with delivery:
                    self._handle_delivery(handler, delivery, on_error, max_attempts or 3)
            flush_timeout = None
        finally:
            try:
                if pipelined:
                    self._flush_acks(handle, flush_timeout)
            finally:
                handle.close()

    def _handle_delivery(
        self,
        handler: Callable[[Delivery], object],
        delivery: Delivery,
        on_error: str,
        max_attempts: int,
    ) -> None:
        try:
            call_handler(handler, delivery)
        except (CallbackKindError, TypeMismatchError):
            raise  # Every batch would fail alike, so the fault is not this one's.
        except Exception as error:
            if on_error == "raise":
                raise
            attempt = FAILED_ATTEMPTS.add((self.domain, self.name, delivery.identity))
            is_last = on_error == "reject" and attempt >= max_attempts
            delivery._settle_failure(error, attempt, reject=is_last)
        else:
            if FAILED_ATTEMPTS and delivery._may_ack:
                FAILED_ATTEMPTS.discard((self.domain, self.name, delivery.identity))

    def _flush_acks(self, handle: Handle, timeout: float | None) -> None:
        """Wait for the pipelined acknowledgements, and log those that stay unconfirmed."""
        try:
            wait(handle, lib.nxx_consumer_flush_acks, Deadline(timeout, None), TOKEN)
        except Error as error:
            logger.warning("the run of %r ended: %s", self, error)
        except BaseException:  # Interrupted. Report the rest without waiting.
            if timeout != 0:
                self._flush_acks(handle, 0)
            raise

    def stop(self) -> None:
        """End ``run`` and every loop over this consumer after the current delivery.

        This never waits, and is thread-safe and safe in a signal handler. It is permanent, so a
        stop that comes before ``run`` is not lost. Close the consumer afterwards.
        """
        self._stop.trigger()

    def close(self, *, timeout: float | None = None, cancel: CancelToken | None = None) -> None:
        """Close the consumer and end its loops. It is safe to close it again.

        Unsettled batches are redelivered, including one that a handler is working on (Client
        manual, consumer rule E-6). Use ``stop`` for a graceful shutdown.

        Args:
            timeout: Seconds to wait for the server. None waits forever.
            cancel: A token that ends the wait.

        Raises:
            DeadlineError: The timeout expired. Closing continues in the background.
        """
        deadline = Deadline(timeout, cancel)
        self.stop()
        self._close(deadline)

    def _wait_across_gaps(self, idle_timeout: float | None) -> Delivery | None:
        deadline = Deadline(idle_timeout, self._stop, deferred=True)
        was_interrupted = False
        while not self._stop.triggered:
            try:  # Not `suppress`: Ctrl-C in its __exit__ would lose the delivery.
                return self._wait(deadline)
            except InterruptedReadError:
                was_interrupted = True
            except CancelledError:
                continue
            except DeadlineError:
                if self.state != EndpointState.ACTIVE and not self._stop.triggered:
                    raise
                if not was_interrupted:
                    break
                # The outage used up the wait, and redeliveries may still be on their way.
                was_interrupted = False
                deadline = Deadline(idle_timeout, self._stop, deferred=True)
        return None

    def _wait(self, deadline: Deadline) -> Delivery | None:
        wrap = partial(Delivery, self)
        try:
            while True:
                try:
                    delivery = receive(
                        self._handle, lib.nx_consumer_next, "nx_delivery", deadline, wrap
                    )
                    if delivery is not None:
                        delivery._unsettled = True  # An interrupted read discards its wrapper.
                    return delivery
                except ReopenRequiredError as error:
                    self._reopen_or_raise(error, deadline)
        except ClosedError:
            if self._stop.triggered:
                return None
            raise


def _prevents_ack(method: _Method) -> _Method:
    """Keep the delivery's block from acknowledging, even if the call fails or is never awaited."""

    @wraps(method)
    def wrapper(self: Delivery, *args: Any, **kwargs: Any) -> object:
        self._may_ack = False
        return method(self, *args, **kwargs)

    return cast(_Method, wrapper)


class _Metadata(NamedTuple):
    identity: bytes
    reference: bytes
    source_relay: str
    branch_fingerprint: bytes | None
    execution_now: Timestamp


def _read_metadata(pointer: CData) -> _Metadata:
    [identity] = call_with_outputs(lib.nx_delivery_identity, pointer, out="bytes")
    [reference] = call_with_outputs(lib.nx_delivery_reference, pointer, out="bytes")
    [relay] = call_with_outputs(lib.nx_delivery_source_relay, pointer, out="text")
    fingerprint = call_with_outputs(lib.nx_delivery_branch_fingerprint, pointer, out="bytes")
    now = Timestamp(lib.nx_delivery_execution_now(pointer))
    return _Metadata(identity, reference, relay, fingerprint[0] if fingerprint else None, now)


class Delivery(ArrowRows, RowContainer):
    """One attempt to deliver a batch. Settle it with ``ack``, ``retry`` or ``reject`` (B-15).

    >>> consumer = session.open_consumer("ledger")
    >>> delivery = consumer.next()
    >>> delivery.rows()
    [{'item': 'lamp', 'cents': 4200}]
    >>> settlement = delivery.ack()

    As a context manager, a delivery is acknowledged at the end of the block, or retried if the
    block raises. The block waits for the confirmation and logs a warning if there is none. A
    delivery that is garbage collected without being settled or closed emits a ResourceWarning.

    Attributes:
        consumer: The consumer that received it.
        settlement: The server's reply to the settlement. None before it, and after an
            acknowledgement that ``run`` has pipelined.
    """

    _unsettled = False
    #: How many blocks the delivery is in. ``run`` has one around its handler.
    _depth = 0
    #: Whether the outermost block acknowledges it without waiting.
    _pipelined = False
    #: Whether the end of a block that did not raise acknowledges it. Otherwise it is retried.
    _may_ack = True

    def __init__(self, consumer: Consumer, pointer: CData) -> None:
        self.consumer = consumer
        self._handle = Handle("delivery", pointer, consumer._handle.log)
        self._batch: Batch | None = None
        self.settlement: Settlement | int | None = None
        #: The native delivery until its attributes are read, which most handlers never do.
        self._source: CData | _Metadata = pointer
        self._count = int(lib.nx_delivery_members(pointer))
        if not library().bundled:  # There, a native delivery may keep its session connected.
            self._metadata()

    @property
    def schema(self) -> Schema:
        """The fields of the rows."""
        return self.consumer.schema

    @property
    def identity(self) -> bytes:
        """16 bytes that stay the same on redelivery, to make effects idempotent (manual, B-15)."""
        return self._metadata().identity

    @property
    def reference(self) -> bytes:
        """16 bytes that identify this attempt."""
        return self._metadata().reference

    @property
    def source_relay(self) -> str:
        """The relay that the rows came from."""
        return self._metadata().source_relay

    @property
    def branch_fingerprint(self) -> bytes | None:
        """32 bytes that identify the relay's branch, or None if it is unbranched."""
        return self._metadata().branch_fingerprint

    @property
    def execution_now(self) -> Timestamp:
        """The domain time when the batch was built."""
        return self._metadata().execution_now

    def _metadata(self) -> _Metadata:
        source = self._source
        if not isinstance(source, _Metadata):
            source = self._source = _read_metadata(source)
        return source

    def __reduce__(self) -> str:
        refuse_pickling("delivery", COPY_ROWS)

    def __len__(self) -> int:
        return self._count

    def _repr_html_(self) -> str:
        return self.batch()._repr_html_()

    def __repr__(self) -> str:
        return f"<Delivery {self.identity.hex()} of {self.consumer.name}, {self._count} rows>"

    def __enter__(self) -> Delivery:
        self._depth += 1
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self._depth -= 1
        if self._depth and kind is not None:  # Leave it to the error policy of ``run``.
            self._may_ack = False
            return
        try:
            if not self._unsettled or self.consumer._is_inherited:
                return
            if kind is not None or not self._may_ack:
                with suppress(Error):  # Without the retry it is redelivered too, only later.
                    self.retry(timeout=EXIT_RETRY_TIMEOUT_S)
            elif self._pipelined and not self._depth:
                marshal.check(lib.nxx_delivery_start_ack(self._handle.pointer))
            else:
                self.ack()
        except BaseException as error:
            logger.warning("%r was not acknowledged, and may be redelivered: %r", self, error)
            if not _is_unconfirmed(error):
                raise
        finally:
            self.close()

    def __del__(self) -> None:
        if self._unsettled and not self.consumer._is_inherited:
            warnings.warn(
                f"{self!r} was not settled, and is redelivered after the emitter's ACK TIMEOUT. "
                "Call ack(), retry(), reject() or close() on each delivery",
                ResourceWarning,
                stacklevel=2,
                source=self,
            )

    def close(self) -> None:
        """Finish with the delivery. If it is unsettled, it is redelivered after ACK TIMEOUT."""
        self._unsettled = False
        self._handle.close()

    def batch(self) -> Batch:
        """Decode the rows.

        Returns:
            The same batch on every call. It stays valid after the delivery is closed.

        Raises:
            ProtocolError: The batch does not match the consumer's schema.
        """
        if self._batch is None:
            out = Owner("nx_batch", lib.nx_batch_release)
            marshal.check(lib.nx_delivery_batch(self._handle.pointer, out.address))
            self._batch = Batch(self.consumer.schema, out.pointer)
        return self._batch

    def _read_rows(self, model: Any, datetimes: bool) -> list[Any]:
        return self.batch()._read_rows(model, datetimes)

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        return self.batch().__arrow_c_array__(requested_schema)

    def ack(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None, check: bool = True
    ) -> Settlement | int:
        """Acknowledge the batch and wait for the confirmation (Client manual, consumer rule E-4).

        Args:
            timeout: Seconds to wait. None waits up to the session's ``retry_timeout``.
            cancel: A token that ends the wait.
            check: If false, return any reply instead of raising SettlementFailed.

        Returns:
            The server's reply.

        Raises:
            SettlementFailed: The reply is not CONFIRMED.
            RejectedError: The connection was lost after the delivery. The batch is redelivered.
            UncertainError: The delivery may be settled. After a timeout or a token, call again to
                find out.
        """
        return self._settle(Deadline(timeout, cancel), check, lib.nx_delivery_ack)

    @_prevents_ack
    def retry(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None, check: bool = True
    ) -> Settlement | int:
        """Request redelivery of the batch after the emitter's backoff.

        Args:
            timeout: Seconds to wait. None waits up to the session's ``retry_timeout``.
            cancel: A token that ends the wait.
            check: If false, return any reply instead of raising SettlementFailed.

        Returns:
            The server's reply.

        Raises:
            Error: As for ``ack``. The delivery's block will not acknowledge it afterwards.
        """
        return self._settle(Deadline(timeout, cancel), check, lib.nx_delivery_retry)

    @_prevents_ack
    def reject(
        self,
        reason: str,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
        check: bool = True,
    ) -> Settlement | int:
        """Reject the batch permanently. Its rows follow the emitter's ON MESSAGE ERROR clause.

        Args:
            reason: 1 to 1,024 bytes of UTF-8. It must not contain sensitive values.
            timeout: Seconds to wait. None waits up to the session's ``retry_timeout``.
            cancel: A token that ends the wait.
            check: If false, return any reply instead of raising SettlementFailed.

        Returns:
            The server's reply.

        Raises:
            Error: As for ``ack``. The delivery's block will not acknowledge it afterwards.
        """
        data = encode(reason, "the reason")
        return self._settle(
            Deadline(timeout, cancel), check, lib.nx_delivery_reject, data, len(data)
        )

    def _settle_failure(self, error: Exception, attempt: int, *, reject: bool) -> None:
        """Log a handler's exception, then retry or reject unless the handler already settled."""
        action = ("; rejecting it" if reject else "; retrying it") if self._unsettled else ""
        logger.error("attempt %d at %r failed%s", attempt, self, action, exc_info=error)
        try:
            if self._unsettled and reject:
                # Only the class name, because the message may contain sensitive values.
                self.reject(f"attempt {attempt} raised {type(error).__name__}")
            elif self._unsettled:
                self.retry()
        except Error as unconfirmed:
            if not _is_unconfirmed(unconfirmed):
                raise
            logger.warning("%r was not settled, and may be redelivered: %s", self, unconfirmed)

    def _settle(
        self, deadline: Deadline, check: bool, function: Callable[..., CData], *arguments: object
    ) -> Settlement | int:
        self._handle.require_open()
        out_ptr = ffi.new("nx_settlement *")
        try:
            wait(self._handle, function, deadline, *arguments, TOKEN, out_ptr)
        except (UncertainError, RejectedError):
            self._unsettled = False
            raise
        except Error as error:
            mark_uncertain(error)
            raise
        self._unsettled = False
        self.settlement = enum_or_int(Settlement, int(out_ptr[0]))
        if check and self.settlement != Settlement.CONFIRMED:
            message = (
                f"{self!r} was not settled: {self.settlement}. "
                "It is redelivered unless it was settled before"
            )
            if self.settlement == Settlement.STALE_REFERENCE:
                message += f". {self._explain_stale()}"
            raise SettlementFailed(message, self.settlement)
        return self.settlement

    def _explain_stale(self) -> str:
        seconds = self.consumer.policy.ack_timeout / 1e9
        cause = f"The emitter's ACK TIMEOUT of {seconds:g} s has probably expired"
        credit = self.consumer.grant.batches
        if credit == 1:
            return f"{cause}: raise it, or use smaller batches"
        return (
            f"{cause}. It also runs while a batch waits for its handler, so lower "
            f"credit_batches from {credit}, or raise the timeout"
        )

# Made by `python tools/make_sync.py` from aio/consumer.py. Do not edit.
"""Consumers: taking batches from an emitter of the graph, and settling each."""

from __future__ import annotations

import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Literal

from nervix_ffi._endpoint import Endpoint
from nervix_ffi._handle import TOKEN, Handle
from nervix_ffi._library import extension, ffi, lib
from nervix_ffi._log import logger
from nervix_ffi._native import Out, check, encode, results
from nervix_ffi._stream import Source, Stream
from nervix_ffi._wait import wait
from nervix_ffi.arrow import Table
from nervix_ffi.batch import Batch
from nervix_ffi.cancel import Cancel, Limit
from nervix_ffi.enums import Settlement, read
from nervix_ffi.errors import (
    CancelledError,
    ClosedError,
    DeadlineError,
    Error,
    InterruptedReadError,
    RejectedError,
    SettlementFailed,
    UncertainError,
)
from nervix_ffi.values import Value

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

#: How long a block that raised waits for the answer to its retry, in seconds. Without an answer, the retry goes on.
RETRY_PATIENCE = 1.0

#: How long the end of a loop, and closing, wait for the answers to acknowledgements, in seconds.
ACK_PATIENCE = 1.0


class Consumer(Endpoint, Stream["Delivery"]):
    """Takes batches from an emitter. ``Session.open_consumer`` opens it.

    >>> with session.open_consumer("ledger", "item STRING, cents I64") as consumer:
    ...     for delivery in consumer:
    ...         with delivery:  # Acknowledges the delivery at its end, or retries it after an exception.
    ...             print(delivery.rows()[0]["item"])
    ...         break
    lamp

    ``run`` has this loop in it: ``consumer.run(function)``. Without a block, settle each delivery with ``ack``, ``retry`` or
    ``reject``. What is not settled is delivered again, here or to another consumer.

    The loop does not wait for the answer to an acknowledgement. If one fails, it logs a warning, and the delivery may come again. To
    wait for the last answers, close the consumer. To wait for each, call ``ack`` in the block.

    The loop goes on after a lost connection. Deliveries from before it cannot be settled any more, and come again. If the emitter
    changed meanwhile, the loop raises ReopenRequiredError: open the consumer again. ``next`` also raises InterruptedReadError, once
    for each lost connection. Threads can share a consumer.
    """

    _kind = "consumer"
    _opens = "nx_session_subscribe_emitter"
    _over = "the consumer was closed; open it again"

    def __init__(
        self,
        session: Handle,
        domain: str,
        name: str,
        pointer: CData,
        settle: Literal["manual", "auto"] = "auto",
    ) -> None:
        super().__init__(session, domain, name, pointer)
        self._deliveries = Source("nx_delivery", lib.nx_delivery_release)
        self._settles = settle == "auto"
        self._closed = False
        #: How many loops run. In a loop, the end of a block does not wait for the answer to its acknowledgement.
        self._loops = 0
        #: Whether the next delivery is read although nobody waits for it.
        self._reads_ahead = False
        #: Deliveries of the present connection that were neither settled nor closed.
        self._unsettled = 0

    def __enter__(self) -> Consumer:
        return self

    def __iter__(self) -> Iterator[Delivery]:
        self._loops += 1
        try:
            while True:
                try:
                    delivery = self._wait(Limit(None, None))
                except InterruptedReadError:
                    continue
                if delivery is None:
                    return
                began = time.monotonic()
                yield delivery
                # The next delivery arrives while the program works on this one, and its ACK timeout runs.
                self._read_ahead((time.monotonic() - began) * 1e9 < self.policy.ack_timeout / 10)
        finally:
            self._loops -= 1
            self._read_ahead(False)
            self._wait_for_acks(Limit(ACK_PATIENCE, None))

    def _read_ahead(self, reads_ahead: bool) -> None:
        if (
            reads_ahead != self._reads_ahead
            and extension("nxx_consumer_")
            and not self._handle.closed
        ):
            lib.nxx_consumer_read_ahead(self._handle.pointer, reads_ahead)
            self._reads_ahead = reads_ahead

    def _arrived(self, place: CData) -> bool:
        if (
            not self._reads_ahead
            or self._handle.closed
            or not lib.nxx_consumer_arrived(self._handle.pointer, place)
        ):
            return False
        self._handle.read_log()
        return True

    def _wait_for_acks(self, limit: Limit) -> None:
        """Waits until the server has answered every acknowledgement of a loop, and logs those that failed."""
        while extension("nxx_consumer_wait_for_acks") and not self._handle.closed:
            try:
                self._call(lib.nxx_consumer_wait_for_acks, limit, TOKEN)
                break
            except (CancelledError, ClosedError, DeadlineError):
                break
            except Error as failure:
                logger.warning("%s", failure)

    def run(self, handler: Callable[[Delivery], object]) -> None:
        """Calls ``handler`` with each delivery, until the consumer is closed.

        A delivery is acknowledged when ``handler`` returns. If it raises, the batch is delivered again later, and ``run`` raises the
        same exception.
        """
        for delivery in self:
            delivery._settles = True
            with delivery:
                handler(delivery)

    def close(self, *, timeout: float | None = None, cancel: Cancel | None = None) -> None:
        """Closes the consumer, which ends its loops. It settles nothing: what you did not settle is delivered again.

        Raises DeadlineError after ``timeout`` seconds. Closing then goes on in the background.
        """
        self._closed = True
        limit = Limit(timeout, cancel)
        self._wait_for_acks(Limit(min(limit.remaining(), ACK_PATIENCE), cancel))
        super().close(timeout=limit.remaining(), cancel=cancel)

    def _wait(self, limit: Limit) -> Delivery | None:
        try:
            delivery = self._deliveries.next(
                partial(self._call, lib.nx_consumer_next), limit, self._arrived
            )
        except ClosedError:
            if self._closed:
                return None
            raise
        except InterruptedReadError:
            self._unsettled = 0
            raise
        except DeadlineError as failure:
            if self._unsettled:
                failure.args = (
                    f"{failure}. {self._unsettled} deliveries are not settled, and only some can be open at a time: "
                    "use a with block for each delivery, or call its ack()",
                )
            raise
        return None if delivery is None else Delivery(self, delivery)


class Delivery(Table):
    """A batch of an emitter, to be settled.

    >>> consumer = session.open_consumer("ledger", "item STRING, cents I64")
    >>> delivery = consumer.next()
    >>> delivery.rows()
    [{'item': 'lamp', 'cents': 4200}]
    >>> answer = delivery.ack()

    A batch can be delivered more than once, each time with the same ``identity``. If an effect must happen once, store the identity
    with it, and look for it first. Deliveries that are garbage collected without being settled or closed give a ResourceWarning.

    ``source_relay`` is the relay that the rows came from, and ``branch_fingerprint`` tells its branches apart. ``execution_now`` is
    the domain time when the batch was made, in nanoseconds. ``reference`` differs each time that the batch is delivered.
    """

    #: Whether nobody has settled or closed it yet.
    _open = False

    def __init__(self, consumer: Consumer, pointer: CData) -> None:
        self.consumer = consumer
        self._handle = Handle("delivery", pointer, consumer._handle.log)
        self._batch: Batch | None = None
        #: Whether the end of its block acknowledges it, or has it delivered again.
        self._settles = consumer._settles
        #: What the server answered to ``ack``, ``retry`` or ``reject``. None after a loop has acknowledged it.
        self.settlement: Settlement | int | None = None
        self.identity: bytes = results(lib.nx_delivery_identity, pointer, out="bytes")[0]
        self.reference: bytes = results(lib.nx_delivery_reference, pointer, out="bytes")[0]
        self.source_relay: str = results(lib.nx_delivery_source_relay, pointer, out="text")[0]
        fingerprint = results(lib.nx_delivery_branch_fingerprint, pointer, out="bytes")
        self.branch_fingerprint: bytes | None = fingerprint[0] if fingerprint else None
        self.execution_now = int(lib.nx_delivery_execution_now(pointer))
        self._count = int(lib.nx_delivery_members(pointer))
        self._open = True
        consumer._unsettled += 1

    def __len__(self) -> int:
        return self._count

    def _repr_html_(self) -> str:
        return self.batch()._repr_html_()

    def __repr__(self) -> str:
        return f"<Delivery {self.identity.hex()} of {self.consumer.name}, {self._count} rows>"

    def __enter__(self) -> Delivery:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        try:
            if self._settles and self._open:
                if kind is None:
                    try:
                        if (
                            self.consumer._loops
                            and not self.consumer._handle.closed
                            and extension("nxx_delivery_begin_ack")
                        ):
                            self._begin_ack()
                        else:
                            self.ack()
                    except (RejectedError, SettlementFailed, UncertainError) as failure:
                        logger.warning(
                            "%r was not acknowledged, and may come again: %s", self, failure
                        )
                else:
                    with suppress(Error):  # It comes again without a retry, only later.
                        self.retry(timeout=RETRY_PATIENCE, check=False)
        finally:
            self.close()

    def __del__(self) -> None:
        if self._open:
            warnings.warn(
                f"{self!r} was not settled, and is delivered again after the emitter's ACK timeout. "
                "Call ack(), retry() or reject() on each delivery, or close() to leave it",
                ResourceWarning,
                stacklevel=2,
                source=self,
            )

    def close(self) -> None:
        """Leaves the delivery as it is. Without ``ack``, ``retry`` or ``reject`` it comes again."""
        self._done()
        self._handle.close()

    def _done(self) -> None:
        if self._open:
            self._open = False
            self.consumer._unsettled = max(0, self.consumer._unsettled - 1)

    def batch(self) -> Batch:
        """The rows, decoded once."""
        if self._batch is None:
            out = Out("nx_batch", lib.nx_batch_release)
            check(lib.nx_delivery_batch(self._handle.pointer, out.place))
            self._batch = Batch(self.consumer.schema, out.take())
        return self._batch

    def rows(self, *, datetimes: bool = False) -> list[dict[str, Value]]:
        """The rows as dicts: see ``Batch.rows``."""
        return self.batch().rows(datetimes=datetimes)

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        return self.batch().__arrow_c_array__(requested_schema)

    def ack(
        self, *, timeout: float | None = None, cancel: Cancel | None = None, check: bool = True
    ) -> Settlement | int:
        """Acknowledges the delivery: its rows are done.

        Raises SettlementFailed when the server answers anything but CONFIRMED; with ``check=False`` it returns the answer. Raises
        RejectedError when the connection was lost since the delivery: it comes again. Raises UncertainError, DeadlineError or
        CancelledError when the answer did not come: the delivery may be settled, and calling ``ack`` again may tell.
        """
        return self._settle(Limit(timeout, cancel), check, lib.nx_delivery_ack)

    def _begin_ack(self) -> None:
        confirmed = ffi.new("bool *")
        check(lib.nxx_delivery_begin_ack(self._handle.pointer, confirmed))
        self._done()
        if not confirmed[0]:
            self.consumer._wait_for_acks(Limit(0, None))  # Logs which.

    def retry(
        self, *, timeout: float | None = None, cancel: Cancel | None = None, check: bool = True
    ) -> Settlement | int:
        """Has the batch delivered again, unchanged, after the emitter's backoff. Raises what ``ack`` raises."""
        return self._settle(Limit(timeout, cancel), check, lib.nx_delivery_retry)

    def reject(
        self,
        reason: str,
        *,
        timeout: float | None = None,
        cancel: Cancel | None = None,
        check: bool = True,
    ) -> Settlement | int:
        """Refuses the batch for good. Its rows follow the emitter's ON MESSAGE ERROR.

        ``reason`` is up to 1,024 bytes of UTF-8, without sensitive values. Raises what ``ack`` raises.
        """
        data = encode(reason, "the reason")
        return self._settle(Limit(timeout, cancel), check, lib.nx_delivery_reject, data, len(data))

    def _settle(
        self, limit: Limit, check: bool, call: Callable[..., CData], *arguments: object
    ) -> Settlement | int:
        place = ffi.new("nx_settlement *")
        try:
            wait(self._handle, call, limit, *arguments, TOKEN, place)
        except (UncertainError, RejectedError):
            self._done()
            raise
        self._done()
        self.settlement = read(Settlement, int(place[0]))
        if check and self.settlement != Settlement.CONFIRMED:
            raise SettlementFailed(
                f"{self!r} was not settled: {self.settlement}; it comes again unless it was settled before",
                self.settlement,
            )
        return self.settlement

"""Opening, reopening and closing, for both producers and consumers."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

from nervix_ffi._data.schema import Schema, SchemaLike, native_fields, own_schema
from nervix_ffi._enum import enum_or_int
from nervix_ffi._native.deadline import POLL_INTERVAL_S, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import lib
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import call_with_outputs, check, encode
from nervix_ffi._native.owner import Owner
from nervix_ffi._pickling import Uncopyable
from nervix_ffi._results.contract import AckPolicy, Grant
from nervix_ffi._text import printable_name
from nervix_ffi.aio._concurrency import sleep
from nervix_ffi.aio._wait import wait
from nervix_ffi.enums import AckWindow, EndpointState, OpenRefusal, ReopenReason
from nervix_ffi.errors import (
    ClosedError,
    ConnectError,
    RejectedError,
    ReopenRequiredError,
    TransportError,
)

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

MAX_REOPEN_BACKOFF_S = 2.0

_RESTARTS = (ReopenReason.DOMAIN_STOPPED, ReopenReason.GENERATION_CHANGED)
_TEMPORARY_REFUSALS = (
    OpenRefusal.DOMAIN_STOPPED,
    OpenRefusal.ENDPOINT_UNAVAILABLE,
    OpenRefusal.TOO_MANY_ENDPOINTS,
    OpenRefusal.SESSION_CAPACITY_EXHAUSTED,
    OpenRefusal.NODE_CAPACITY_EXHAUSTED,
    OpenRefusal.IN_TRANSACTION,
)
_FINAL_REASONS: dict[int | None, ReopenReason] = {
    OpenRefusal.SCHEMA_MISMATCH: ReopenReason.SCHEMA_CHANGED,
    OpenRefusal.DOMAIN_NOT_FOUND: ReopenReason.ENDPOINT_REMOVED,
    OpenRefusal.ENDPOINT_NOT_FOUND: ReopenReason.ENDPOINT_REMOVED,
}


class _Reopener(NamedTuple):
    #: A handle of the endpoint's own, because an endpoint outlives ``Session.close``.
    session: Handle
    lock: threading.Lock


class Endpoint(Uncopyable):
    """A producer or a consumer.

    Attributes:
        domain: The name of the domain.
        name: The name of the ingestor or emitter.
        schema: The fields of every batch.
        generation: A number that increases each time the domain starts.
        grant: The credit and the batch limits that the server granted.
        policy: The acknowledgement window, timeout and backoff.
    """

    #: The library's name for the type, and its function that opens one.
    _kind: ClassVar[str]
    _open_function: ClassVar[str]

    def __init__(
        self, session: Handle, domain: str, name: str, pointer: CData, *, reopen: bool
    ) -> None:
        self.domain = domain
        self.name = name
        self._reopener = (
            _Reopener(Handle(self._kind, session.pointer, session.log), threading.Lock())
            if reopen
            else None
        )
        schema = Owner("nx_schema", lib.nx_schema_free)
        check(self._function("schema")(pointer, schema.address))
        self.schema: Schema = own_schema(schema.pointer)
        self._attach(Handle(self._kind, pointer, session.log))

    def _attach(self, handle: Handle) -> None:
        pointer = handle.pointer
        self.generation = int(self._function("generation")(pointer))
        self.grant = Grant(
            *call_with_outputs(
                self._function("grant"), pointer, out="uint32_t uint64_t uint32_t uint64_t"
            )
        )
        window, *numbers = call_with_outputs(
            self._function("policy"),
            pointer,
            out="nx_ack_window uint64_t uint64_t uint64_t uint64_t",
        )
        self.policy = AckPolicy(enum_or_int(AckWindow, window), *numbers)
        self._handle = handle

    @classmethod
    async def _open(
        cls,
        session: Handle,
        domain: str,
        name: str,
        fields: SchemaLike,
        batches: int,
        size: int,
        deadline: Deadline,
    ) -> CData:
        """Open the native endpoint. The server refuses unless it has exactly these fields."""
        scope, endpoint = encode(domain, "the domain"), encode(name, "the name")
        wanted = scope, len(scope), endpoint, len(endpoint), native_fields(fields), batches, size
        out = Owner(f"nx_{cls._kind}", cls._function("free"))
        try:
            await wait(
                session, getattr(lib, cls._open_function), deadline, *wanted, TOKEN, out.address
            )
            return out.pointer
        finally:
            del out  # Frees an endpoint that opened just as the call was interrupted.

    def __repr__(self) -> str:
        name = printable_name(f"{self.domain}.{self.name}")
        return f"<{type(self).__name__} {name} generation={self.generation} {self.state}>"

    @property
    def state(self) -> EndpointState | int:
        """Whether the endpoint is attached, reconnecting, ended or closed."""
        try:
            return enum_or_int(EndpointState, self._function("state")(self._handle.pointer))
        except ClosedError:
            return EndpointState.CLOSED

    async def _close(self, deadline: Deadline) -> None:
        """Close the endpoint. If the wait ends early, closing continues in the background."""
        if self._reopener is not None:
            self._reopener.session.close()
        handle = self._handle
        try:
            if not handle.closed:
                await wait(handle, self._function("close"), deadline, TOKEN)
        except ClosedError:
            if not handle.closed:  # Otherwise another task closed it first.
                raise
        finally:
            handle.close()  # The native object keeps the connection open.

    @classmethod
    def _function(cls, name: str) -> Any:
        return getattr(lib, f"nx_{cls._kind}_{name}")

    async def _ensure_open(self, deadline: Deadline) -> None:
        """Reopen an ended endpoint, or raise, as the next call on it would."""
        handle = self._handle
        if self.state == EndpointState.REOPEN_REQUIRED:
            error = ReopenRequiredError(f"the {self._kind} has ended; open a new one")
            await self._reopen_or_raise(handle, error, deadline)

    async def _reopen_or_raise(
        self, ended: Handle, error: ReopenRequiredError, deadline: Deadline
    ) -> None:
        """Replace a handle that STOP ended, if the user opted in (Client manual, B-16)."""
        reason, refusal = call_with_outputs(
            self._function("reopen_reason"), ended.pointer, out="nx_reopen_reason nx_open_refusal"
        ) or (0, 0)
        if not reason:
            raise ClosedError(f"the {self._kind} was closed") from error
        error.reason = enum_or_int(ReopenReason, reason)
        error.refusal = (
            enum_or_int(OpenRefusal, refusal) if reason == ReopenReason.REFUSED else None
        )
        if self._reopener is None or reason not in _RESTARTS:
            raise error
        session, lock = self._reopener
        backoff = POLL_INTERVAL_S
        while self._handle is ended:
            if not lock.acquire(blocking=False):  # Another task is reopening it.
                await self._pause(session, POLL_INTERVAL_S, deadline)
                continue
            try:
                while self._handle is ended and (obstacle := await self._reopen(session, deadline)):
                    if backoff == POLL_INTERVAL_S:
                        logger.warning("%r is waiting to reopen: %s", self, obstacle)
                    await self._pause(session, backoff, deadline)
                    backoff = min(2 * backoff, MAX_REOPEN_BACKOFF_S)
            finally:
                lock.release()

    async def _reopen(self, session: Handle, deadline: Deadline) -> str | None:
        """Make one attempt to reopen. Return the obstacle if a later attempt may succeed."""
        credit = self.grant.batches, self.grant.bytes
        try:
            pointer = await self._open(
                session, self.domain, self.name, self.schema, *credit, deadline
            )
        except (ConnectError, TransportError) as error:
            return str(error)
        except RejectedError as error:
            if error.refusal in _TEMPORARY_REFUSALS:
                return str(error)
            final = ReopenRequiredError(f"the {self._kind} cannot be reopened: {error}")
            final.reason = _FINAL_REASONS.get(error.refusal, ReopenReason.REFUSED)
            final.refusal = error.refusal
            raise final from error
        self._attach(Handle(self._kind, pointer, session.log))
        if session.closed:  # Closing wins over a concurrent reopen (P-8).
            self._handle.close()
        logger.info("reopened %r", self)
        return None

    async def _pause(self, session: Handle, seconds: float, deadline: Deadline) -> None:
        for _ in range(round(seconds / POLL_INTERVAL_S)):
            await sleep(min(POLL_INTERVAL_S, deadline.remaining()))
            if session.closed:
                raise ClosedError(f"the {self._kind} was closed")
            deadline.check(f"the {self._kind} is waiting for its domain to start")

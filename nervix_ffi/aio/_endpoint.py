"""Opening, reopening and closing, for both producers and consumers."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

from nervix_ffi._data.schema import Schema, SchemaLike, native_fields, own_schema
from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import CData, lib
from nervix_ffi._native.marshal import call_with_outputs, check, encode
from nervix_ffi._native.owner import Owner
from nervix_ffi._results.submission import AckPolicy, Grant
from nervix_ffi._util.enum import enum_or_int
from nervix_ffi._util.pickling import Uncopyable
from nervix_ffi._util.text import printable_name
from nervix_ffi._util.times import Duration
from nervix_ffi.aio._wait import pause, wait
from nervix_ffi.enums import AckWindow, EndpointState, OpenRefusal, ReopenReason
from nervix_ffi.errors import ClosedError, DeadlineError, RejectedError, ReopenRequiredError

#: The backoff between attempts to open an endpoint that is unavailable.
MIN_OPEN_BACKOFF_S = 0.05
MAX_OPEN_BACKOFF_S = 1.0


@dataclass(frozen=True)
class OpenRequest:
    """The endpoint to open. The server refuses unless it has exactly these fields."""

    #: "producer" or "consumer".
    kind: str
    domain: str
    name: str
    fields: SchemaLike
    credit_batches: int
    credit_bytes: int

    async def send(self, session: Handle, deadline: Deadline) -> CData:
        """Make one attempt, and return the native endpoint."""
        domain = encode(self.domain, "the domain")
        name = encode(self.name, "the name")
        wanted = domain, len(domain), name, len(name), native_fields(self.fields)
        credit = self.credit_batches, self.credit_bytes
        is_producer = self.kind == "producer"
        function = lib.nx_session_open_ingestor if is_producer else lib.nx_session_subscribe_emitter
        out = Owner(f"nx_{self.kind}", getattr(lib, f"nx_{self.kind}_free"))
        try:
            await wait(session, function, deadline, *wanted, *credit, TOKEN, out.address)
            return out.pointer
        finally:
            del out  # Frees an endpoint that opened just as the call was interrupted.

    async def retry(self, session: Handle, deadline: Deadline, seconds: float) -> CData:
        """Send it again while the endpoint is unavailable: after START, relocation or failover."""
        retry_until = Deadline(min(seconds, deadline.remaining()), deadline.cancel)
        backoff = MIN_OPEN_BACKOFF_S
        unavailable = None
        while True:
            try:
                return await self.send(session, deadline)
            except DeadlineError:
                if unavailable is None:
                    raise
                raise unavailable from None
            except RejectedError as error:
                is_transient = error.refusal == OpenRefusal.ENDPOINT_UNAVAILABLE
                if not is_transient or retry_until.remaining() == 0:
                    raise
                unavailable = error.with_traceback(None)
            jitter = os.urandom(1)[0] / 255  # `random` would advance a seeded generator.
            await pause(session, retry_until, backoff * (1 + jitter) / 2)
            backoff = min(2 * backoff, MAX_OPEN_BACKOFF_S)


class _Contract(NamedTuple):
    generation: int
    grant: Grant
    policy: AckPolicy


class Endpoint(Uncopyable):
    """A producer or a consumer."""

    #: The library's name for the type.
    _kind: ClassVar[str]

    def __init__(
        self, session: Handle, domain: str, name: str, pointer: CData, *, reopen: bool
    ) -> None:
        self.domain = domain
        self.name = name
        self._pid = os.getpid()
        self._handle = Handle(self._kind, pointer, session.log)
        self._reopens = reopen
        self._last_contract = self._read_contract(pointer)
        schema = Owner("nx_schema", lib.nx_schema_free)
        check(self._function("schema")(pointer, schema.address))
        self.schema: Schema = own_schema(schema.pointer)

    @property
    def generation(self) -> int:
        """A number that increases each time the domain starts."""
        return self._contract().generation

    @property
    def grant(self) -> Grant:
        """The credit and the batch limits that the server granted."""
        return self._contract().grant

    @property
    def policy(self) -> AckPolicy:
        """The acknowledgement window, timeout and backoff."""
        return self._contract().policy

    def _contract(self) -> _Contract:
        if self._reopens:
            with suppress(ClosedError):
                pointer = self._handle.pointer
                if self._function("generation")(pointer) != self._last_contract.generation:
                    self._last_contract = self._read_contract(pointer)
        return self._last_contract

    def _read_contract(self, pointer: CData) -> _Contract:
        generation = int(self._function("generation")(pointer))
        grant = call_with_outputs(
            self._function("grant"), pointer, out="uint32_t uint64_t uint32_t uint64_t"
        )
        window, outstanding, *spans = call_with_outputs(
            self._function("policy"),
            pointer,
            out="nx_ack_window uint64_t uint64_t uint64_t uint64_t",
        )
        policy = AckPolicy(enum_or_int(AckWindow, window), outstanding, *map(Duration, spans))
        return _Contract(generation, Grant(*grant), policy)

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

    @property
    def _is_inherited(self) -> bool:
        """Whether this is a forked child. Only the parent can settle or close on the server."""
        return os.getpid() != self._pid

    async def _close(self, deadline: Deadline) -> None:
        """Close the endpoint. If the wait ends early, closing continues in the background."""
        handle = self._handle
        try:
            if not handle.closed and not self._is_inherited:
                await wait(handle, self._function("close"), deadline, TOKEN)
        except ClosedError:
            if not handle.closed:  # Otherwise another task closed it first.
                raise
        finally:
            handle.close()  # The native object keeps the connection open.

    def _function(self, name: str) -> Any:
        return getattr(lib, f"nx_{self._kind}_{name}")

    def _dispatch(self) -> None:
        """Run the callbacks and warnings that are due. Only a producer has any."""

    async def ensure_open(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> None:
        """If the endpoint has ended, reopen it or raise, as the next call on it would.

        Args:
            timeout: Seconds to wait for START, with ``reopen=True``. After that, reopening
                continues in the background.
            cancel: A token that ends the wait.

        Raises:
            ReopenRequiredError: It has ended for good, or was opened without ``reopen=True``.
            DeadlineError: Its domain is still stopped.
        """
        deadline = Deadline(timeout, cancel)
        if self.state == EndpointState.REOPEN_REQUIRED:
            error = ReopenRequiredError(f"the {self._kind} has ended; open a new one")
            await self._reopen_or_raise(error, deadline)

    async def _reopen_or_raise(self, error: ReopenRequiredError, deadline: Deadline) -> None:
        """Wait until an endpoint that STOP ended is reopened, if the user opted in (B-16)."""
        handle = self._handle
        if self._reopens:
            try:
                reopen = getattr(lib, f"nxx_{self._kind}_reopen")
                await wait(handle, reopen, deadline, TOKEN, between=self._dispatch)
                return
            except ReopenRequiredError as final:
                error = final
        reason, refusal = call_with_outputs(
            self._function("reopen_reason"), handle.pointer, out="nx_reopen_reason nx_open_refusal"
        ) or (0, 0)
        if not reason:
            raise ClosedError(f"the {self._kind} was closed") from error
        error.reason = enum_or_int(ReopenReason, reason)
        error.refusal = (
            enum_or_int(OpenRefusal, refusal) if reason == ReopenReason.REFUSED else None
        )
        raise error

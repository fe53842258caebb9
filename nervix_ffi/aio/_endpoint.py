"""What producers and consumers have in common: how they are opened, what the server granted, how they are closed."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar

from nervix_ffi._handle import TOKEN, Handle
from nervix_ffi._library import lib
from nervix_ffi._native import Out, check, encode, results
from nervix_ffi._text import printable_name
from nervix_ffi.aio._wait import wait
from nervix_ffi.cancel import Cancel, Limit
from nervix_ffi.contract import Grant, Policy
from nervix_ffi.enums import AckWindow, EndpointState, OpenRefusal, ReopenReason, read
from nervix_ffi.errors import ClosedError, Error, ReopenRequiredError
from nervix_ffi.schema import Schema, SchemaLike, native_fields, own_schema

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData


class Endpoint:
    """A producer or a consumer. What the server said when it was opened never changes."""

    #: The names of the library's type and of the function that opens one.
    _kind: ClassVar[str]
    _opens: ClassVar[str]

    def __init__(self, session: Handle, domain: str, name: str, pointer: CData) -> None:
        self.domain = domain
        self.name = name
        self._handle = Handle(self._kind, pointer, session.log)
        schema = Out("nx_schema", lib.nx_schema_free)
        check(self._function("schema")(pointer, schema.place))
        #: The fields of the batches.
        self.schema: Schema = own_schema(schema.take())
        #: A number that grows each time the domain starts.
        self.generation = int(self._function("generation")(pointer))
        self.grant = Grant(
            *results(self._function("grant"), pointer, out="uint32_t uint64_t uint32_t uint64_t")
        )
        window, *numbers = results(
            self._function("policy"),
            pointer,
            out="nx_ack_window uint64_t uint64_t uint64_t uint64_t",
        )
        self.policy = Policy(read(AckWindow, window), *numbers)

    @classmethod
    async def _open(
        cls,
        session: Handle,
        domain: str,
        name: str,
        fields: SchemaLike,
        batches: int,
        size: int,
        limit: Limit,
    ) -> CData:
        """Has the server open one."""
        scope, endpoint = encode(domain, "the domain"), encode(name, "the name")
        wanted = scope, len(scope), endpoint, len(endpoint), native_fields(fields), batches, size
        made = Out(f"nx_{cls._kind}", cls._function("free"))
        await wait(session, getattr(lib, cls._opens), limit, *wanted, TOKEN, made.place)
        return made.take()

    def __repr__(self) -> str:
        name = printable_name(f"{self.domain}.{self.name}")
        return f"<{type(self).__name__} {name} generation={self.generation} {self.state}>"

    async def __aexit__(self, kind: object, *_: object) -> None:
        if kind is None:
            await self.close()
        else:
            with suppress(Error):
                await self.close(timeout=0)

    @property
    def state(self) -> EndpointState | int:
        """Whether it is attached to the server now."""
        return (
            EndpointState.CLOSED
            if self._handle.closed
            else read(EndpointState, self._function("state")(self._handle.pointer))
        )

    async def close(self, *, timeout: float | None = None, cancel: Cancel | None = None) -> None:
        """Closes it and waits until the server has closed it too. Closing again does nothing.

        Raises DeadlineError after ``timeout`` seconds. Closing then goes on in the background.
        """
        if not self._handle.closed:
            try:
                await self._call(self._function("close"), Limit(timeout, cancel), TOKEN)
            except ClosedError:
                if not self._handle.closed:  # Otherwise another task closed it meanwhile.
                    raise
            self._handle.close()  # The native object keeps the connection open, so drop it now.

    @classmethod
    def _function(cls, name: str) -> Any:
        """The library's function of this name for this kind of endpoint."""
        return getattr(lib, f"nx_{cls._kind}_{name}")

    async def _call(self, function: Callable[..., CData], limit: Limit, *arguments: object) -> None:
        """Makes a call that waits: see ``wait``. A ReopenRequiredError says why."""
        try:
            await wait(self._handle, function, limit, *arguments)
        except ReopenRequiredError as failure:
            why = results(
                self._function("reopen_reason"),
                self._handle.pointer,
                out="nx_reopen_reason nx_open_refusal",
            )
            failure.reason = read(ReopenReason, why[0])
            failure.refusal = (
                read(OpenRefusal, why[1]) if failure.reason == ReopenReason.REFUSED else None
            )
            raise

"""A TCP proxy that breaks connections at an exact byte or between HTTP/2 frames.

TLS traffic is treated as opaque bytes.
"""

from __future__ import annotations

import asyncio
import socket
import struct
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from types import TracebackType
from urllib.parse import urlsplit

from tests.support import TIMEOUT_S

#: The directions of a connection.
TO_SERVER, TO_CLIENT = "to server", "to client"

#: Ways to close a connection.
FIN, RST = "FIN", "RST"

HEADERS, RST_STREAM, GOAWAY = 1, 3, 7
END_STREAM, END_HEADERS = 0x1, 0x4

#: Stream IDs: the client's only stream, the maximum, and the connection itself.
STREAM, ANY_STREAM, NO_STREAM = 1, 0x7FFFFFFF, 0


def http2(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    """Encode an HTTP/2 frame."""
    return (
        len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload
    )


def reset_stream(code: int) -> bytes:
    """Encode RST_STREAM for the client's stream."""
    return http2(RST_STREAM, 0, STREAM, struct.pack(">I", code))


def go_away(last: int, code: int) -> bytes:
    """Encode GOAWAY."""
    return http2(GOAWAY, 0, 0, struct.pack(">II", last, code))


def headers(**fields: str) -> bytes:
    """Encode HEADERS with END_STREAM. ``status`` is the HTTP status; underscores become hyphens."""
    block = b""
    for name, value in fields.items():
        text = b":status" if name == "status" else name.replace("_", "-").encode("ascii")
        # Unindexed literals leave the HPACK table intact for the node's later headers.
        block += bytes([0, len(text)]) + text + bytes([len(value)]) + value.encode("ascii")
    return http2(HEADERS, END_STREAM | END_HEADERS, STREAM, block)


@dataclass(frozen=True)
class FaultPlan:
    """The fault to inject into one connection. Without `act`, traffic is only forwarded."""

    act: Callable[[ProxyConnection], None] | None = None
    #: Run `act` after this (direction, byte count), and forward nothing further. By default it runs
    #: in place of the server's first HEADERS frame.
    after: tuple[str, int] | None = None
    #: Overrides the proxy's upstream origin.
    upstream: str | None = None
    #: Maximum bytes per write.
    most: int = 65536


class ProxyConnection:
    """A proxied connection. Call its methods only on the proxy's thread."""

    def __init__(self, plan: FaultPlan, address: tuple[str, int], *, framed: bool) -> None:
        self._act = plan.act
        self._after = plan.after
        self._most = plan.most
        self._address = address
        #: Forward only whole frames to the client, so that others can be injected between them.
        self._framed = framed and plan.after is None
        self._begun = bytearray()
        self._muted = False
        self._client: asyncio.Transport | None = None
        self._server: asyncio.Transport | None = None
        self._connecting: asyncio.Task[None] | None = None
        #: Bytes forwarded in each direction.
        self.passed = {TO_SERVER: 0, TO_CLIENT: 0}
        #: Set once the planned fault was injected.
        self.acted = threading.Event()
        #: Set once both sides are closed.
        self.over = threading.Event()

    # Faults

    def end(self, how: str) -> None:
        """Close both sides after the bytes already forwarded."""
        self._muted = True
        for transport in (self._client, self._server):
            if transport is None or transport.is_closing():
                continue
            if how == RST:
                # A reset would discard buffered data.
                assert transport.get_write_buffer_size() == 0
                transport.get_extra_info("socket").setsockopt(
                    socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
                )
                transport.abort()
            elif transport is self._client:
                # Keep reading, because closing with unread data would send a reset.
                transport.write_eof()
            else:
                transport.close()

    def mute(self) -> None:
        """Silently drop all further traffic."""
        self._muted = True

    def inject(self, data: bytes) -> None:
        """Inject bytes towards the client."""
        assert self._client is not None
        self._client.write(data)

    def inject_and_mute(self, data: bytes) -> None:
        """Inject bytes towards the client, then drop all further traffic."""
        self.inject(data)
        self.mute()

    # Transport callbacks

    def opened(self, client: asyncio.Transport) -> None:
        client.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._client = client
        if not self._due():
            client.pause_reading()
            self._connecting = asyncio.get_running_loop().create_task(self._connect(client))

    async def _connect(self, client: asyncio.Transport) -> None:
        loop = asyncio.get_running_loop()
        try:
            server, _ = await loop.create_connection(lambda: _Server(self), *self._address)
        except OSError:
            self.end(RST)
            return
        self._server = server
        if client.is_closing():
            server.abort()
        else:
            client.resume_reading()

    def received(self, direction: str, data: bytes) -> None:
        if self._muted:
            return
        if direction == TO_CLIENT and self._framed:
            self._begun += data
            while not self._muted and len(self._begun) >= 9:
                end = 9 + int.from_bytes(self._begun[:3], "big")
                if len(self._begun) < end:
                    break
                if self._begun[3] == HEADERS:
                    self._inject_fault()
                if not self._muted:
                    self._write(direction, bytes(self._begun[:end]))
                del self._begun[:end]
            return
        if self._after is not None and self._after[0] == direction:
            data = data[: self._after[1] - self.passed[direction]]
        self._write(direction, data)
        self._due()

    def _write(self, direction: str, data: bytes) -> None:
        self.passed[direction] += len(data)
        sink = self._client if direction == TO_CLIENT else self._server
        assert sink is not None
        for at in range(0, len(data), self._most):
            sink.write(data[at : at + self._most])

    def _due(self) -> bool:
        """Inject the fault if its byte offset was reached."""
        if self._after is None or self.passed[self._after[0]] < self._after[1]:
            return False
        self._inject_fault()
        return True

    def _inject_fault(self) -> None:
        if self._act is not None and not self.acted.is_set():
            self._act(self)
            self.acted.set()

    def closed(self, direction: str) -> None:
        """Handle EOF or connection loss on the sending side."""
        if direction == TO_SERVER:
            self._muted = True
            for transport in (self._client, self._server):
                if transport is not None:
                    transport.close()
        elif not self._muted:
            self.end(FIN)

    def connection_lost(self) -> None:
        if all(
            transport is None or transport.is_closing()
            for transport in (self._client, self._server)
        ):
            self.over.set()

    def abandon(self) -> None:
        """Drop the connection when the proxy shuts down."""
        for transport in (self._client, self._server):
            if transport is not None:
                transport.abort()


class _End(asyncio.Protocol):
    """One side of a proxied connection."""

    direction: str

    def __init__(self, line: ProxyConnection) -> None:
        self.line = line

    def data_received(self, data: bytes) -> None:
        self.line.received(self.direction, data)

    def eof_received(self) -> bool:
        self.line.closed(self.direction)
        return True

    def connection_lost(self, _: Exception | None) -> None:
        self.line.closed(self.direction)
        self.line.connection_lost()


class _Server(_End):
    direction = TO_CLIENT


class _Client(_End):
    direction = TO_SERVER

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.line.opened(transport)


class Proxy:
    """Forwards connections to `upstream` on a background thread, by default from a free port."""

    def __init__(self, upstream: str, address: tuple[str, int] = ("127.0.0.1", 0)) -> None:
        self._upstream = upstream
        self._plans: deque[FaultPlan] = deque()
        #: The connections since the last `reset`.
        self.lines: list[ProxyConnection] = []
        self._all: list[ProxyConnection] = []
        self._listener = socket.create_server(address)
        scheme = urlsplit(upstream).scheme
        port = self._listener.getsockname()[1]
        self.uri = f"{scheme}://{address[0]}:{port}"
        self._loop = asyncio.new_event_loop()
        self._stop = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="proxy", daemon=True)
        self._thread.start()

    def __enter__(self) -> Proxy:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join(TIMEOUT_S)
        assert not self._thread.is_alive()

    def plan(self, *plans: FaultPlan) -> None:
        """Set the plans for the next connections, replacing any unused ones."""
        self._plans = deque(plans)

    def reset(self, *plans: FaultPlan) -> None:
        """Clear `lines` and set new plans."""
        self.lines = []
        self.plan(*plans)

    def apply(
        self, act: Callable[[ProxyConnection], None], line: ProxyConnection | None = None
    ) -> None:
        """Apply `act` to a connection, by default the newest, and wait for it to finish."""
        line, done = line or self.lines[-1], threading.Event()

        def make() -> None:
            act(line)
            done.set()

        self._loop.call_soon_threadsafe(make)
        assert done.wait(TIMEOUT_S)

    def wait_closed(self) -> None:
        """Wait until every connection since the last `reset` is closed."""
        for line in self.lines:
            assert line.over.wait(TIMEOUT_S), "a connection is still open"

    def _run(self) -> None:
        try:
            self._loop.run_until_complete(self._serve())
        finally:
            self._loop.close()

    async def _serve(self) -> None:
        server = await asyncio.get_running_loop().create_server(self._accepted, sock=self._listener)
        await self._stop.wait()
        server.close()
        for line in self._all:
            line.abandon()
        # Transports close on the next loop iteration.
        await asyncio.sleep(0)

    def _accepted(self) -> _Client:
        plan = self._plans.popleft() if self._plans else FaultPlan()
        origin = urlsplit(plan.upstream or self._upstream)
        assert origin.hostname is not None
        assert origin.port is not None
        line = ProxyConnection(
            plan,
            (origin.hostname, origin.port),
            framed=origin.scheme == "http" and self.uri.startswith("http:"),
        )
        self._all = [other for other in self._all if not other.over.is_set()]
        self._all.append(line)
        self.lines.append(line)
        return _Client(line)


def cut(direction: str, count: int, how: str) -> FaultPlan:
    """Plan a disconnect after `count` bytes in one direction."""
    return FaultPlan(act=lambda line: line.end(how), after=(direction, count))

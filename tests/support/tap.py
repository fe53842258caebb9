"""A TCP proxy that records traffic and extracts the gRPC messages from it."""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
import time
from collections.abc import Iterator
from types import TracebackType
from typing import NamedTuple
from urllib.parse import urlsplit

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

DATA, HEADERS, RST_STREAM, GOAWAY = 0, 1, 3, 7
END_STREAM, PADDED = 0x1, 0x8


class Http2Frame(NamedTuple):
    kind: int
    flags: int
    stream: int
    payload: bytes


class Recording:
    """The bytes that one connection carried in each direction."""

    def __init__(self) -> None:
        self.from_client = bytearray()
        self.from_server = bytearray()
        self.client_closed = threading.Event()
        #: Drop traffic in both directions without closing.
        self.silent = False


def http2_frames(data: bytes) -> Iterator[Http2Frame]:
    """Yield the complete frames in one direction of a connection."""
    at = len(PREFACE) if data.startswith(PREFACE) else 0
    while at + 9 <= len(data):
        length = int.from_bytes(data[at : at + 3], "big")
        kind, flags = data[at + 3], data[at + 4]
        stream = int.from_bytes(data[at + 5 : at + 9], "big") & 0x7FFFFFFF
        end = at + 9 + length
        if end > len(data):
            return
        yield Http2Frame(kind, flags, stream, data[at + 9 : end])
        at = end


def grpc_messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield (stream, message) in order of completion. Messages must be uncompressed."""
    open_streams: dict[int, bytearray] = {}
    for frame in http2_frames(data):
        if frame.kind != DATA:
            continue
        payload = frame.payload
        if frame.flags & PADDED:
            payload = payload[1 : len(payload) - payload[0]]
        buffer = open_streams.setdefault(frame.stream, bytearray())
        buffer += payload
        while len(buffer) >= 5:
            compressed, length = struct.unpack_from(">BI", buffer)
            assert compressed == 0, "a message is compressed"
            if len(buffer) < 5 + length:
                break
            yield frame.stream, bytes(buffer[5 : 5 + length])
            del buffer[: 5 + length]


class Tap:
    """Forwards connections from a free local port to `upstream`, an http origin."""

    def __init__(self, upstream: str) -> None:
        split = urlsplit(upstream)
        assert split.hostname is not None
        assert split.port is not None
        self._upstream = (split.hostname, split.port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.connections: list[Recording] = []
        #: The time of each refused connection.
        self.refused_at: list[float] = []
        self._shut = False
        self._sockets: list[socket.socket] = []
        self._lock = threading.Condition()
        threading.Thread(target=self._accept, daemon=True).start()

    @property
    def uri(self) -> str:
        """The origin to connect to."""
        return f"http://127.0.0.1:{self._listener.getsockname()[1]}"

    def __enter__(self) -> Tap:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._listener.close()
        self.shut()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
                with self._lock:
                    if self._shut:
                        client.close()
                        self.refused_at.append(time.monotonic())
                        self._lock.notify_all()
                        continue
                    try:
                        server = socket.create_connection(self._upstream)
                    except ConnectionError:  # The node's reset can arrive before connect returns.
                        client.close()
                        continue
                    self._sockets += [client, server]
                    recorded = Recording()
                    self.connections.append(recorded)
            except OSError:
                return
            for source, sink, recording, closed in (
                (client, server, recorded.from_client, recorded.client_closed),
                (server, client, recorded.from_server, None),
            ):
                threading.Thread(
                    target=self._relay,
                    args=(source, sink, recorded, recording, closed),
                    daemon=True,
                ).start()

    @staticmethod
    def _relay(
        source: socket.socket,
        sink: socket.socket,
        of: Recording,
        recording: bytearray,
        closed: threading.Event | None,
    ) -> None:
        try:
            while data := source.recv(65536):
                if of.silent:
                    continue
                # Record first, so that the bytes are visible by the time the peer reacts.
                recording += data
                sink.sendall(data)
        except OSError:
            pass
        finally:
            # Also after a reset, or the other peer would wait for its own timeout.
            with contextlib.suppress(OSError):
                sink.shutdown(socket.SHUT_WR)
            if closed is not None:
                closed.set()

    def shut(self) -> None:
        """Close all connections and refuse new ones."""
        with self._lock:
            self._shut = True
            for connection in self._sockets:
                # close() alone would leave the thread blocked in recv() and the connection open.
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)
                connection.close()
            self._sockets.clear()

    def open(self) -> None:
        """Accept connections again."""
        with self._lock:
            self._shut = False

    def wait_for(self, attempts: int, timeout: float) -> None:
        """Wait until `attempts` connections were refused."""
        with self._lock:
            assert self._lock.wait_for(lambda: len(self.refused_at) >= attempts, timeout), (
                self.refused_at
            )

    def black_hole(self) -> None:
        """Silently drop traffic on existing connections. New ones are unaffected."""
        with self._lock:
            for connection in self.connections:
                connection.silent = True

    def client_messages(self) -> list[bytes]:
        """Every message that clients sent so far."""
        return [
            message
            for connection in self.connections
            for _, message in grpc_messages(bytes(connection.from_client))
        ]

    def server_messages(self) -> list[bytes]:
        """Every message that the node sent so far."""
        return [
            message
            for connection in self.connections
            for _, message in grpc_messages(bytes(connection.from_server))
        ]

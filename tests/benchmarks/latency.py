"""A TCP proxy that adds a round trip time. Bandwidth and the TCP handshake are unaffected."""

from __future__ import annotations

import queue
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from urllib.parse import urlsplit

Chunks = queue.SimpleQueue[tuple[float, bytes]]


def _receive(source: socket.socket, chunks: Chunks, delay: float) -> None:
    with suppress(OSError):
        while data := source.recv(1 << 18):
            chunks.put((time.monotonic() + delay, data))
    chunks.put((0, b""))


def _send(target: socket.socket, chunks: Chunks) -> None:
    with suppress(OSError):
        for due, data in iter(chunks.get, (0, b"")):
            if (remaining := due - time.monotonic()) > 0:
                time.sleep(remaining)
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


@contextmanager
def delayed(uri: str, round_trip: float) -> Iterator[str]:
    """Yield an address through which one connection reaches ``uri``."""

    def connect() -> None:
        client = sockets.enter_context(listener.accept()[0])
        for source, target in (client, server), (server, client):
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            chunks = Chunks()
            receiving = source, chunks, round_trip / 2
            threading.Thread(target=_receive, args=receiving, daemon=True).start()
            threading.Thread(target=_send, args=(target, chunks), daemon=True).start()

    with ExitStack() as sockets:
        listener = sockets.enter_context(socket.create_server(("127.0.0.1", 0)))
        server = sockets.enter_context(socket.create_connection(("127.0.0.1", urlsplit(uri).port)))
        threading.Thread(target=connect, daemon=True).start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"

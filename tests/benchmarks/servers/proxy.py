"""A TCP proxy that adds a round trip: ``proxy.py PORT SECONDS``.

Bandwidth, the TCP handshake and slow start are unaffected, so a real network is slower.
"""

from __future__ import annotations

import queue
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress

Chunks = queue.SimpleQueue[tuple[float, bytes]]


def spawn(function: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


def receive(source: socket.socket, chunks: Chunks, delay: float) -> None:
    with suppress(OSError):
        while data := source.recv(1 << 18):
            chunks.put((time.monotonic() + delay, data))
    chunks.put((0, b""))


def send(target: socket.socket, chunks: Chunks) -> None:
    with suppress(OSError):
        for due, data in iter(chunks.get, (0, b"")):
            if (remaining := due - time.monotonic()) > 0:
                time.sleep(remaining)
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


def serve(listener: socket.socket, port: int, round_trip: float) -> None:
    while True:
        client, _ = listener.accept()
        server = socket.create_connection(("127.0.0.1", port))
        for source, target in (client, server), (server, client):
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            chunks = Chunks()
            spawn(receive, source, chunks, round_trip / 2)
            spawn(send, target, chunks)


if __name__ == "__main__":
    listener = socket.create_server(("127.0.0.1", 0))
    spawn(serve, listener, int(sys.argv[1]), float(sys.argv[2]))
    print(listener.getsockname()[1], flush=True)
    sys.stdin.read()

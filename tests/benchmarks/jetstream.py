"""A local NATS JetStream server: the baseline for small batches."""

from __future__ import annotations

import asyncio
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TypeVar

import nats
import pytest
from nats.js.api import RetentionPolicy, StorageType

SUBJECT = "batches"

Item = TypeVar("Item")


class Client:
    """Uses a work queue in memory. The acknowledgements of a fetch are confirmed together."""

    def __init__(self, port: int, in_flight: int) -> None:
        self._port = port
        self._in_flight = in_flight
        self._loop = asyncio.new_event_loop()
        self._loop.run_until_complete(self._open())

    async def _open(self) -> None:
        self._nats = await nats.connect(
            f"nats://127.0.0.1:{self._port}", max_reconnect_attempts=50, reconnect_time_wait=0.1
        )
        self._stream = self._nats.jetstream(publish_async_max_pending=self._in_flight)
        await self._stream.add_stream(
            name=SUBJECT,
            subjects=[SUBJECT],
            storage=StorageType.MEMORY,
            retention=RetentionPolicy.WORK_QUEUE,
        )
        self._subscription = await self._stream.pull_subscribe(SUBJECT, durable=SUBJECT)

    def round_trip(
        self,
        items: Sequence[Item],
        encode: Callable[[Item], bytes],
        decode: Callable[[bytes], object],
    ) -> None:
        """Publish each item while fetching, decoding and acknowledging the messages."""

        async def both() -> None:
            await asyncio.gather(
                self._publish(map(encode, items)), self._consume(len(items), decode)
            )

        self._loop.run_until_complete(both())

    async def _publish(self, payloads: Iterable[bytes]) -> None:
        for payload in payloads:
            await self._stream.publish_async(SUBJECT, payload)
        await self._stream.publish_async_completed()

    async def _consume(self, count: int, decode: Callable[[bytes], object]) -> None:
        while count:
            messages = await self._subscription.fetch(min(self._in_flight, count), timeout=30)
            for message in messages:
                decode(message.data)
            await asyncio.gather(*(message.ack_sync(30) for message in messages))
            count -= len(messages)

    def close(self) -> None:
        self._loop.run_until_complete(self._nats.close())
        self._loop.close()


@contextmanager
def jetstream(folder: Path, in_flight: int) -> Iterator[Client]:
    """Run a server that stores its data in `folder`, and yield a client."""
    program = shutil.which("nats-server") or shutil.which("nats-server", path="/usr/sbin")
    if program is None:
        pytest.skip("nats-server is not installed: apt-get install nats-server")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    process = subprocess.Popen(
        [program, "-a", "127.0.0.1", "-p", str(port), "-js", "-sd", folder],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        with closing(Client(port, in_flight)) as client:
            yield client
    finally:
        process.terminate()
        process.wait()

"""Calls on an open connection finish while the process cannot open another descriptor."""

# ruff: noqa: E402
import sys

way = sys.argv[1]
if way == "gevent":
    from gevent import monkey

    monkey.patch_all()

import asyncio
import os
import resource
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from nervix_ffi import aio
from nervix_ffi._native import wait
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode

CREATE = "CREATE SCHEMA memo (body STRING);"
ROWS = [{"item": "lamp", "cents": 4200}] * 1000


@contextmanager
def no_descriptors():
    node.control("delay", millis=300)
    wait._idle_calls.clear()
    resource.setrlimit(resource.RLIMIT_NOFILE, (128, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    held = []
    with suppress(OSError):
        while True:
            held.append(os.open(os.devnull, os.O_RDONLY))
    yield
    for descriptor in held:
        os.close(descriptor)


def work(session):
    session.execute(CREATE)
    with session.open_producer("till") as till, till.writer() as writer:
        writer.write(ROWS[0])
        till.send(ROWS)
    with session.open_consumer("ledger") as ledger, ledger.next() as delivery:
        assert delivery.rows()


async def work_async(session):
    await session.execute(CREATE)
    async with session.open_producer("till") as till, till.writer() as writer:
        await writer.write(ROWS[0])
        await till.send(ROWS)
    async with session.open_consumer("ledger") as ledger, await ledger.next() as delivery:
        assert delivery.rows()
    await session.close()


with LoopbackNode(load=SHOP_GRAPH) as node:
    if way == "asyncio":
        first, second = asyncio.new_event_loop(), asyncio.new_event_loop()
        session = first.run_until_complete(aio.connect(node.uri, domain="shop"))
        with no_descriptors():
            second.run_until_complete(work_async(session))  # This loop has not waited yet.
        first.close()
        second.close()
    else:
        with node.connect() as session, no_descriptors():
            if way == "main thread":
                work(session)
            else:
                ThreadPoolExecutor().submit(work, session).result()

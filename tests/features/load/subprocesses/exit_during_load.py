"""Exit while a load is collecting the rows of an endless source."""

import asyncio
import sys
import threading
import time

import nervix_ffi
from nervix_ffi import aio

uri, where = sys.argv[1:]
is_reading = threading.Event()


def trickle():
    while True:
        yield {"id": 1, "note": "taken"}
        is_reading.set()
        time.sleep(0.01)


async def abandon_load():
    session = await aio.connect(uri, domain="lab")
    producer = await session.open_producer("quick")
    await producer.load([{"id": 0, "note": "finished"}])
    task = asyncio.create_task(producer.load(trickle()))
    await asyncio.to_thread(is_reading.wait)
    return task


if where == "task":
    abandoned = asyncio.new_event_loop().run_until_complete(abandon_load())
else:
    quick = nervix_ffi.connect(uri, domain="lab").open_producer("quick")
    quick.load([{"id": 0, "note": "finished"}])
    threading.Thread(target=lambda: quick.load(trickle()), daemon=True).start()
    is_reading.wait()

"""Exit with a buffered row, and write two more after the package's exit hook."""

import asyncio
import atexit
import logging
import sys


async def write_async(number):
    global writer
    if writer is None:
        session = await nervix_ffi.aio.connect(server, domain="lab")
        writer = (await session.open_producer(ingestor)).writer(linger=3600, on_failure=show)
    await writer.write({"id": number})


def write(number):
    global writer
    if api == "asyncio":
        asyncio.run(write_async(number))
        return
    if writer is None:
        session = nervix_ffi.connect(server, domain="lab")
        writer = session.open_producer(ingestor).writer(linger=3600, on_failure=show)
    writer.write({"id": number})


def show(failure):
    print(failure.outcome.result, [row["id"] for row in failure.rows])
    raise KeyError


@atexit.register  # Before the import, so that it runs after the package's hook.
def write_later():
    for number in (2, 3):
        try:
            write(number)
        except nervix_ffi.ClosedError:
            print("refused", number)


import nervix_ffi.aio  # noqa: E402

logging.basicConfig()
server, api, ingestor = sys.argv[1:]
writer = None
write(1)

"""Stream sales to browsers: uvicorn web:app --timeout-graceful-shutdown 1"""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI
from fastapi.responses import StreamingResponse

from nervix_ffi import Timestamp, aio


def to_json(row: dict[str, object]) -> str:
    """Write times as text, which a browser's ``new Date`` can read."""
    times = {k: v.isoformat() for k, v in row.items() if type(v) is Timestamp}
    return json.dumps(row | times)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with aio.connect(domain="shop") as app.state.session:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/sales")
async def sales(item: str = "lamp") -> StreamingResponse:
    async def events() -> AsyncIterator[str]:  # Ends when the visitor leaves.
        subscribe = app.state.session.subscribe
        async with subscribe("sales", where="item = $1", params=[item]) as feed:
            async for row in feed.rows():
                yield f"data: {to_json(row)}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")

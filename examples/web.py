"""Sends sales to web pages, for their EventSource. `pip install fastapi uvicorn`, then, so that Ctrl-C does not wait for open pages:
`uvicorn web:app --app-dir examples --timeout-graceful-shutdown 1`"""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI
from fastapi.responses import StreamingResponse

from nervix_ffi import aio


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with aio.connect(domain="shop") as app.state.session:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/sales")
async def sales(item: str = "lamp") -> StreamingResponse:
    # Ends, with its subscription, when the visitor leaves.
    async def events() -> AsyncIterator[str]:
        async with app.state.session.subscribe(
            "sales", where="item = $1", values=[item]
        ) as subscription:
            async for row in subscription.rows():
                yield f"data: {json.dumps(row)}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")

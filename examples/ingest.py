"""Record sales over HTTP: `uvicorn ingest:app --app-dir examples`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException

from nervix_ffi import aio, errors


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with (
        aio.connect(domain="shop") as session,
        session.open_producer("till", reopen=True) as app.state.till,
    ):
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/sales", status_code=204)
async def record_sale(item: str, cents: int) -> None:
    try:
        await app.state.till.send([{"item": item, "cents": cents}], timeout=10)
    except errors.InvalidArgumentError as error:
        raise HTTPException(422, str(error)) from error
    except errors.Error as error:
        if error.submission is None or isinstance(error, errors.NotAdmitted):
            raise HTTPException(503, "not recorded; try again") from error
        raise HTTPException(502, "the sale may have been recorded") from error

"""Record sales over HTTP: `uvicorn ingest:app --app-dir examples`."""

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel

from nervix_ffi import FailedRows, aio, errors


class Sale(BaseModel):
    item: str
    cents: int


def log_failure(failure: FailedRows) -> None:
    logging.warning("%d sales: %s", len(failure.rows), failure.outcome)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with (
        aio.connect(domain="shop") as session,
        session.open_producer("till", reopen=True) as till,
        till.writer(on_failure=log_failure) as app.state.writer,
    ):
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/sales", status_code=204)
async def record_sale(sale: Sale) -> None:
    writer: aio.Writer = app.state.writer
    receipt = None
    try:
        receipt = await writer.write(sale, timeout=1)
        await receipt.result(timeout=10)
    except errors.DataError as error:
        raise HTTPException(422, str(error)) from error
    except errors.Error as error:
        if receipt is None or isinstance(error, errors.NotAdmitted):
            raise HTTPException(503, "not recorded; try again") from error
        raise HTTPException(502, "the sale may still be recorded") from error

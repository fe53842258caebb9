"""Send events from Celery tasks: celery -A tasks -b redis://localhost worker"""

import os
from functools import cache

from celery import Celery  # pyright: ignore

import nervix_ffi

app = Celery("tasks")


@cache
def get_writer(pid: int) -> nervix_ffi.Writer:
    """Return this process's writer. A worker cannot use its parent's."""
    session = nervix_ffi.connect(domain="shop")
    return session.open_producer("till", reopen=True).writer()


@app.task
def sell(item: str, cents: int) -> None:
    writer = get_writer(os.getpid())
    writer.write({"item": item, "cents": cents}, timeout=30)
    writer.flush(timeout=30)  # The worker may leave without running exit hooks.

"""Send an event for each request: gunicorn wsgi:app --workers 2 [--preload]"""

import os
from collections.abc import Callable
from typing import Any

import nervix_ffi

writers: dict[int, nervix_ffi.Writer] = {}


def get_writer() -> nervix_ffi.Writer:
    """Return this process's writer. A worker cannot use its parent's."""
    pid = os.getpid()
    if pid not in writers:
        session = nervix_ffi.connect(domain="shop")
        till = session.open_producer("till", reopen=True)
        writers.setdefault(pid, till.writer())
    return writers[pid]


def app(request: dict[str, Any], respond: Callable[..., object]) -> list[bytes]:
    item = request["PATH_INFO"].strip("/")
    try:
        get_writer().write({"item": item, "cents": 4200}, timeout=1)
    except nervix_ffi.Error:  # The row was not buffered, so a retry is safe.
        respond("503 Service Unavailable", [])
    else:
        respond("202 Accepted", [])
    return []

"""Blocking calls. They wait in slices, between which Python runs its signal handlers."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING

from nervix_ffi._adapter import calls
from nervix_ffi._native.handle import SLICES, Call, Handle
from nervix_ffi._native.library import lib
from nervix_ffi._native.marshal import check
from nervix_ffi._native.owner import Owner

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData
    from nervix_ffi._native.deadline import Deadline

SLICE_MS = 50
NO_DEADLINE_MS = 2**64 - 1


def milliseconds(seconds: float) -> int:
    """Convert a timeout for the bundled library's tokens."""
    return NO_DEADLINE_MS if seconds > 1e9 else math.ceil(seconds * 1000)


def _token(deadline: Deadline) -> CData:
    if not SLICES:
        return calls.new_token(deadline)
    out = Owner("nx_cancel", lib.nx_cancel_free)
    check(lib.nxx_cancel_in_slices(SLICE_MS, milliseconds(deadline.remaining()), out.address))
    return out.pointer


def wait(
    handle: Handle | None,
    function: Callable[..., CData],
    deadline: Deadline,
    *arguments: object,
    between: Callable[[], object] | None = None,
) -> None:
    """Call a blocking function of the library.

    Args:
        handle: The object to pass as the first argument, if any. Closing it ends the call.
        function: The C function.
        deadline: The deadline and the cancel token.
        *arguments: The other arguments, with TOKEN in place of the native token.
        between: Called after each slice while the call is pending. Another library has no slices.
    """
    call = Call(handle, function, deadline, arguments, _token(deadline))
    try:
        if not SLICES:
            calls.run(call.poll, call.stop, deadline)
            return
        while not call.poll():
            if between is not None:
                between()
    except BaseException:
        call.abandon()
        raise
    finally:
        call.end()

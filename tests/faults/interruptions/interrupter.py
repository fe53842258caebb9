"""Deliver Ctrl-C at a chosen point of a call.

A trace function makes the signal pending and removes itself. CPython then raises KeyboardInterrupt
wherever it next looks for signals, so no point is invented that a real signal could not reach.
"""

from __future__ import annotations

import _thread
import dis
import os
import sys
from collections.abc import Callable
from itertools import starmap
from types import FrameType
from typing import Any

import nervix_ffi

PACKAGE = os.path.dirname(nervix_ffi.__file__)

#: CPython looks for signals after these instructions, and when a frame starts or resumes.
CHECKING = {
    code
    for name, code in dis.opmap.items()
    if name.startswith("CALL") or "JUMP_BACKWARD" in name or name == "JUMP_ABSOLUTE"
}


def _is_ours(frame: FrameType | None) -> bool:
    return frame is not None and frame.f_code.co_filename.startswith(PACKAGE)


def _take_pending_signal() -> None:
    pass


class Interrupter:
    """Runs one call, and interrupts it at the point with this number, if it has that many."""

    def __init__(self, point: int | None) -> None:
        self._point = point
        #: How many points the call has passed.
        self.points = 0
        #: Where the signal became pending, or None if it never did.
        self.place: str | None = None
        #: Whether a function was returning at that time.
        self.was_returning = False
        #: The call's result, unless it raised.
        self.results: list[Any] = []
        self.raised = False

    def run(self, call: Callable[[Any], Any], argument: object) -> None:
        frame = sys._getframe()
        frame.f_trace_opcodes = True  # Python 3.12 needs this before it traces any instruction.
        try:
            sys.settrace(self._trace)
            try:
                self.results = [call(argument)]
            finally:
                sys.settrace(None)
            _take_pending_signal()
        except KeyboardInterrupt:
            if self.place is None:
                raise
            self.raised = True

    def _trace(self, frame: FrameType, event: str, _: object) -> Any:
        is_ours = _is_ours(frame)
        if event == "call":
            if not is_ours and not _is_ours(frame.f_back):
                return None
            frame.f_trace_opcodes = is_ours
        elif event == "opcode":
            if frame.f_code.co_code[frame.f_lasti] not in CHECKING:
                return self._trace
        elif event != "return":
            return self._trace
        self.points += 1
        if self.points - 1 != self._point:
            return self._trace
        code = frame.f_code
        self.place = f"{event} in {code.co_name}, {code.co_filename}:{frame.f_lineno}"
        self.was_returning = event == "return"
        sys.settrace(None)
        # Unlike a call instruction, unpacking does not look for the signal right away.
        [_] = starmap(_thread.interrupt_main, [()])
        return None

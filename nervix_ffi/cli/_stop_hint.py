"""The hint for a STOP that waits. The server does not report what it waits for."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager

from nervix_ffi._native.lexer import tokenize
from nervix_ffi._results.outcome import Outcome
from nervix_ffi.cli._common import report_if_slow
from nervix_ffi.errors import Error, UncertainError

#: How long a STOP may take without a message.
QUIET_STOP_S = 3.0

_HINT = (
    "STOP is waiting for the domain's emitters to be read. "
    "To force it, run STOP ENFORCE AFTER 1s; in another terminal."
)

Report = Callable[[Outcome], object]


class StopHint:
    """Prints the hint when a plain STOP, or a statement behind an interrupted one, is slow."""

    def __init__(self) -> None:
        self._is_stopping = False

    @contextmanager
    def watch(self, statements: Iterable[str], report: Report) -> Iterator[Report]:
        """Watch statements that run in order. The block passes each outcome to the result."""
        remaining = iter(statements)
        with ExitStack() as timer:

            def start_next() -> None:
                tokens = tokenize(next(remaining, ""), comments=False)
                words = [token.text.upper() for token in tokens if token.text != ";"]
                self._is_stopping |= words == ["STOP"]
                if self._is_stopping:
                    timer.enter_context(report_if_slow(QUIET_STOP_S, _HINT))

            def on_outcome(outcome: Outcome) -> None:
                timer.close()
                self._is_stopping = False
                report(outcome)
                start_next()

            start_next()
            try:
                yield on_outcome
            except Error as error:
                self._is_stopping &= isinstance(error, UncertainError)
                raise

"""Make calls with random deadlines and cancellations, and recover uncertain commands."""

from __future__ import annotations

import random
import threading
import time
from typing import TypedDict

import nervix_ffi
from nervix_ffi import CancelToken, Error, Execution, Outcome
from nervix_ffi.enums import Disposition
from tests.stress.soak.ledger import Ledger

TIMEOUT_S = 20.0
#: Retrying for longer than this fails the run.
RETRY_LIMIT_S = 150.0

#: The command may have been executed.
UNCERTAIN = (nervix_ffi.UncertainError, nervix_ffi.DeadlineError, nervix_ffi.CancelledError)
#: The command was not admitted and can be retried.
REFUSED = (nervix_ffi.RejectedError, nervix_ffi.ConnectError, nervix_ffi.TransportError)
#: Errors after which a request other than a command can be retried.
RETRYABLE = (*UNCERTAIN, *REFUSED, nervix_ffi.errors.ProtocolError)


class Limits(TypedDict, total=False):
    """Keyword arguments that bound a call."""

    timeout: float
    cancel: CancelToken


class Canceller:
    """A thread that triggers cancel tokens on schedule."""

    def __init__(self) -> None:
        self._due: list[tuple[float, CancelToken]] = []
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="canceller", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()

    def after(self, seconds: float) -> CancelToken:
        """A token that is triggered from another thread after a while."""
        cancel = CancelToken()
        with self._lock:
            self._due.append((time.monotonic() + seconds, cancel))
        return cancel

    def _run(self) -> None:
        while not self._stopped.wait(0.01):
            now = time.monotonic()
            with self._lock:
                due = [cancel for at, cancel in self._due if at <= now]
                self._due = [(at, cancel) for at, cancel in self._due if at > now]
            for cancel in due:
                cancel.trigger()


class Calls:
    """The calls of one thread."""

    def __init__(self, ledger: Ledger, rng: random.Random, canceller: Canceller) -> None:
        self._ledger = ledger
        self._rng = rng
        self._canceller = canceller

    def limits(self) -> Limits:
        """Return a generous timeout, or occasionally a short one or a cancel token."""
        roll = self._rng.random()
        if roll < 0.8:
            return {"timeout": TIMEOUT_S}
        seconds = self._rng.choice([0.0, 0.003, 0.03, 0.3])
        if roll < 0.9:
            return {"timeout": seconds}
        return {"timeout": TIMEOUT_S, "cancel": self._canceller.after(seconds)}

    def outcome(self, execution: Execution) -> Outcome:
        """Run a command until its outcome is known."""
        since = time.monotonic()
        while True:
            try:
                outcome = execution.run(check=False, **self.limits())
            except Error as error:
                self._record_error(execution, error)
            else:
                if outcome.disposition != Disposition.OUTCOME_UNKNOWN:
                    if outcome.reference not in (None, execution.reference):
                        self._ledger.fail(f"{execution!r} has the outcome of {outcome.reference}")
                    self._ledger.mark_resolved(execution.reference)
                    return outcome
                self._ledger.mark_uncertain(execution.reference, "OUTCOME_UNKNOWN")
            if time.monotonic() - since > RETRY_LIMIT_S:
                raise AssertionError(f"{execution!r} has no outcome after {RETRY_LIMIT_S} s")

    def recover(self, error: Error) -> Outcome | None:
        """Recover an uncertain command's outcome. Return None if it was not admitted."""
        execution = error.execution
        if isinstance(error, REFUSED) or (
            isinstance(error, UNCERTAIN) and execution is None and error.reference is None
        ):
            self._ledger.count(f"refused: {type(error).__name__}")
            return None
        if not isinstance(error, UNCERTAIN):
            raise error
        if execution is None:
            raise AssertionError(
                f"the error names {error.reference} and has no execution to run again: {error}"
            )
        self._record_error(execution, error)
        return self.outcome(execution)

    def completed(self, error: Error) -> Outcome | None:
        """Like ``recover``, but raise if the command failed."""
        outcome = self.recover(error)
        if outcome is None or error.execution is None or outcome.completed:
            return outcome
        return error.execution.run(timeout=TIMEOUT_S)

    def _record_error(self, execution: Execution, error: Error) -> None:
        if isinstance(error, REFUSED):
            self._ledger.count(f"refused: {type(error).__name__}")
            time.sleep(0.05)
            return
        if not isinstance(error, UNCERTAIN):
            raise error
        if error.reference != execution.reference or error.execution is not execution:
            self._ledger.fail(f"the error of {execution!r} is about {error.reference}: {error}")
        # A timeout or a token is uncertain even if the command was not sent.
        is_stopped = isinstance(error, (nervix_ffi.DeadlineError, nervix_ffi.CancelledError))
        if (
            isinstance(error, nervix_ffi.UncertainError)
            and not is_stopped
            and not (execution.reference in str(error) and "may have" in str(error))
        ):
            self._ledger.fail(f"an uncertain command's error does not say so: {error}")
        self._ledger.mark_uncertain(execution.reference, type(error).__name__)
        time.sleep(0.005)

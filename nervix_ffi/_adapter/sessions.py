"""Sessions and executions, whose state is inferred from the statements that they run."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from nervix_ffi._adapter.calls import Sleeper, keep_unread, new_token, unread
from nervix_ffi._adapter.clock_events import ClockEvents
from nervix_ffi._adapter.routing import replacement
from nervix_ffi._native.deadline import Deadline
from nervix_ffi._native.library import (
    compiled,
    ffi,
    library,
    official,
)
from nervix_ffi._native.marshal import NULL, call_with_outputs, check, unsupported_error
from nervix_ffi._native.owner import Owner, address_of, adopt
from nervix_ffi._native.waker import Waiters
from nervix_ffi._plexus.statements import split
from nervix_ffi.enums import Disposition
from nervix_ffi.errors import (
    ClosedError,
    Error,
    UncertainError,
    UnsupportedError,
)

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

#: How long an abandoned clock waits for its DETACH, which cannot run in the background.
DETACH_TIMEOUT_S = 1.0


@dataclass
class SessionState:
    """The state of a session that the official interface does not report."""

    #: Owns the native session, together with the thread of ``clocks``.
    pointer: CData
    #: The selected domain: empty if there is none, None if it is unknown.
    domain: bytes | None
    #: Incremented before and after each USE, so it is odd while one runs.
    use_count: int = 0
    use_lock: threading.Lock = field(default_factory=threading.Lock)
    use_waiters: Waiters = field(default_factory=Waiters)
    may_hold_transaction: bool = False
    #: Whether a failed script could not revert its transaction.
    must_revert: bool = False
    pid: int = field(default_factory=os.getpid)
    clocks: ClockEvents = field(init=False)

    def __post_init__(self) -> None:
        self.clocks = ClockEvents(self.pointer)


@dataclass
class _Execution:
    session: int
    #: The domain that was selected when it was prepared.
    domain: bytes | None
    #: ``Statement.kind`` and ``Statement.selects``, if it has exactly one statement.
    kind: str = ""
    selects: str | None = None
    begins_transaction: bool = False
    #: Whether its last run ended without an outcome.
    interrupted: bool = False

    @property
    def detaches(self) -> bytes | None:
        """The domain whose clock it detaches."""
        return self.domain if self.kind.startswith("DETACH") else None


_sessions: dict[int, SessionState] = {}
_executions: dict[int, _Execution] = {}
#: The domain of each nxx_prepare_options. No other option can be set.
_option_domains: dict[int, bytes] = {}


def adopt_session(session: CData, domain: bytes) -> None:
    """Take ownership of a new native session."""
    _sessions[address_of(session)] = SessionState(adopt(session, official.nx_session_free), domain)


def session_state(session: CData) -> SessionState:
    """Return the state of a session that this process opened."""
    state = _sessions[address_of(session)]
    if state.pid != os.getpid():
        raise ClosedError("the session was opened before the fork; open a new one in this process")
    return state


@replacement
def nx_session_free(session: CData) -> None:
    unread.pop(address_of(session), None)
    _sessions.pop(address_of(session)).clocks.stop()


@replacement
def nxx_session_unread(session: CData, event: CData, clock_event: CData) -> None:
    if event != NULL:
        keep_unread(session, event)
    if clock_event != NULL:
        session_state(session).clocks.unread(clock_event)


@replacement
def nxx_session_domain(session: CData, buffer: CData, capacity: int) -> int:
    domain = session_state(session).domain
    if domain is None:
        raise UnsupportedError(
            "this library does not report the selected domain after an interrupted USE; "
            "call use() again"
        )
    if len(domain) <= capacity:
        memoryview(ffi.buffer(buffer))[: len(domain)] = domain
    return len(domain)


@replacement
def nx_session_prepare(
    session: CData, query: bytes, length: int, token: CData, out: CData
) -> CData:
    execution = _Execution(address_of(session), session_state(session).domain)
    statements = split(query.decode("utf-8"))
    if len(statements) == 1:  # A client-side statement is refused beside others (L-2).
        execution.kind = statements[0].kind
        execution.selects = statements[0].selects
    execution.begins_transaction = any(statement.kind == "BEGIN" for statement in statements)
    check(official.nx_session_prepare(session, query, length, token, out))
    _executions[address_of(out[0])] = execution
    return NULL


@replacement
def nxx_prepare_options_domain(options: CData, domain: bytes, _length: int) -> CData:
    _option_domains[address_of(options)] = domain
    return NULL


@replacement
def nxx_prepare_options_free(options: CData) -> None:
    _option_domains.pop(address_of(options), None)
    compiled.nxx_prepare_options_free(options)


@replacement
def nxx_session_prepare(
    session: CData, query: bytes, length: int, options: CData, token: CData, out: CData
) -> CData:
    if options == NULL:
        return nx_session_prepare(session, query, length, token, out)
    return prepare_in(session, _option_domains[address_of(options)], query, token, out)


def prepare_in(session: CData, domain: bytes, query: bytes, token: CData, out: CData) -> CData:
    """Prepare a command for the selected domain, provided that no USE runs meanwhile."""
    state = session_state(session)
    use_count = state.use_count
    if use_count % 2 == 0 and domain == state.domain:
        nx_session_prepare(session, query, len(query), token, out)
        if state.use_count == use_count:
            return NULL
    raise UnsupportedError(
        f"{library().path} runs commands, attaches clocks and looks up fields only in the selected "
        "domain; call use() first, or open the producer or consumer with fields="
    )


@replacement
def nx_execution_free(execution: CData) -> None:
    _executions.pop(address_of(execution), None)
    official.nx_execution_free(execution)


@replacement
def nxx_execution_abandon_transaction(pointer: CData) -> None:
    execution = _executions[address_of(pointer)]
    state = _sessions.get(execution.session)
    if state is not None and execution.begins_transaction:
        state.must_revert = state.may_hold_transaction


@replacement
def nxx_execution_close_source(pointer: CData) -> None:
    execution = _executions[address_of(pointer)]
    state = _sessions.get(execution.session)
    if state is not None and execution.detaches:
        token = new_token(Deadline(DETACH_TIMEOUT_S, None))
        outcome = Owner("nx_outcome", official.nx_outcome_free)
        with suppress(Error):
            nx_session_execute(state.pointer, pointer, token, outcome.address)


@contextmanager
def _selecting(state: SessionState, token: CData) -> Iterator[None]:
    """Serialize USE statements, so that they are recorded in the order that they take effect."""
    with Sleeper(token, state.use_waiters) as sleeper:
        while not state.use_lock.acquire(blocking=False):
            sleeper.sleep()
    state.use_count += 1
    try:
        yield
    except BaseException:
        state.domain = None
        raise
    finally:
        state.use_count += 1
        state.use_lock.release()
        state.use_waiters.wake()


def _check_supported(state: SessionState, execution: _Execution) -> None:
    if state.must_revert and execution.kind != "REVERT":
        raise UnsupportedError(
            "a failed script may have left its transaction open, and this library cannot revert "
            "it in the background; execute REVERT; first"
        )
    if execution.begins_transaction and execution.domain != state.domain:
        # Later commands would go to the transaction's domain instead of the selected one.
        raise unsupported_error("a BEGIN that was prepared before use() selected another domain")


@replacement
def nx_session_execute(session: CData, pointer: CData, token: CData, out: CData) -> CData:
    state = session_state(session)
    execution = _executions[address_of(pointer)]

    def execute() -> bool:
        check(official.nx_session_execute(session, pointer, token, out))
        return bool(official.nx_outcome_disposition(out[0]) == Disposition.COMPLETED)

    _check_supported(state, execution)
    state.clocks.finish_detaching()
    if execution.selects is not None:
        with _selecting(state, token):
            if execute():
                state.domain = execution.selects.encode("utf-8")
        return NULL
    if execution.detaches:
        state.clocks.detaching.add(execution.detaches)
        state.clocks.waiters.wake()
        execute()
        state.clocks.finish_detaching()
        state.clocks.detaching.discard(execution.detaches)
        return NULL
    if execution.begins_transaction:
        state.may_hold_transaction = True
    is_recovery = execution.interrupted
    execution.interrupted = True
    completed = execute()
    execution.interrupted = False
    if execution.kind == "REVERT" or (execution.kind == "COMMIT" and completed):
        state.may_hold_transaction = state.must_revert = False
    elif execution.kind == "CREATE SUBSCRIPTION" and is_recovery and not completed:
        # The official library sends it again, and the server refuses a name that is in use.
        (message,) = call_with_outputs(official.nx_outcome_message, out[0], out="text")
        raise UncertainError(
            f"the interrupted attempt may have opened the subscription ({message}); "
            "delete the subscription, then run this execution again"
        )
    return NULL

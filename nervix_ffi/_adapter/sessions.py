"""Sessions, whose state is inferred from the statements that they run."""

from __future__ import annotations

import _thread
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from weakref import WeakKeyDictionary

from nervix_ffi._adapter.calls import (
    ATTEMPT_S,
    Sleeper,
    keep_unread,
    new_token,
    read_item,
    trigger_on_release,
    unread,
    wait,
)
from nervix_ffi._adapter.clock_events import ClockEvents
from nervix_ffi._adapter.executions import Command, Execution, Transaction
from nervix_ffi._adapter.routing import REPLACEMENTS, check_process, is_inherited, replacement
from nervix_ffi._native.deadline import NO_DEADLINE, Deadline
from nervix_ffi._native.handle import TOKEN
from nervix_ffi._native.library import CData, compiled, ffi, library, official
from nervix_ffi._native.marshal import NULL, call_with_outputs, check, unsupported_error
from nervix_ffi._native.owner import Owner, adopt
from nervix_ffi._native.waker import Waiters
from nervix_ffi.enums import EventKind, TransactionBinding
from nervix_ffi.errors import Error, UncertainError, UnsupportedError

#: How long an attempt to clean up may take, unless it is part of a call that has a timeout.
CLEAN_UP_TIMEOUT_S = 2.0


@dataclass(eq=False)
class Feed:
    """The thread that reads a session's events for its one Subscription."""

    name: str
    #: A weak reference to the subscription's cursor.
    reader: Callable[[], object]
    token: CData = field(default_factory=lambda: new_token(NO_DEADLINE))
    waiters: Waiters = field(default_factory=Waiters)
    is_closed: bool = False
    has_stopped: bool = False

    @property
    def is_open(self) -> bool:
        """Whether its thread should continue."""
        return not (self.is_closed or self.has_stopped) and self.reader() is not None

    def close(self) -> None:
        """End the thread, which then deletes the subscription."""
        self.is_closed = True
        official.nx_cancel_trigger(self.token)


class SessionState:
    """The state of a session that the official interface does not report."""

    def __init__(self, pointer: CData, domain: bytes) -> None:
        #: Owns the native session. The adapter's threads share it until they have ended.
        self.pointer = pointer
        #: The selected domain: empty if there is none, None if it is unknown.
        self.domain: bytes | None = domain
        #: Incremented before and after each USE, so it is odd while one runs.
        self.use_count = 0
        self.transaction = Transaction()
        self.clocks = ClockEvents(pointer, partial(trigger_at_close, pointer, "clocks"))
        #: The CREATE of each subscription that may be open, by name.
        self.subscriptions: dict[str, Command] = {}
        self.feed: Feed | None = None
        #: The tokens of the running calls of ``next_event``.
        self.event_readers: set[CData] = set()
        #: The DELETE or DETACH of each subscription or clock that was abandoned.
        self.unwanted: deque[Execution] = deque()
        self._lock = threading.Lock()
        self._lock_waiters = Waiters()

    @contextmanager
    def exclusively(self, token: CData) -> Iterator[None]:
        """Serialize changes of the state. Only a waiting call, on its worker, may do so."""
        with Sleeper(token, self._lock_waiters) as sleeper:
            while not self._lock.acquire(blocking=False):
                sleeper.sleep()
        try:
            yield
        finally:
            self._lock.release()
            self._lock_waiters.wake()

    def prepare(self, query: str, domain: bytes | None) -> Execution:
        """Prepare a command. A domain must be the selected one, and no USE may run meanwhile."""
        use_count = self.use_count
        execution = Execution(self.pointer, query, self.domain)
        is_stable = use_count % 2 == 0 and use_count == self.use_count
        if domain is None or (is_stable and domain == execution.command.domain):
            return execution
        raise UnsupportedError(
            f"{library().path} runs commands, attaches clocks and looks up fields only in the "
            "selected domain; call use() first, or open the producer or consumer with fields="
        )

    def execute(self, execution: Execution, token: CData, out: CData | None = None) -> bool:
        """Run a command, record what it changes, and return whether it completed."""
        self.clocks.finish_detaching()
        run = partial(self.transaction.run, execution, token, out)
        if execution.selects is not None:
            with self.exclusively(token):  # USEs are recorded in the order that they take effect.
                return self._select(execution.selects.encode(), run)
        if execution.kind.startswith("DETACH") and execution.command.domain:
            return self.clocks.detach(execution.command.domain, run)
        if execution.kind == "CREATE SUBSCRIPTION":
            return self._subscribe(execution, run)
        completed = run()
        if execution.kind == "DELETE SUBSCRIPTION" and (completed or not self.transaction.begin):
            self._forget_subscription(execution.name)
        return completed

    def _select(self, domain: bytes, run: Callable[[], bool]) -> bool:
        self.use_count += 1
        try:
            if completed := run():
                self.domain = domain
            return completed
        except BaseException:
            self.domain = None
            raise
        finally:
            self.use_count += 1

    def _subscribe(self, execution: Execution, run: Callable[[], bool]) -> bool:
        was_uncertain = execution.is_uncertain
        was_held = execution.name in self.subscriptions
        self.subscriptions.setdefault(execution.name, execution.command)
        completed = False
        try:
            completed = run()
        finally:
            if completed:
                self.subscriptions[execution.name] = execution.command
            elif not (was_held or execution.is_uncertain):
                self.subscriptions.pop(execution.name, None)
        if was_uncertain and not completed:
            # The official library sends it again, and the server refuses a name that is in use.
            raise UncertainError(
                "the subscription was refused, perhaps because the interrupted attempt opened it; "
                "delete the subscription, then run this execution again"
            )
        return completed

    def _forget_subscription(self, name: str) -> None:
        self.subscriptions.pop(name, None)
        if self.feed is not None and self.feed.name == name:
            self.feed.close()
        with suppress(Error):  # Discard its unread events, or its successor would get them.
            while not self.subscriptions:
                event = Owner("nx_event", official.nx_event_release)
                token = new_token(Deadline(ATTEMPT_S, None))
                unread.pop(self.pointer, None)
                check(official.nx_session_next_event(self.pointer, token, event.address))

    def abandon_subscription(self, name: str) -> None:
        """Have ``clean_up`` delete a subscription."""
        if name in self.subscriptions:
            self.unwanted.append(Execution(self.pointer, f"DELETE SUBSCRIPTION {name};"))
            self.subscriptions.pop(name, None)

    def wait_for_feed(self, token: CData, feature: str) -> None:
        """Wait until the last Subscription has let go of the events. Raise if it is open."""
        if (feed := self.feed) is None:
            return
        if feed.is_open:
            raise sharing_error(feature)
        with Sleeper(token, feed.waiters) as sleeper:
            while not feed.has_stopped:
                sleeper.sleep()

    def read_event(self, token: CData, out: CData) -> str:
        """Wait for the next event of any subscription, and return the subscription's name."""
        read = official.nx_session_next_event
        read_item(read, official.nx_event_retain, self.pointer, token, out)
        name, _ = call_with_outputs(official.nx_event_subscription, out[0], out="text uint64_t")
        return str(name)

    def clean_up(self, token: CData) -> CData:
        """End the transaction, subscriptions and clocks that were abandoned."""
        if self.transaction.abandoned or self.unwanted:
            with self.exclusively(token):
                self.transaction.end_abandoned(token)
                while self.unwanted and not self.transaction.is_open(token):  # L-3
                    if self.execute(self.unwanted[0], token) or not self.transaction.begin:
                        self.unwanted.popleft()
        return NULL

    def clean_up_later(self) -> None:
        """Try to clean up in the background. The next command does whatever is left."""

        def clean_up() -> None:
            with suppress(Error):
                self.clean_up(new_token(Deadline(CLEAN_UP_TIMEOUT_S, None)))

        # Unlike threading, this takes no lock that a finalizer's caller could hold.
        with suppress(RuntimeError):  # The interpreter is exiting.
            _thread.start_new_thread(clean_up, ())


def sharing_error(feature: str) -> UnsupportedError:
    """Return the error for a second reader of a session's single stream of events."""
    return UnsupportedError(
        f"with {library().path}, a Subscription needs all events of its session, which rules out "
        f"{feature}; open another session"
    )


# These own the native objects. Their destructors are C functions, which Ctrl-C cannot interrupt.
#: The state of each open session, and what ends its threads.
_sessions: dict[CData, tuple[SessionState, dict[str, CData]]] = {}
_executions: dict[CData, Execution] = {}
REPLACEMENTS["nx_session_free"] = _sessions.pop
REPLACEMENTS["nx_execution_free"] = _executions.pop

#: The domain and the transaction of each nxx_prepare_options. No other option can be set.
_options: WeakKeyDictionary[CData, dict[str, bytes]] = WeakKeyDictionary()


def adopt_session(session: CData, domain: bytes) -> None:
    """Take ownership of a new native session."""
    state = SessionState(adopt(session, official.nx_session_free), domain)
    _sessions[session] = state, {}


def session_state(session: CData) -> SessionState:
    """Return the state of a session that this process opened."""
    check_process(session)
    return _sessions[session][0]


def is_open(session: CData) -> bool:
    """Return whether this process has opened a session, and not yet freed it."""
    return session in _sessions and not is_inherited(session)


def trigger_at_close(session: CData, thread: str, token: CData) -> None:
    """End one of a session's threads when the session is freed."""
    _sessions[session][1][thread] = trigger_on_release(token)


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


def _set_option(name: str, options: CData, value: bytes, _length: int) -> None:
    _options.setdefault(options, {})[name] = value


REPLACEMENTS["nxx_prepare_options_domain"] = partial(_set_option, "domain")
REPLACEMENTS["nxx_prepare_options_transaction"] = partial(_set_option, "transaction")
REPLACEMENTS["nxx_prepare_options_free"] = compiled.nxx_prepare_options_free


@replacement
def nxx_session_prepare(
    session: CData, query: bytes, _length: int, options: CData, _token: CData, out: CData
) -> None:
    state = session_state(session)
    if state.transaction.abandoned:  # The library would give the command a position in it.
        wait(None, state.clean_up, Deadline(CLEAN_UP_TIMEOUT_S, None), TOKEN)
    chosen = _options.get(options, {})
    execution = state.prepare(query.decode(), chosen.get("domain"))
    execution.transaction = chosen.get("transaction")
    key = ffi.cast("nx_execution *", execution.pointer)
    _executions[key] = execution
    out[0] = key


@replacement
def nx_session_execute(session: CData, pointer: CData, token: CData, out: CData) -> None:
    state = session_state(session)
    execution = _executions[pointer]
    if "BEGIN" in execution.boundaries and execution.command.domain != state.domain:
        # Later commands would go to the transaction's domain instead of the selected one.
        raise unsupported_error("a BEGIN that was prepared before use() selected another domain")
    if execution.kind == "CREATE SUBSCRIPTION":
        state.wait_for_feed(token, "a second subscription")
    state.clean_up(token)
    state.execute(execution, token, out)
    if state.unwanted and not state.transaction.begin:
        state.clean_up_later()


@replacement
def nx_execution_reference(pointer: CData, text: CData, length: CData) -> None:
    reference = _executions[pointer].command.reference
    text[0] = ffi.from_buffer("uint8_t[]", reference)
    length[0] = len(reference)


@replacement
def nxx_execution_binding(pointer: CData) -> int:
    has_ended = _executions[pointer].has_ended
    return TransactionBinding.FINISHED if has_ended else TransactionBinding.ACTIVE


@replacement
def nxx_execution_abandon_transaction(pointer: CData) -> None:
    begin = _executions[pointer]
    if is_open(begin.session):
        state = session_state(begin.session)
        if state.transaction.begin is begin or begin.is_uncertain:
            state.transaction.abandoned = begin
            state.clean_up_later()
    begin.has_ended = True


@replacement
def nxx_execution_close_source(pointer: CData) -> None:
    execution = _executions[pointer]
    if not is_open(execution.session):
        return
    state = session_state(execution.session)
    if execution.kind.startswith("DETACH"):
        state.unwanted.append(execution)
    elif state.subscriptions.get(execution.name) is execution.command:
        if state.feed is not None and state.feed.name == execution.name:
            state.feed.close()
        state.abandon_subscription(execution.name)
    state.clean_up_later()


@replacement
def nx_session_next_event(session: CData, token: CData, out: CData) -> None:
    state = session_state(session)
    try:
        state.event_readers.add(token)
        state.wait_for_feed(token, "next_event()")
        state.clean_up(token)
        name = state.read_event(token, out)
    finally:
        state.event_readers.discard(token)
    if official.nx_event_kind_of(out[0]) == EventKind.ENDED:
        state.subscriptions.pop(name, None)


@replacement
def nxx_session_unread(session: CData, event: CData, clock_event: CData) -> None:
    state = session_state(session)
    if event != NULL:
        keep_unread(session, event)
    if clock_event != NULL:
        wait(None, state.clocks.unread, NO_DEADLINE, clock_event)  # It takes a lock.

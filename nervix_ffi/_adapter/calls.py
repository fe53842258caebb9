"""Tokens, Ctrl-C and outages, for a library whose calls block until their token ends them."""

from __future__ import annotations

import _thread
import math
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from queue import SimpleQueue
from types import BuiltinFunctionType
from weakref import WeakKeyDictionary

from nervix_ffi._adapter.routing import REPLACEMENTS, replacement, unguarded
from nervix_ffi._native.atomic import take_first
from nervix_ffi._native.call import Call
from nervix_ffi._native.deadline import NO_DEADLINE, Deadline
from nervix_ffi._native.handle import Handle
from nervix_ffi._native.library import CData, official
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import NULL, check, unsupported_error
from nervix_ffi._native.owner import Owner, adopt
from nervix_ffi._native.waker import Waiters, Waker
from nervix_ffi._util.platform import register_at_fork
from nervix_ffi.errors import CancelledError, ConnectError, DeadlineError, TransportError

#: A function of the library.
_Function = Callable[..., "CData"]

#: The official library refuses a longer deadline.
MAX_DEADLINE_S = 86_400

#: The time for one attempt. The library checks the deadline before returning a ready result.
ATTEMPT_S = 0.01

#: A read that loses its server sooner than this was refused, rather than out of retries.
MIN_OUTAGE_S = 1.0

#: The time for the library to send a close whose token has already ended.
START_CLOSING_S = 0.05


@dataclass(eq=False)
class _Token:
    """The state of a cancel token, which the C interface does not expose."""

    deadline: Deadline
    triggered: bool = False
    #: Set while its call sleeps in this package rather than in the library.
    waker: Waker | None = None


#: The keys own the native tokens, so the destructor is a C function, which Ctrl-C cannot interrupt.
_tokens: dict[CData, _Token] = {}


def check_token(token: CData) -> None:
    """Raise if the call must end."""
    state = _tokens[token]
    if state.triggered:
        raise CancelledError("the call was cancelled")
    if state.deadline.remaining() == 0:
        raise DeadlineError("the call timed out")


class Sleeper:
    """Lets a replacement sleep. No wake-up of ``waiters`` is lost inside its ``with`` block."""

    def __init__(self, token: CData, waiters: Waiters) -> None:
        self._token = token
        self._state = _tokens[token]
        self._waiters = waiters
        self._waker = Waker()

    def __enter__(self) -> Sleeper:
        self._state.waker = self._waker
        self._waiters.add(self._waker)
        return self

    def __exit__(self, *_: object) -> None:
        self._waiters.discard(self._waker)

    def sleep(self, seconds: float = math.inf) -> None:
        """Raise if the call must end. Otherwise wait for a wake-up, for at most ``seconds``."""
        check_token(self._token)
        self._waker.sleep(min(seconds, self._state.deadline.remaining()))


def new_token(deadline: Deadline) -> CData:
    """Create the token for one call. The caller enforces a deadline that the library refuses."""
    out = Owner("nx_cancel", official.nx_cancel_free)
    seconds = deadline.remaining()
    # Without its CancelToken, which would keep an interrupted call and its handle alive.
    state = _Token(Deadline(seconds, None))  # First, so that it expires before the native one.
    if seconds > MAX_DEADLINE_S:
        out.address[0] = official.nx_cancel_new()
    else:
        check(official.nx_cancel_with_deadline(math.ceil(seconds * 1000), out.address))
    _tokens[out.pointer] = state
    return adopt(out.pointer, _tokens.pop)


def trigger_on_release(token: CData) -> CData:
    """Return an object whose release triggers a token, which not even Ctrl-C can prevent."""
    trigger = partial(unguarded["nx_cancel_trigger"])
    vars(trigger)["token"] = token  # Keeps it alive until then.
    return adopt(token, trigger)


def start_reader(name: str, function: Callable[..., None], *arguments: object) -> None:
    """Start a thread that stays in the library. A greenlet would block all the others."""
    if not isinstance(_thread.start_new_thread, BuiltinFunctionType):
        raise unsupported_error("a Subscription or a Clock under gevent or eventlet")
    threading.Thread(target=function, args=arguments, name=name, daemon=True).start()


@replacement
def nx_cancel_trigger(token: CData) -> None:
    state = _tokens[token]
    state.triggered = True
    if state.waker is not None:
        state.waker.wake()
    official.nx_cancel_trigger(token)


class _BlockingCall(Call):
    """A call that blocks until it ends. Waking it triggers its token, if it was cancelled."""

    __slots__ = ("_claim", "_errors", "_is_done")

    def __init__(self) -> None:
        super().__init__(Waker())
        #: Taken by the worker to start the call, or by the caller to prevent that.
        self._claim = threading.Lock()
        #: At most one. Popping it avoids a reference cycle through its traceback.
        self._errors: list[BaseException] = []
        self._is_done = False

    def _new_token(self) -> CData:
        return NULL  # It depends on the deadline.

    def wake(self) -> None:
        token = self.token
        if token != NULL and self._is_cancelled() and self.waker.pid == os.getpid():
            nx_cancel_trigger(token)

    def run(self) -> None:
        """Make the call, on a worker if this thread must watch for signals or the deadline."""
        self._join()
        self.wake()
        # The margin covers the time since new_token() checked the same deadline.
        is_long = MAX_DEADLINE_S / 2 < self._deadline.remaining() < math.inf
        handles_signals = threading.get_ident() == threading.main_thread().ident
        needs_worker = (handles_signals or is_long) and not sys.is_finalizing()
        worker = _take_worker() if needs_worker else None
        if worker is None:
            self._invoke()
            return
        watched = self._deadline if is_long else NO_DEADLINE
        has_expired = False
        try:
            worker.put(self)
            while not self._is_done:
                if not has_expired and watched.remaining() == 0:
                    has_expired = True
                    nx_cancel_trigger(self.token)
                self.waker.sleep(math.inf if has_expired else watched.remaining())
        except BaseException:
            # Let the call return first, so that the caller can keep a result that just arrived.
            if self.waker.pid == os.getpid() and not self._claim.acquire(blocking=False):
                nx_cancel_trigger(self.token)
                while not self._is_done and self.waker.pid == os.getpid():
                    self.waker.sleep(math.inf)
            self._errors.clear()
            raise
        if self._errors and has_expired and isinstance(self._errors[0], CancelledError):
            raise DeadlineError("the call timed out") from self._errors.pop()
        if self._errors:
            raise self._errors.pop()

    def run_on_worker(self, worker: SimpleQueue[_BlockingCall]) -> None:
        try:
            if self._claim.acquire(blocking=False):
                self._invoke()
        except BaseException as error:
            self._errors.append(error)
        _idle_workers.append(worker)
        self._is_done = True
        self.waker.wake()


#: The queues of idle workers. ThreadPoolExecutor would refuse calls from atexit handlers.
_idle_workers: list[SimpleQueue[_BlockingCall]] = []
register_at_fork(after_in_child=_idle_workers.clear)


def _work(calls: SimpleQueue[_BlockingCall]) -> None:
    while True:
        calls.get().run_on_worker(calls)


def _take_worker() -> SimpleQueue[_BlockingCall] | None:
    """Return a worker's queue, or None if no thread can start."""
    with suppress(IndexError):
        return _idle_workers.pop()
    calls: SimpleQueue[_BlockingCall] = SimpleQueue()
    with suppress(RuntimeError):  # Python 3.12 starts no thread in an atexit handler.
        threading.Thread(target=_work, args=[calls], name="nervix-call", daemon=True).start()
        return calls
    return None


def wait(
    handle: Handle | None,
    function: _Function,
    deadline: Deadline,
    *arguments: object,
    between: Callable[[], object] | None = None,
) -> None:
    """Make a call, in place of ``nervix_ffi._native.wait.wait``."""
    call = _BlockingCall()
    try:
        deadline.start(ATTEMPT_S)
        call.token = new_token(deadline)
        call.start(handle, function, deadline, arguments)
        call.run()
    finally:
        call.end()


def read_through_outages(read: _Function, source: CData, token: CData, out: CData) -> None:
    """Keep waiting when the official library gives up after its retry timeout."""
    while True:
        started = time.monotonic()
        try:
            return check(read(source, token, out))
        except (ConnectError, TransportError, DeadlineError) as error:
            if token in _tokens:  # Unless it has expired, a deadline was the library's own.
                check_token(token)
            if time.monotonic() - started < MIN_OUTAGE_S:  # A deadline would pass for idleness.
                kind = ConnectError if isinstance(error, DeadlineError) else type(error)
                raise kind(str(error)) from None
            # A record with the exception would keep the session alive through its traceback.
            logger.warning("still reconnecting: %s", str(error))


#: The items that interrupted reads returned, by their session or consumer. The library cannot take
#: them back, so only a later read finds them.
unread: WeakKeyDictionary[CData, deque[CData]] = WeakKeyDictionary()


def keep_unread(source: CData, item: CData) -> None:
    """Keep an item for the next read of a session or a consumer."""
    unread.setdefault(source, deque()).appendleft(item)


def read_item(read: _Function, retain: _Function, source: CData, token: CData, out: CData) -> None:
    """Wait for an event of a session or a delivery of a consumer."""
    if (item := take_first(unread.get(source, deque()))) is None:
        read_through_outages(read, source, token, out)
    else:
        out[0] = retain(item)


def _close(close: _Function, endpoint: CData, token: CData) -> None:
    """Start closing even if the token has already expired, as the bundled library does."""
    try:
        check(close(endpoint, token))
    except (CancelledError, DeadlineError):
        official.nx_error_free(close(endpoint, new_token(Deadline(START_CLOSING_S, None))))
        raise


REPLACEMENTS.update(
    nx_consumer_next=partial(read_item, official.nx_consumer_next, official.nx_delivery_retain),
    nxx_consumer_unread=keep_unread,
    nx_consumer_close=partial(_close, official.nx_consumer_close),
    nx_producer_close=partial(_close, official.nx_producer_close),
)

"""Everything that differs when another library owns the sessions.

The rest of the package calls ``lib`` as if it were the bundled library. Importing this module
routes each function of ``lib`` to one of four places:

* batches, and extensions that need no session: the bundled library;
* the other ``nx_`` functions: the selected library;
* the functions defined below under their C names: here;
* the remaining extensions: UnsupportedError.

A function that does not run in the selected library raises its error instead of returning it, so
no pointer ever reaches a library that did not create it.
"""

from __future__ import annotations

import math
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import lru_cache, partial
from itertools import count
from pathlib import Path
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, NoReturn

from nervix_ffi._data.schema import batch_schema, read_schema
from nervix_ffi._native.library import (
    FUNCTIONS,
    bundled,
    compiled,
    ffi,
    lib,
    library,
    official,
    unsupported,
)
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import (
    NULL,
    Out,
    call_with_outputs,
    check,
    read_error,
    unsupported_error,
)
from nervix_ffi._plexus.statements import split
from nervix_ffi._results.clock_events import PACING
from nervix_ffi.enums import ClockEventKind, ClockState, Disposition, ErrorKind
from nervix_ffi.errors import (
    CancelledError,
    DeadlineError,
    Error,
    InvalidArgumentError,
    RejectedError,
    UncertainError,
    UnsupportedError,
)

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData
    from nervix_ffi._native.deadline import Deadline

#: The official library refuses a longer deadline.
MAX_DEADLINE_S = 86_400

#: How often a wait in this module checks its token and lets signal handlers run.
POLL_INTERVAL_S = 0.05

#: A read that fails with CONNECT sooner than this was refused, rather than out of retries.
MIN_OUTAGE_S = 1.0

#: The types that belong to the library that owns sessions.
_SESSION_TYPES = {
    *("nx_session", "nx_execution", "nx_outcome", "nx_suggestions", "nx_cancel", "nx_error"),
    *("nx_event", "nx_clock_event", "nx_domain_clock", "nx_submission_outcome"),
    *("nx_producer", "nx_consumer", "nx_delivery"),
    *("nxx_connect_options", "nxx_subscription", "nxx_clock", "nxx_waker"),
}

#: Values of the official nx_timeout_kind and nx_tls_requirement.
_TIMEOUT_KINDS = {"connect": 1, "request": 2, "retry": 3, "archive": 4}
_TLS_REQUIRED = 2


def _address(pointer: CData) -> int:
    return int(ffi.cast("uintptr_t", pointer))


# Waiting


@dataclass
class _Token:
    """The state of a cancel token, which the C interface does not expose."""

    deadline: float
    triggered: bool = False

    def check(self) -> float:
        """Raise if the call must end. Otherwise return the seconds until the next check."""
        if self.triggered:
            raise CancelledError("the call was cancelled")
        remaining = self.deadline - time.monotonic()
        if remaining <= 0:
            raise DeadlineError("the call timed out")
        return min(remaining, POLL_INTERVAL_S)


_tokens: dict[int, _Token] = {}


def new_token(deadline: Deadline) -> CData:
    """Create the token for one call. ``run`` enforces a deadline that the library refuses."""
    out, seconds = Out("nx_cancel", _free_token), deadline.remaining()
    if seconds > MAX_DEADLINE_S:
        out.address[0] = official.nx_cancel_new()
    else:
        check(official.nx_cancel_with_deadline(math.ceil(seconds * 1000), out.address))
    _tokens[_address(out.pointer)] = _Token(deadline.expires_at)
    return out.take()


def _free_token(token: CData) -> None:
    _tokens.pop(_address(token), None)
    official.nx_cancel_free(token)


def nx_cancel_trigger(token: CData) -> None:
    _tokens[_address(token)].triggered = True
    official.nx_cancel_trigger(token)


class _Job:
    """A call on a worker thread. It uses plain locks, which KeyboardInterrupt cannot corrupt."""

    def __init__(self, call: Callable[[], object]) -> None:
        self.call = call
        self.errors: list[BaseException] = []
        self.done = False
        #: Taken by the worker to start the call, or by the caller to prevent that.
        self.claim = threading.Lock()
        self.wakeup = threading.Lock()
        self.wakeup.acquire()

    def wait(self) -> bool:
        return self.done or self.wakeup.acquire(timeout=POLL_INTERVAL_S)


#: The queues of idle workers. ThreadPoolExecutor would refuse calls from atexit handlers.
_idle_workers: list[SimpleQueue[_Job]] = []


def _work(jobs: SimpleQueue[_Job]) -> None:
    while True:
        job = jobs.get()
        try:
            if job.claim.acquire(blocking=False):
                job.call()
        except BaseException as error:
            job.errors.append(error)
        del job.call
        _idle_workers.append(jobs)
        job.done = True
        job.wakeup.release()


def _take_worker() -> SimpleQueue[_Job] | None:
    """Return a worker's queue, or None if the interpreter is exiting and may not run it."""
    if not threading.main_thread().is_alive():
        return None
    try:
        return _idle_workers.pop()
    except IndexError:
        jobs: SimpleQueue[_Job] = SimpleQueue()
        threading.Thread(target=_work, args=(jobs,), name="nervix-call", daemon=True).start()
        return jobs


def run(
    call: Callable[[], object],
    cancel: Callable[[], object],
    deadline: Deadline,
    between: Callable[[], object] | None,
) -> None:
    """Make a blocking call, on a worker thread if this thread has anything to do meanwhile."""
    # The margin covers the time since new_token() checked the same deadline.
    long_deadline = MAX_DEADLINE_S / 2 < deadline.remaining() < math.inf
    handles_signals = threading.current_thread() is threading.main_thread()
    jobs = _take_worker() if handles_signals or between or long_deadline else None
    if jobs is None:
        call()
        return
    job, expired = _Job(call), False
    try:
        jobs.put(job)
        while not job.wait():
            if long_deadline and deadline.remaining() == 0:
                expired = True
                cancel()
            if between is not None:
                between()
    except BaseException:
        # Let the call return first, so that the caller can keep a result that just arrived.
        if not job.claim.acquire(blocking=False):
            cancel()
            while not job.wait():
                pass
        job.errors.clear()
        raise
    if job.errors and expired and isinstance(job.errors[0], CancelledError):
        raise DeadlineError("the call timed out") from job.errors.pop()
    if job.errors:
        raise job.errors.pop()


def _read_through_outages(read: Callable[..., CData], *arguments: object) -> CData:
    """Keep waiting when the official library gives up after its retry timeout."""
    while True:
        started = time.monotonic()
        error = read(*arguments)
        if (
            error == NULL
            or official.nx_error_kind_of(error) != ErrorKind.CONNECT
            or time.monotonic() - started < MIN_OUTAGE_S
        ):
            return error
        logger.warning("still reconnecting: %s", read_error(ffi.gc(error, official.nx_error_free)))


def nx_session_next_event(*arguments: object) -> CData:
    return _read_through_outages(official.nx_session_next_event, *arguments)


def nx_consumer_next(*arguments: object) -> CData:
    return _read_through_outages(official.nx_consumer_next, *arguments)


def _close(close: Callable[..., CData], endpoint: CData, token: CData) -> CData:
    """Start closing even if the token has already expired, as the bundled library does."""
    error = close(endpoint, token)
    ended_by_token = (ErrorKind.CANCELLED, ErrorKind.DEADLINE)
    if error != NULL and official.nx_error_kind_of(error) in ended_by_token:
        fresh = Out("nx_cancel", official.nx_cancel_free)
        check(official.nx_cancel_with_deadline(round(POLL_INTERVAL_S * 1000), fresh.address))
        official.nx_error_free(close(endpoint, fresh.pointer))
    return error


def nx_producer_close(producer: CData, token: CData) -> CData:
    return _close(official.nx_producer_close, producer, token)


def nx_consumer_close(consumer: CData, token: CData) -> CData:
    return _close(official.nx_consumer_close, consumer, token)


# Connecting

#: The options that have a CA file.
_options_with_ca: set[int] = set()


def nxx_connect_options_new() -> CData:
    if library().generation == 1:
        raise unsupported_error("connecting with several servers, ca_file or session timeouts")
    options: CData = official.nx_connect_options_new()
    return options


def nxx_connect_options_free(options: CData) -> None:
    _options_with_ca.discard(_address(options))
    official.nx_connect_options_free(options)


def nxx_connect_options_add_seed(options: CData, server: bytes, length: int) -> Any:
    return official.nx_connect_options_add_seed(options, server, length)


def nxx_connect_options_ca_file(options: CData, path: bytes, _length: int) -> Any:
    try:
        pem = Path(os.fsdecode(path)).read_bytes()
    except OSError as error:
        raise InvalidArgumentError(f"cannot read ca_file: {error}") from error
    _options_with_ca.add(_address(options))
    return official.nx_connect_options_ca_certificate(options, pem, len(pem))


def _set_timeout(kind: int, options: CData, milliseconds: int) -> Any:
    return official.nx_connect_options_timeout(options, kind, milliseconds)


def _system_certificates() -> bytes:
    """Return the system's CA certificates as PEM. The official library trusts none by default."""
    import ssl

    certificates = ssl.create_default_context().get_ca_certs(binary_form=True)
    if not certificates:
        raise unsupported_error("https without ca_file, when Python finds no CA bundle,")
    return "".join(map(ssl.DER_cert_to_PEM_cert, certificates)).encode("ascii")


def nx_session_connect(*arguments: Any) -> CData:
    *target_and_credentials, token, out = arguments
    return nxx_session_connect(*target_and_credentials, NULL, token, out)


def nxx_session_connect(*arguments: Any) -> CData:
    target, credentials, (options, token, out) = arguments[:4], arguments[4:8], arguments[8:]
    (server, domain), (username, password) = target[::2], credentials[::2]
    if (username == NULL) != (password == NULL):
        raise InvalidArgumentError("pass both a username and a password, or neither")
    if library().generation == 1:
        check(official.nx_session_connect(*target, *credentials, token, out))
    else:
        if options == NULL:
            options = ffi.gc(nxx_connect_options_new(), nxx_connect_options_free)
        if username != NULL:
            check(official.nx_connect_options_basic_auth(options, *credentials))
        if server.lower().startswith(b"https:"):
            # Never follow a redirect from https to http.
            check(official.nx_connect_options_tls_requirement(options, _TLS_REQUIRED))
            if _address(options) not in _options_with_ca:
                pem = _system_certificates()
                check(official.nx_connect_options_ca_certificate(options, pem, len(pem)))
        check(official.nx_session_connect(*target, options, token, out))
    pointer = ffi.gc(out[0], official.nx_session_free)
    _sessions[_address(pointer)] = _Session(pointer, b"" if domain == NULL else domain)
    return NULL


# Sessions and executions


@dataclass
class _Session:
    """The state of a session that the official interface does not report."""

    #: Owns the native session, together with the thread of ``clocks``.
    pointer: CData
    #: The selected domain: empty if there is none, None if it is unknown.
    domain: bytes | None
    #: Incremented before and after each USE, so it is odd while one runs.
    use_count: int = 0
    use_lock: threading.Lock = field(default_factory=threading.Lock)
    may_hold_transaction: bool = False
    must_revert: bool = False
    clocks: _Clocks = field(init=False)

    def __post_init__(self) -> None:
        self.clocks = _Clocks(self.pointer)


@dataclass
class _Execution:
    session: int
    #: The domain that was selected when it was prepared.
    domain: bytes | None
    kind: str = ""
    selects: str | None = None
    interrupted: bool = False


_sessions: dict[int, _Session] = {}
_executions: dict[int, _Execution] = {}


def nx_session_free(session: CData) -> None:
    _sessions.pop(_address(session)).clocks.stop()


def nxx_session_domain(session: CData, buffer: CData, capacity: int) -> int:
    domain = _sessions[_address(session)].domain
    if domain is None:
        raise UnsupportedError(
            "this library does not report the selected domain after an interrupted USE; "
            "call use() again"
        )
    if len(domain) <= capacity:
        memoryview(ffi.buffer(buffer))[: len(domain)] = domain
    return len(domain)


def nx_session_prepare(
    session: CData, query: bytes, length: int, token: CData, out: CData
) -> CData:
    execution = _Execution(_address(session), _sessions[_address(session)].domain)
    statements = split(query.decode("utf-8"))
    if len(statements) == 1:  # A client-side statement is refused beside others (L-2).
        execution.kind, execution.selects = statements[0].kind, statements[0].selects
    check(official.nx_session_prepare(session, query, length, token, out))
    _executions[_address(out[0])] = execution
    return NULL


def nxx_session_prepare_in(
    session: CData, domain: bytes, _: int, transaction: CData | bytes, __: int, *arguments: Any
) -> CData:
    state = _sessions[_address(session)]
    use_count = state.use_count
    if transaction == NULL and use_count % 2 == 0 and domain == state.domain:
        nx_session_prepare(session, *arguments)
        if state.use_count == use_count:
            return NULL
    raise unsupported_error("a command for a domain that use() has not selected")


def nx_execution_free(execution: CData) -> None:
    _executions.pop(_address(execution), None)
    official.nx_execution_free(execution)


def nxx_execution_abandon(begin: CData) -> None:
    state = _sessions.get(_executions[_address(begin)].session)
    if state is not None:
        state.must_revert = state.may_hold_transaction


@contextmanager
def _selecting(state: _Session, token: CData) -> Iterator[None]:
    """Serialize USE statements, so that they are recorded in the order that they take effect."""
    while not state.use_lock.acquire(timeout=_tokens[_address(token)].check()):
        pass
    state.use_count += 1
    try:
        yield
    except BaseException:
        state.domain = None
        raise
    finally:
        state.use_count += 1
        state.use_lock.release()


def nx_session_execute(session: CData, pointer: CData, token: CData, out: CData) -> CData:
    state, execution = _sessions[_address(session)], _executions[_address(pointer)]

    def execute() -> bool:
        check(official.nx_session_execute(session, pointer, token, out))
        return bool(official.nx_outcome_disposition(out[0]) == Disposition.COMPLETED)

    if state.must_revert and execution.kind != "REVERT":
        raise UnsupportedError(
            "a failed script may have left its transaction open, and this library cannot revert "
            "it in the background; execute REVERT; first"
        )
    if execution.selects is not None:
        with _selecting(state, token):
            if execute():
                state.domain = execution.selects.encode("utf-8")
        return NULL
    if execution.kind == "BEGIN":
        state.may_hold_transaction = True
    is_recovery, execution.interrupted = execution.interrupted, True
    completed = execute()
    execution.interrupted = False
    if execution.kind == "REVERT" or (execution.kind == "COMMIT" and completed):
        state.may_hold_transaction = state.must_revert = False
    elif execution.kind.startswith("DETACH") and completed:
        state.clocks.detach(execution.domain)
    elif execution.kind == "CREATE SUBSCRIPTION" and is_recovery and not completed:
        # The official library sends it again, and the server refuses a name that is in use.
        (message,) = call_with_outputs(official.nx_outcome_message, out[0], out="text")
        raise UncertainError(
            f"the interrupted attempt may have opened the subscription ({message}); "
            "delete the subscription, then run this execution again"
        )
    return NULL


# Events


def nxx_event_end_reason(event: CData, reason: CData) -> bool:
    available = hasattr(official, "nx_event_end_reason")
    if available:
        check(official.nx_event_end_reason(event, reason))
    return available


def _read_restoration(
    prefix: str, event: CData, cause: CData, message: CData, length: CData, delay: CData
) -> bool:
    """Read a RESTORATION_FAILED event, if the library has the functions for it."""
    for part, out in ("cause", [cause]), ("message", [message, length]), ("retry_after", [delay]):
        function = getattr(official, f"{prefix}_restoration_{part}", None)
        if function is None:
            return False
        check(function(event, *out))
    return True


nxx_event_restoration = partial(_read_restoration, "nx_event")
nxx_clock_event_restoration = partial(_read_restoration, "nx_clock_event")

if hasattr(official, "nx_outcome_upload_failure"):
    nxx_outcome_upload_failure = official.nx_outcome_upload_failure


# Batches cross between the libraries as Arrow IPC.

_bundled_schema = lru_cache(maxsize=64)(batch_schema)


def nx_producer_submit(producer: CData, batch: CData, token: CData, submission: CData) -> Any:
    # nx_producer_submit_ipc would leave these two checks to the server.
    expected = Out("nx_schema", official.nx_schema_free)
    actual = Out("nx_schema", bundled.nx_schema_free)
    check(official.nx_producer_schema(producer, expected.address))
    check(bundled.nx_batch_schema(batch, actual.address))
    if read_schema(actual.pointer, bundled).fields != read_schema(expected.pointer).fields:
        raise InvalidArgumentError("the batch has another schema; build it with producer.batch()")
    grant = call_with_outputs(
        official.nx_producer_grant, producer, out="uint32_t uint64_t uint32_t uint64_t"
    )
    rows, max_rows = bundled.nx_batch_row_count(batch), grant[2]
    if rows > max_rows:
        raise InvalidArgumentError(
            f"the batch has {rows} rows, and the limit is {max_rows}; split it, or use load()"
        )
    stream = call_with_outputs(bundled.nx_batch_ipc, batch, out="uint8_t* size_t")
    return official.nx_producer_submit_ipc(producer, *stream, token, submission)


def nx_delivery_batch(delivery: CData, out: CData) -> CData:
    batch = Out("nx_batch", official.nx_batch_release)
    schema = Out("nx_schema", official.nx_schema_free)
    # This also checks the stream against the consumer's schema and the delivery's row count.
    check(official.nx_delivery_batch(delivery, batch.address))
    check(official.nx_batch_schema(batch.pointer, schema.address))
    stream, length = call_with_outputs(official.nx_delivery_ipc, delivery, out="uint8_t* size_t")
    native = _bundled_schema(read_schema(schema.pointer))._native
    return bundled.nxx_batch_from_ipc(native, stream, length, out)


# Clocks


@dataclass(eq=False)
class _Attachment:
    """A domain's clock, from ATTACH until it is detached or ends."""

    ended: bool = False
    interrupted: bool = False
    interruptions: int = 0
    #: The keys of its Clock objects. Without any, its events go to ``next_clock_event``.
    readers: set[int] = field(default_factory=set)


class _Clocks:
    """Sorts a session's single stream of clock events by domain.

    A thread reads the stream once a Clock or a sleep needs it. Polling would not do, because the
    official library only reconnects while a call waits.
    """

    def __init__(self, session: CData) -> None:
        self._session = session
        self._attachments: dict[bytes | None, _Attachment] = {}
        #: The newest unread event of each kind, in order of arrival.
        self._events: dict[tuple[_Attachment, int], CData] = {}
        self._error: Error | None = None
        #: The token of the thread, while it runs.
        self.token: CData | None = None
        self.changed = threading.Condition()

    def read(self, domain: bytes) -> CData | None:
        out = Out("nx_domain_clock", official.nx_domain_clock_release)
        check(official.nx_session_domain_clock(self._session, domain, len(domain), out.address))
        return None if out.pointer == NULL else out.take()

    def attachment(self, domain: bytes) -> _Attachment:
        return self._attachments.setdefault(domain, _Attachment())

    def detach(self, domain: bytes | None) -> None:
        with self.changed:
            attachment = self._attachments.pop(domain, _Attachment())
            attachment.ended = True
            for kind in ClockEventKind:
                self._events.pop((attachment, kind), None)
            self.changed.notify_all()

    def stop(self) -> None:
        if (token := self.token) is not None:
            official.nx_cancel_trigger(token)

    def wait(self, seconds: float) -> None:
        """Wait for an event. The caller holds ``changed``."""
        error, self._error = self._error, None
        if error is not None:
            raise error
        if self.token is None:
            self.token = ffi.gc(official.nx_cancel_new(), official.nx_cancel_free)
            threading.Thread(target=self._read_events, name="nervix-clocks", daemon=True).start()
        self.changed.wait(seconds)

    def next(self, wanted: _Attachment | None, token: CData, out: CData) -> CData:
        """Take the next event of one attachment, or of any that has no Clock object."""
        with self.changed:
            while True:
                seconds = _tokens[_address(token)].check()
                for attachment, kind in self._events:
                    if attachment is wanted or (wanted is None and not attachment.readers):
                        event = self._events.pop((attachment, kind))
                        out[0] = official.nx_clock_event_retain(event)
                        return NULL
                if wanted is not None and wanted.ended:
                    return NULL
                self.wait(seconds)

    def _read_events(self) -> None:
        read = partial(_read_through_outages, official.nx_session_next_clock_event, self._session)
        try:
            while True:
                out = Out("nx_clock_event", official.nx_clock_event_release)
                check(read(self.token, out.address))
                with self.changed:
                    self._store(out.take())
                    self.changed.notify_all()
        except Error as error:
            with self.changed:
                # The traceback would keep the session alive.
                self._error, self.token = error.with_traceback(None), None
                self.changed.notify_all()

    def _store(self, event: CData) -> None:
        (domain,) = call_with_outputs(official.nx_clock_event_domain, event, out="bytes")
        kind = official.nx_clock_event_kind_of(event)
        if kind == ClockEventKind.TICK and self.read(domain) is None:
            return  # It was detached meanwhile.
        attachment = self.attachment(domain)
        if kind == ClockEventKind.ENDED:
            self._attachments.pop(domain).ended = True
        elif kind == ClockEventKind.INTERRUPTED:
            attachment.interrupted = True
            attachment.interruptions += 1
        elif kind == ClockEventKind.STATE:
            attachment.interrupted = False
        for superseded in (kind, ClockEventKind.TICK):
            self._events.pop((attachment, superseded), None)
        self._events[attachment, kind] = event


#: The session and attachment of each nxx_clock, which is only a key here.
_clock_readers: dict[int, tuple[int, _Attachment]] = {}
_clock_keys = count(1)


def nxx_session_clock(
    session: CData, domain: bytes, length: int, token: CData, out: CData
) -> CData:
    clocks = _sessions[_address(session)].clocks
    if clocks.read(domain) is None:
        query, attach = b"ATTACH DOMAIN CLOCK;", Out("nx_execution", nx_execution_free)
        outcome = Out("nx_outcome", official.nx_outcome_free)
        nxx_session_prepare_in(
            session, domain, length, NULL, 0, query, len(query), token, attach.address
        )
        nx_session_execute(session, attach.pointer, token, outcome.address)
        if clocks.read(domain) is None:  # A refusal as already attached is a success.
            (message,) = call_with_outputs(official.nx_outcome_message, outcome.pointer, out="text")
            raise RejectedError(f"the clock of {domain.decode()} was not attached: {message}")
    with clocks.changed:
        key, attachment = next(_clock_keys), clocks.attachment(domain)
        attachment.readers.add(key)
        _clock_readers[key] = _address(session), attachment
        out[0] = ffi.cast("nxx_clock *", key)
        clocks.wait(0)  # Starts the thread.
    return NULL


def nxx_clock_next(clock: CData, token: CData, out: CData) -> CData:
    session, attachment = _clock_readers[_address(clock)]
    return _sessions[session].clocks.next(attachment, token, out)


def nxx_clock_free(clock: CData) -> None:
    _, attachment = _clock_readers.pop(_address(clock))
    attachment.readers.discard(_address(clock))


def nx_session_next_clock_event(session: CData, token: CData, out: CData) -> CData:
    clocks = _sessions[_address(session)].clocks
    if clocks.token is None:
        return _read_through_outages(official.nx_session_next_clock_event, session, token, out)
    return clocks.next(None, token, out)


def _clock_identity(clock: CData | None) -> object:
    if clock is None:
        return None
    state = official.nx_domain_clock_state(clock)
    paced = state == ClockState.PACED
    pacing = call_with_outputs(official.nx_domain_clock_paced, clock, out=PACING) if paced else None
    return official.nx_domain_clock_generation(clock), state, pacing


def nxx_session_sleep_until(
    session: CData, planned: CData, target: int, token: CData, reached: CData
) -> CData:
    clocks, identity = _sessions[_address(session)].clocks, _clock_identity(planned)
    (domain,) = call_with_outputs(official.nx_domain_clock_domain, planned, out="bytes")
    duration_until = partial(
        call_with_outputs, official.nx_domain_clock_wall_duration_until, planned
    )
    with clocks.changed:
        attachment = clocks.attachment(domain)
        interruptions = attachment.interruptions
        while (
            attachment.interruptions == interruptions
            and _clock_identity(clocks.read(domain)) == identity
        ):
            seconds = _tokens[_address(token)].check()
            if not attachment.interrupted:
                (remaining_ns,) = duration_until(time.time_ns(), target, out="uint64_t")
                if remaining_ns == 0:
                    reached[0] = True
                    break
                seconds = min(seconds, remaining_ns / 1e9)
            clocks.wait(seconds)
    return NULL


# Routing


def _call_bundled(function: Callable[..., CData], *arguments: object) -> CData:
    error = function(*arguments)
    if error != NULL:
        raise read_error(ffi.gc(error, compiled.nx_error_free), compiled)
    return NULL


def _call_adapted(function: Callable[..., object], *arguments: object) -> object:
    try:
        return function(*arguments)
    except Error as error:
        del arguments  # A traceback must not keep a closed session connected.
        raise error.with_traceback(None)  # noqa: B904 - the same exception


def _refuse(name: str, *arguments: object) -> NoReturn:
    del arguments
    raise unsupported_error(f"this call ({name})")


def _needs_session(signature: Any) -> bool:
    return any(_SESSION_TYPES & set(parameter.cname.split()) for parameter in signature.args)


def _install() -> None:
    adapted = globals() | {
        f"nxx_connect_options_{name}_timeout": partial(_set_timeout, kind)
        for name, kind in _TIMEOUT_KINDS.items()
    }
    for name in FUNCTIONS:
        function = getattr(compiled, name)
        signature = ffi.typeof(function)
        if signature.result is ffi.typeof("nx_error *"):
            function = partial(_call_bundled, function)
        setattr(bundled, name, function)
        if name in adapted:
            function = partial(_call_adapted, adapted[name])
        elif name.startswith("nx_") and not name.startswith("nx_batch_"):
            function = getattr(official, name)
        # Callers would pass the result of nx_batch_schema to the other library.
        elif _needs_session(signature) or name == "nx_batch_schema":
            function = partial(_refuse, name)
            unsupported.add(name)
        setattr(lib, name, function)
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=_idle_workers.clear)


if not library().bundled:
    _install()

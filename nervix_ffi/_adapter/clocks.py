"""A session's one Clock, and sleeping in domain time, on top of the session's clock events."""

from __future__ import annotations

import math
import time
from itertools import count

from nervix_ffi._adapter.calls import Sleeper, check_token
from nervix_ffi._adapter.clock_events import Reader
from nervix_ffi._adapter.routing import replacement
from nervix_ffi._adapter.sessions import session_state
from nervix_ffi._native.library import CData, ffi, official
from nervix_ffi._native.marshal import call_with_outputs, check, unsupported_error
from nervix_ffi._native.owner import Owner, address_of
from nervix_ffi._results.clock_events import PACING
from nervix_ffi.enums import ClockState
from nervix_ffi.errors import RejectedError

#: The session (not owned) and the state of each nxx_clock, which is only a key here.
_clock_readers: dict[int, tuple[CData, Reader]] = {}
_clock_keys = count(1)


@replacement
def nxx_session_clock(
    session: CData, domain: bytes, _length: int, token: CData, out: CData
) -> None:
    state = session_state(session)
    state.clean_up(token)
    clocks = state.clocks
    clocks.finish_detaching()
    _check_no_reader(clocks.reader)
    if clocks.read(domain) is None:
        outcome = Owner("nx_outcome", official.nx_outcome_free)
        state.execute(state.prepare("ATTACH DOMAIN CLOCK;", domain), token, outcome.address)
        if clocks.read(domain) is None:  # A refusal as already attached is a success.
            (message,) = call_with_outputs(official.nx_outcome_message, outcome.pointer, out="text")
            raise RejectedError(f"the clock of {domain.decode()} was not attached: {message}")
    with clocks.lock:
        _check_no_reader(clocks.reader)
        clocks.start()
        key = next(_clock_keys)
        clocks.reader = Reader(domain)
        _clock_readers[key] = ffi.cast("nx_session *", address_of(session)), clocks.reader
        out[0] = ffi.cast("nxx_clock *", key)


def _check_no_reader(reader: Reader | None) -> None:
    if reader is not None and not reader.released:
        raise unsupported_error("a second Clock, before the session's first one is closed,")


@replacement
def nxx_clock_read(clock: CData, out: CData) -> None:
    session, reader = _clock_readers[address_of(clock)]
    if not reader.ended:
        check(official.nx_session_domain_clock(session, reader.domain, len(reader.domain), out))


@replacement
def nxx_clock_next(clock: CData, token: CData, out: CData) -> None:
    session, reader = _clock_readers[address_of(clock)]
    session_state(session).clocks.next(reader, token, out)


@replacement
def nxx_clock_free(clock: CData) -> None:
    _, reader = _clock_readers.pop(address_of(clock))
    reader.released = True


@replacement
def nx_session_next_clock_event(session: CData, token: CData, out: CData) -> None:
    session_state(session).clocks.next(None, token, out)


def _clock_identity(clock: CData | None) -> object:
    """Return what must stay equal for a sleep to remain valid."""
    if clock is None:
        return None
    state = official.nx_domain_clock_state(clock)
    paced = state == ClockState.PACED
    pacing = call_with_outputs(official.nx_domain_clock_paced, clock, out=PACING) if paced else None
    return official.nx_domain_clock_generation(clock), state, pacing


@replacement
def nxx_session_sleep_until(
    session: CData, planned: CData, target: int, token: CData, reached: CData
) -> None:
    clocks = session_state(session).clocks
    identity = _clock_identity(planned)
    (domain,) = call_with_outputs(official.nx_domain_clock_domain, planned, out="bytes")
    duration_until = official.nx_domain_clock_wall_duration_until
    with Sleeper(token, clocks.waiters) as sleeper:
        interruptions = clocks.interruptions[domain]
        while (
            clocks.interruptions[domain] == interruptions
            and _clock_identity(clocks.read(domain)) == identity
        ):
            check_token(token)
            seconds = math.inf
            if domain not in clocks.interrupted:
                now = time.time_ns()
                (left_ns,) = call_with_outputs(duration_until, planned, now, target, out="uint64_t")
                if left_ns == 0:
                    reached[0] = True
                    break
                seconds = left_ns / 1e9
            clocks.start()
            clocks.sleep(sleeper, seconds)

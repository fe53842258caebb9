"""An error is an UncertainError if it ends the wait for an outcome, and otherwise it is not."""

from __future__ import annotations

import base64
import pickle
from contextlib import suppress
from functools import partial
from itertools import product

import pytest

import nervix_ffi
from nervix_ffi import errors
from nervix_ffi.enums import EndpointState
from tests.support import (
    RETRY_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    counts,
    eventually,
    node_with,
    timeouts_paused,
    wait,
)
from tests.support.endpoints import GRAPH, override_reply, rows

pytestmark = pytest.mark.usefixtures("each_api")

node = node_with(GRAPH)

COMMAND, SUBMIT = "CommandRequest", "SubmitBatchRequest"
CREATE = "CREATE SCHEMA memo (body STRING);"

# Each of these prepares a call. It returns that call, and a function that closes what it waits on.


def execute(session):
    return partial(session.execute, CREATE), session.close


def commit(session):
    transaction = session.transaction()
    transaction.begin()
    transaction.execute(CREATE)
    return transaction.commit, session.close


def send(session):
    return partial(session.open_producer("quick").send, rows(1)), None


def load(session):
    return partial(session.open_producer("quick").load, rows(1)), None


def after(start, wait_for):
    """Return a call that starts a batch, and then waits for it."""
    return lambda **limits: wait_for(start())(**limits), None


def flush(session):
    producer = session.open_producer("quick")
    return after(lambda: producer.submit(rows(1)), lambda _: producer.flush)


def close_producer(session):
    producer = session.open_producer("quick")
    return after(lambda: producer.submit(rows(1)), lambda _: producer.close)


def close_writer(session):
    writer = session.open_producer("quick").writer()
    return after(lambda: writer.write({"id": 1}), lambda _: writer.close)


def receipt(session):
    writer = session.open_producer("quick").writer()
    return after(lambda: writer.write({"id": 1}), lambda receipt: receipt.result)


def in_flight(session):
    batches = nervix_ffi.InFlight(session.open_producer("quick"))
    return after(lambda: batches.submit(rows(1), "tag"), lambda _: batches.next)


def ack(session):
    consumer = session.open_consumer("out")
    session.open_producer("gated").submit(rows(1))
    delivery = consumer.next(timeout=TIMEOUT_S)
    return delivery.ack, delivery.close


def submit(session):
    producer = session.open_producer("quick")
    return partial(producer.submit, rows(1)), partial(producer.close, timeout=0)


def write(session):
    writer = session.open_producer("quick").writer(batch_rows=1, buffer_batches=1)

    def fill(**limits):
        while True:
            writer.write({"id": 1}, **limits)

    return fill, partial(writer.close, timeout=0)


def open_producer(session):
    return partial(session.open_producer, "quick"), session.close


def subscribe(session):
    return partial(session.subscribe, "quiet"), session.close


def attach_clock(session):
    return session.attach_clock, session.close


def read_event(session):
    return session.subscribe("quiet").next, session.close


def read_delivery(session):
    consumer = session.open_consumer("out")
    return consumer.next, partial(consumer.close, timeout=0)


#: The request whose reply is held, for the calls that send one.
REQUESTS = {
    **dict.fromkeys((execute, commit, open_producer), COMMAND),
    **dict.fromkeys((send, load, flush, close_producer, close_writer, receipt, in_flight), SUBMIT),
    ack: "SettleEmitterBatchRequest",
    subscribe: "SubscribeRequest",
    attach_clock: "AttachDomainClockRequest",
}
NEVER = (submit, write, open_producer, subscribe, attach_clock, read_event, read_delivery)
CLASSES = {
    "timeout": errors.DeadlineError,
    "token": errors.CancelledError,
    "close": errors.ClosedError,
    "refusal": errors.ClosedError,
    "violation": errors.Error,
}


def is_possible(prepare, ending, moment):
    if moment == "unsent":
        # These wait for a request that has left. A lost connection refuses a settlement at once.
        is_later = prepare in (flush, close_producer, in_flight, ack)
        is_read = prepare is read_delivery and ending == "refusal"  # It reports the loss first.
        is_batch = REQUESTS.get(prepare) == SUBMIT and ending in ("close", "refusal")
        return not (is_later or is_read or is_batch or ending == "violation")
    if REQUESTS.get(prepare) == SUBMIT:
        # Closing does not end the wait for a batch, and an InFlight returns an unknown outcome.
        return ending in ("timeout", "token") or (ending != "close" and prepare is not in_flight)
    return prepare in REQUESTS


CASES = [
    pytest.param(*case, id=f"{case[0].__name__}-{case[1]}-{case[2]}")
    for case in product({**REQUESTS, **dict.fromkeys(NEVER)}, CLASSES, ("unsent", "sent"))
    if is_possible(*case)
]


def refuse_credentials(node):
    node.control("auth", answer="unauthenticated", count=1000)
    node.control("accept", mode="accept")
    node.control("cut")


def violate(node):
    """Break the protocol, and allow no recovery."""
    node.control("accept", mode="refuse")
    node.control("inject", frame=base64.b64encode(b"not a frame").decode(), session=1)


@pytest.mark.rule("B-1", "D-4")
@pytest.mark.parametrize(("prepare", "ending", "moment"), CASES)
def test_class_of_the_error(node, prepare, ending, moment, monkeypatch):
    monkeypatch.setattr("nervix_ffi._native.shutdown.EXIT_FLUSH_TIMEOUT_S", 0)
    session = connect(node, retry_timeout=RETRY_TIMEOUT_S if ending == "violation" else None)
    call, close = prepare(session)
    cancel = nervix_ffi.CancelToken()
    if moment == "sent":
        node.control("delay", kind=REQUESTS[prepare])
    else:
        node.control("accept", mode="refuse")
        node.control("cut")
        eventually(lambda: session.connection_state != "online")
    if prepare is read_delivery:
        with pytest.raises(errors.InterruptedReadError):
            call(timeout=TIMEOUT_S)
    elif prepare is read_event:
        assert isinstance(call(timeout=TIMEOUT_S), nervix_ffi.Gap)

    def end():
        if moment == "sent" and not counts(node)["held"]:
            return False
        actions = {
            "token": cancel.trigger,
            "close": close,
            "refusal": partial(refuse_credentials, node),
            "violation": partial(violate, node),
        }
        with suppress(errors.Error):
            actions.get(ending, tuple)()
        return True

    with timeouts_paused(until=end), pytest.raises(errors.Error) as raised:
        call(timeout=0.01 if ending == "timeout" else TIMEOUT_S, cancel=cancel)
    if prepare is ack:
        close()
    error = raised.value
    is_command = prepare in (execute, commit)
    is_uncertain = isinstance(error, errors.UncertainError)
    if prepare in NEVER:
        assert not is_uncertain
        assert "may have happened" not in str(error)
    elif moment == "sent" or (is_command and ending != "refusal"):
        assert is_uncertain
        assert (error.execution is not None) == is_command
    elif prepare in (send, load) or is_command:
        assert not is_uncertain
    if not (ending == "refusal" and REQUESTS.get(prepare) in (SUBMIT, REQUESTS[ack])):
        assert isinstance(error, CLASSES[ending])
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), copy.reference) == (type(error), str(error), error.reference)


@pytest.mark.parametrize("ending", ["close", "refusal"])
@pytest.mark.parametrize("history", ["none", "an interrupted run", "a given reference"])
def test_command_after_its_session_has_ended(node, ending, history):
    session = connect(node)
    reference = session.prepare(CREATE).reference if history == "a given reference" else None
    command = session.prepare(CREATE, reference=reference)
    if history == "an interrupted run":
        node.control("delay")
        with timeouts_paused(lambda: counts(node)["held"]), pytest.raises(errors.DeadlineError):
            command.run(timeout=0.01)
    if ending == "close":
        session.close()
    else:
        refuse_credentials(node)
        with suppress(errors.ClosedError):
            session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
    for _ in range(2):
        with pytest.raises(errors.ClosedError) as raised:
            command.run(timeout=TIMEOUT_S)
        assert isinstance(raised.value, errors.UncertainError) == (history != "none")
        assert ("may have happened" in str(raised.value)) == (history != "none")
        assert "same execution" not in str(raised.value)


@pytest.mark.rule("T-5")
@pytest.mark.parametrize("prepare", [execute, send, load, *NEVER], ids=lambda f: f.__name__)
def test_refused_credentials_are_the_reason_of_every_later_call(node, prepare):
    session = connect(node)
    call, _ = prepare(session)
    witness = session.open_producer("quick")
    refuse_credentials(node)
    eventually(lambda: witness.state == EndpointState.CLOSED)
    with pytest.raises(errors.ClosedError, match="valid user name and password") as raised:  # noqa: PT012
        for _ in range(2):  # A read reports the lost connection first.
            with suppress(errors.InterruptedReadError):
                call(timeout=TIMEOUT_S)
    assert type(raised.value) is errors.ClosedError
    assert raised.value.unauthenticated


@pytest.mark.rule("T-5")
@pytest.mark.parametrize("call", ["next_notice", "graph", "plan"])
def test_refused_session_waits_for_nothing_and_opens_no_other(node, call):
    session = connect(node)
    arguments = [CREATE] if call == "plan" else []
    witness = session.open_producer("quick")  # With it, the session reconnects by itself.
    notice = BackgroundCall(session.next_notice)
    refuse_credentials(node)
    with pytest.raises(errors.ClosedError):
        notice.result()
    with pytest.raises(errors.ClosedError) as raised:
        getattr(session, call)(*arguments, timeout=TIMEOUT_S)
    assert raised.value.unauthenticated
    assert (counts(node)["calls"]["unauthenticated"], witness.state) == (1, EndpointState.CLOSED)


def test_commit_stays_uncertain_after_close(node):
    session = connect(node)
    call, close = commit(session)
    node.control("delay")
    with (
        timeouts_paused(lambda: counts(node)["held"]),
        pytest.raises(errors.DeadlineError) as first,
    ):
        call(timeout=0.01)
    close()
    with pytest.raises(errors.UncertainError) as second:
        call()
    assert second.value.reference == first.value.reference


def test_load_that_fails_for_another_reason_keeps_its_class(node, session, monkeypatch):
    def source():
        yield producer.batch(rows(1))
        wait(node, outstanding_batches=1)
        raise errors.DeadlineError("the source has timed out")

    monkeypatch.setattr("nervix_ffi._native.shutdown.EXIT_FLUSH_TIMEOUT_S", 0)
    with session.open_producer("gated") as producer:
        with pytest.raises(errors.DeadlineError) as raised:
            producer.load(source())
        session.open_consumer("out").next(timeout=TIMEOUT_S).ack()
    assert raised.value.load_result.counts.unknown == 1
    assert not isinstance(raised.value, errors.UncertainError)


def test_empty_in_flight_is_not_uncertain(session):
    with session.open_producer("quick") as producer, pytest.raises(errors.DeadlineError) as raised:
        nervix_ffi.InFlight(producer).next(timeout=0)
    assert not isinstance(raised.value, errors.UncertainError)


@pytest.mark.parametrize("reply", ["Draining", "Rejected"])
def test_known_failure_is_not_uncertain(node, session, reply):
    override_reply(node, SUBMIT, reply)
    with session.open_producer("quick") as producer, pytest.raises(errors.BatchFailed) as raised:
        producer.send(rows(1))
    assert not isinstance(raised.value, errors.UncertainError)

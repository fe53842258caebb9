"""Producers and consumers without a server: outcomes, settlements, and what becomes of what is let go."""

from __future__ import annotations

import subprocess
from collections.abc import Callable

import pytest

from tests.abi.test_signals import INTERRUPT

Run = Callable[[str], subprocess.CompletedProcess[str]]

FIELDS = '"id U32, name STRING OPTIONAL, secret BYTES SENSITIVE"'
ROWS = '[{"id": 1, "secret": b"x"}, {"id": 2, "name": "n", "secret": b""}]'

SESSION = f"""
session = connect("http://fake", domain="lab")
FIELDS, ROWS = {FIELDS}, {ROWS}
def raises(kind, call, words=""):
    try:
        call()
    except kind as failure:
        assert words in str(failure), failure
        return failure
    raise AssertionError(f"{{kind.__name__}} was not raised")

"""
PRODUCER = SESSION + 'producer = session.open_producer("in", FIELDS)\n'
CONSUMER = (
    SESSION
    + """
consumer = session.open_consumer("out", FIELDS)
rows = [{"id": 1, "name": "name", "secret": b"\\xff"}, {"id": 2, "name": None, "secret": b"\\xff"}]
STREAM = bytes(Batch.from_data(consumer.schema, rows).ipc)
ctypes.c_char_p.in_dll(fake, "fake_stream").value = STREAM
ctypes.c_size_t.in_dll(fake, "fake_stream_len").value = len(STREAM)
"""
)


@pytest.mark.rule("B-12")
def test_what_an_open_established_is_there(with_fake: Run) -> None:
    with_fake(
        SESSION
        + """
for endpoint in (session.open_producer("in", FIELDS), session.open_consumer("out", FIELDS, domain="lab")):
    assert (endpoint.domain, endpoint.generation, endpoint.state) == ("lab", 1, EndpointState.ACTIVE)
    assert endpoint.grant == Grant(2, 8192, 16, 4096) and endpoint.policy == AckPolicy(AckWindow.PARALLEL, 8, 60, 1, 2)
    assert endpoint.schema.names == ("id", "name", "secret")
    endpoint.close()
    assert endpoint.state is EndpointState.CLOSED and "CLOSED" in repr(endpoint)
del endpoint
session.close()
nothing_is_left()
"""
    )


@pytest.mark.rule("B-12")
def test_a_refused_open_says_why_and_leaves_nothing(with_fake: Run) -> None:
    with_fake(
        SESSION
        + """
for call in (session.open_producer, session.open_consumer):
    failure = raises(RejectedError, lambda: call("refused", FIELDS))
    assert failure.refusal is OpenRefusal.DOMAIN_STOPPED
    for credit in ({"credit_batches": 0}, {"credit_bytes": 0}):
        raises(InvalidArgumentError, lambda: call("x", FIELDS, **credit))
    raises(DeadlineError, lambda: call("x", FIELDS, timeout=0))
    raises(InvalidArgumentError, lambda: call("x", "id U99"), "U99")
    raises(InvalidArgumentError, lambda: call("x", "id " + "VEC<" * 40 + "U8" + ">" * 40))
raises(InvalidArgumentError, lambda: session.open_consumer("x", FIELDS, settle="always"), "auto")
del failure
session.close()
nothing_is_left()
"""
    )


@pytest.mark.rule("B-14")
def test_each_outcome_reaches_python_with_its_cause(with_fake: Run) -> None:
    with_fake(
        PRODUCER
        + """
cases = [(1, refusal.value, NotAdmitted, "refusal", refusal) for refusal in SubmissionRefusal if refusal.name != "INVALID_BATCH"]
cases += [(1, 10 + defect.value, NotAdmitted, "defect", defect) for defect in BatchDefect]
cases += [(3, failure.value, ProcessingFailed, "failure", failure) for failure in ProcessingFailure]
cases += [(4, doubt.value, OutcomeUnknown, "uncertainty", doubt) for doubt in SubmissionUncertainty]
for result, cause, kind, name, value in cases:
    submission = producer.submit(ROWS)
    assert not submission.done() and submission.outcome is None
    raises(DeadlineError, lambda: submission.result(timeout=0))
    session.execute(f"outcome {submission.identity} {result} {cause}")
    assert submission.done()
    failure = raises(kind, submission.result, value.name)
    assert isinstance(failure, BatchFailed) and failure.outcome is submission.outcome
    outcome = submission.result(check=False)
    assert outcome is submission.outcome and not outcome.completed and outcome.result == result and outcome.message == "why not"
    assert getattr(outcome, name) is value and (outcome.refusal is SubmissionRefusal.INVALID_BATCH) == (name == "defect")
    given = [outcome.refusal, outcome.defect, outcome.failure, outcome.uncertainty]
    assert len([one for one in given if one is not None]) == (2 if name == "defect" else 1)
    assert "may have" in str(failure) or kind is NotAdmitted
submission = producer.submit(ROWS)
session.execute(f"outcome {submission.identity} 2 0")
assert submission.result().completed and submission.result() is submission.result()
del submission, failure, outcome, producer
session.close()
nothing_is_left()
"""
    )


@pytest.mark.rule("B-14")
def test_a_submission_holds_credit_until_its_outcome_is_taken(with_fake: Run) -> None:
    with_fake(
        PRODUCER
        + """
raises(InvalidArgumentError, lambda: producer.submit_ipc(b""))
first, second = producer.submit(ROWS), producer.submit_ipc(b"a stream")
assert producer.pending() == [first, second]
raises(DeadlineError, lambda: producer.submit(ROWS, timeout=0.05), "hold all the credit")
assert producer.pending() == [first, second], "nothing was submitted"
session.execute("outcome 2 2 0")
assert second.result().completed
third = producer.submit(ROWS, timeout=5)
del first, second, third
assert [one.identity for one in producer.pending()] == [1, 3], "forgetting the object loses nothing"
session.execute("outcome 1 2 0")
assert producer.submit(ROWS, timeout=5).identity == 4, "the oldest outcome is taken by itself"
"""
    )


def test_send_submits_and_waits(with_fake: Run) -> None:
    with_fake(
        PRODUCER
        + """
def resolve(identity, result):
    until(producer.pending)
    session.execute(f"outcome {identity} {result} 3")
thread = threading.Thread(target=resolve, args=(1, 2))
thread.start()
assert producer.send(ROWS).completed
thread.join()
thread = threading.Thread(target=resolve, args=(2, 1))
thread.start()
assert producer.send(producer.batch(ROWS), check=False).refusal is SubmissionRefusal.BUSY
thread.join()
failure = raises(DeadlineError, lambda: producer.send(ROWS, timeout=0.05))
assert producer.pending() == [failure.submission], "it was submitted, and is not lost"
"""
    )


@pytest.mark.rule("B-14")
def test_what_ends_a_send_says_whether_the_batch_was_submitted(with_fake: Run) -> None:
    with_fake(
        PRODUCER
        + INTERRUPT
        + """
import pickle
def told(failure):
    assert failure.submission.producer is producer
    return failure.submission.identity
over = CancelToken()
over.trigger()
assert raises(InvalidArgumentError, lambda: producer.send([{"id": -1}])).submission is None
assert raises(CancelledError, lambda: producer.send(ROWS, cancel=over)).submission is None
assert told(raises(DeadlineError, lambda: producer.send(ROWS, timeout=0.05))) == 1
raises(KeyboardInterrupt, lambda: interrupt(lambda: producer.send(ROWS)))
# There is no credit for more: each of these ends before it submitted anything.
assert raises(DeadlineError, lambda: producer.send(ROWS, timeout=0.05)).submission is None
assert raises(DeadlineError, lambda: producer.submit(ROWS, timeout=0.05)).submission is None
assert raises(DeadlineError, lambda: producer.submit_ipc(b"a stream", timeout=0.05)).submission is None
raises(KeyboardInterrupt, lambda: interrupt(lambda: producer.send(ROWS)))
first, second = producer.pending()
failure = raises(DeadlineError, lambda: first.result(timeout=0.05))
assert failure.submission is first
assert pickle.loads(pickle.dumps(failure)).submission is None, "it stays with this process"
raises(KeyboardInterrupt, lambda: interrupt(second.result))
session.execute("outcome 1 1 3")
session.execute("outcome 2 2 0")
assert raises(NotAdmitted, failure.submission.result).submission is first
assert second.result().completed
"""
    )


def test_what_is_no_batch_is_refused_before_anything_is_sent(with_fake: Run) -> None:
    with_fake(
        PRODUCER
        + """
for data, kind, words in (
    (b"stream", TypeError, "not bytes"), ("text", TypeError, "not str"),
    (7, TypeError, "not int"), ({"id": 1}, TypeError, "not dict"),
    ([7], TypeError, "row 0"), ([{"id": 1, "secret": b""}, {"id": 2}], InvalidArgumentError, 'row 1, column "secret"'),
    ([{"id": 1, "secret": b"", "nmae": "x"}], InvalidArgumentError, 'row 0, column "nmae"'),
    ([{"id": 2**32, "secret": b""}], InvalidArgumentError, 'row 0, column "id"'),
):
    raises(kind, lambda: producer.submit(data), words)
assert producer.pending() == [] and "batch" not in live() and "builder" not in live()
"""
    )


@pytest.mark.rule("B-16")
def test_a_handle_that_is_over_says_why(with_fake: Run) -> None:
    with_fake(
        PRODUCER
        + """
consumer = session.open_consumer("out", FIELDS)
for reason in ReopenReason:
    session.execute(f"reopen {reason.value}")
    for endpoint, call in ((producer, lambda: producer.submit(ROWS)), (consumer, consumer.next), (consumer, lambda: list(consumer))):
        failure = raises(ReopenRequiredError, call)
        assert failure.reason is reason and endpoint.state is EndpointState.REOPEN_REQUIRED
        expected = OpenRefusal.SCHEMA_MISMATCH if reason is ReopenReason.REFUSED else None
        assert failure.refusal == expected
"""
    )


def test_a_block_closes_its_producer_and_says_that_a_batch_failed(with_fake: Run) -> None:
    with_fake(
        PRODUCER
        + """
def submit_in_a_block(*outcomes):
    with producer:
        for number, outcome in enumerate(outcomes, 1):
            producer.submit(ROWS)
            session.execute(f"outcome {number} {outcome}")
raises(ProcessingFailed, lambda: submit_in_a_block("2 0", "3 1"))
assert producer.state is EndpointState.CLOSED and producer.pending() == []
raises(ClosedError, lambda: producer.submit(ROWS))
producer = session.open_producer("in", FIELDS)
raises(KeyError, lambda: exec("with producer:\\n  raise KeyError"))
assert producer.state is EndpointState.CLOSED
"""
    )


@pytest.mark.rule("B-15")
def test_a_delivery_has_its_rows_and_keeps_them(with_fake: Run) -> None:
    with_fake(
        CONSUMER
        + """
session.execute("deliver 2")
delivery = consumer.next()
assert delivery.identity == delivery.reference == bytes(15) + b"\\x01"
assert len(delivery) == 2
assert (delivery.source_relay, delivery.branch_fingerprint, delivery.execution_now) == ("relay", bytes(32), -1)
stream, batch = delivery.batch().ipc, delivery.batch()
assert stream.readonly and bytes(stream) == STREAM and delivery.batch() is batch and len(batch) == 2
rows = [{"id": 1, "name": "name", "secret": b"\\xff"}, {"id": 2, "name": None, "secret": b"\\xff"}]
assert delivery.rows() == batch.rows() == rows
assert delivery.ack() is Settlement.CONFIRMED is delivery.settlement
delivery.close()
raises(ClosedError, delivery.ack)
other = batch.ipc
assert bytes(stream) == bytes(other) == STREAM
del stream, other, delivery, batch, consumer
session.close()
nothing_is_left()
"""
    )


@pytest.mark.rule("B-2", "B-15")
@pytest.mark.parametrize(
    "order",
    [
        "session consumer delivery batch",
        "batch delivery consumer session",
        "consumer session batch delivery",
    ],
)
def test_everything_is_released_once_in_any_order(with_fake: Run, order: str) -> None:
    with_fake(
        CONSUMER
        + f"""
producer = session.open_producer("in", FIELDS)
submission = producer.submit(ROWS)
session.execute("deliver 2")
delivery = consumer.next()
batch, view = delivery.batch(), delivery.batch().ipc
delivery.ack()
things = dict(session=session, consumer=consumer, delivery=delivery, batch=batch, producer=producer)
del session, consumer, delivery, batch, producer
for name in {order!r}.split():
    thing = things.pop(name)
    if name != "batch":
        thing.close()
    del thing
    gc.collect()
assert bytes(view) == STREAM
del view, submission
things.clear()
nothing_is_left()
"""
    )


@pytest.mark.rule("B-2", "B-15")
def test_references_are_released_by_any_thread(with_fake: Run) -> None:
    with_fake(
        CONSUMER
        + """
for _ in range(50):
    session.execute("deliver 2")
def work(delivery):
    delivery.ack()
    bytes(delivery.batch().ipc), delivery.rows()
threads = [threading.Thread(target=work, args=(consumer.next(),)) for _ in range(50)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
threads.clear()
del thread, consumer
session.close()
nothing_is_left()
"""
    )


@pytest.mark.rule("B-15", "N-6")
def test_nothing_is_settled_by_itself_and_a_forgotten_delivery_is_told_of(with_fake: Run) -> None:
    with_fake(
        CONSUMER
        + """
import warnings
def told(call):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        call()
        gc.collect()
    assert all(issubclass(one.category, ResourceWarning) for one in caught)
    return [str(one.message) for one in caught]
def take(then=lambda delivery: None):
    session.execute("deliver 1")
    then(consumer.next())
before = fake.fake_executed()
messages = told(take)
assert len(messages) == 1 and "was not settled" in messages[0] and "ack()" in messages[0], messages
assert fake.fake_executed() == before + 1, "only the command"
def in_a_block(delivery):
    with delivery:
        delivery.rows()
for then in (Delivery.close, in_a_block, Delivery.ack, Delivery.retry, lambda delivery: delivery.reject("no")):
    assert told(lambda: take(then)) == []
"""
    )


@pytest.mark.rule("B-15", "EC-4")
def test_a_settlement_that_is_not_confirmed_is_an_error_unless_asked(with_fake: Run) -> None:
    with_fake(
        CONSUMER
        + """
def taken():
    session.execute("deliver 1")
    return consumer.next()
for settlement in Settlement:
    session.execute(f"settle {settlement.value}")
    for name, arguments in (("ack", ()), ("retry", ()), ("reject", ("because",))):
        assert getattr(taken(), name)(*arguments, check=False) is settlement
        if settlement is not Settlement.CONFIRMED:
            failure = raises(SettlementFailed, lambda: getattr(taken(), name)(*arguments), settlement.name)
            assert failure.settlement is settlement
session.execute("settle 1")
delivery = taken()
for reason in ("", "x" * 1025, "\\ud800"):
    raises(InvalidArgumentError, lambda: delivery.reject(reason))
raises(TypeError, lambda: delivery.reject(b"x"))
raises(DeadlineError, lambda: delivery.ack(timeout=0))
assert delivery.settlement is None
for code, kind in ((4, UncertainError), (5, RejectedError)):
    session.execute(f"settle {100 + code}")
    raises(kind, delivery.ack)
"""
    )


@pytest.mark.rule("B-15")
def test_a_block_settles_by_itself_only_when_that_was_asked_for(with_fake: Run) -> None:
    with_fake(
        SESSION
        + """
consumer = session.open_consumer("out", FIELDS, settle="auto")
def taken():
    session.execute("deliver 1")
    return consumer.next()
with taken() as delivery:
    pass
assert delivery.settlement is Settlement.CONFIRMED
session.execute("settle 2")
with taken() as delivery:
    pass
assert delivery.settlement is Settlement.STALE_REFERENCE, "it comes again, and the loop goes on"
delivery = taken()
def fails():
    with delivery:
        raise KeyError("the block's own")
raises(KeyError, fails, "the block's own")
assert delivery.settlement is Settlement.STALE_REFERENCE, "the retry was asked for and is over already"
session.execute("settle 105")
raises(KeyError, lambda: exec("with taken():\\n  raise KeyError"))
session.execute("settle 1")
before = fake.fake_executed()
with taken() as delivery:
    delivery.reject("bad")
assert fake.fake_executed() == before + 2, "the command and the rejection"
with taken() as delivery:
    delivery.close()
assert delivery.settlement is None
"""
    )


@pytest.mark.rule("B-16")
def test_a_consumer_is_iterated_until_it_is_closed_whatever_interrupts_it(with_fake: Run) -> None:
    with_fake(
        CONSUMER
        + """
session.execute("deliver 1")
session.execute("interrupt")
raises(InterruptedReadError, consumer.next)
session.execute("interrupt")
seen = []
def read():
    for delivery in consumer:
        seen.append(delivery.identity)
        delivery.ack()
thread = threading.Thread(target=read)
thread.start()
session.execute("deliver 1")
until(lambda: len(seen) == 2 and fake.fake_waiting() == 1)
consumer.close()
thread.join()
raises(ClosedError, consumer.next)
with consumer:
    pass
"""
    )


@pytest.mark.parametrize(
    "call",
    [
        "consumer.next",
        "lambda: producer.submit(ROWS)",
        "submission.result",
        "lambda: delivery.ack()",
    ],
    ids=["next", "submit", "result", "ack"],
)
def test_ctrl_c_ends_a_waiting_call_and_the_object_goes_on(with_fake: Run, call: str) -> None:
    with_fake(
        PRODUCER
        + INTERRUPT
        + f"""
consumer = session.open_consumer("out", FIELDS)
session.execute("deliver 1")
delivery = consumer.next()
submission, other = producer.submit(ROWS), producer.submit(ROWS)
if {"ack" in call}:
    session.execute("settle-waits")
raises(KeyboardInterrupt, lambda: interrupt({call}))
session.execute("deliver 2")
with consumer.next() as two:
    assert len(two) == 2
for one in (submission, other):
    session.execute(f"outcome {{one.identity}} 2 0")
    assert one.result().completed
assert producer.submit(ROWS).identity == 3
delivery.ack(check=False)
session.execute("deliver 3")
consumer.next().ack(check=False)
"""
    )

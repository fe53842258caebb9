"""Ctrl-C, other signals, forks and the interpreter's exit."""

from __future__ import annotations

import subprocess
from collections.abc import Callable

import pytest

Run = Callable[[str], subprocess.CompletedProcess[str]]

INTERRUPT = """
def interrupt(call, number=signal.SIGINT):
    \"\"\"Makes the call, and sends a signal once it waits in the library.\"\"\"
    sent = []
    def send():
        until(lambda: fake.fake_waiting() > 0)
        sent.append(time.monotonic())
        os.kill(os.getpid(), number)
    thread = threading.Thread(target=send)
    thread.start()
    try:
        return call()
    finally:
        thread.join()
        took = time.monotonic() - sent[0]
        print(f"{took:.3f} s")
        assert took < 2, "the call did not end in time"

"""

CALLS = {
    "connect": 'lambda: connect("http://wait")',
    "execute": 'lambda: session.execute("wait")',
    "next_event": "session.next_event",
}


@pytest.mark.unix
@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_ctrl_c_ends_a_waiting_call_and_the_session_goes_on(with_fake: Run, call: str) -> None:
    done = with_fake(
        INTERRUPT
        + f"""
session = connect("http://fake")
try:
    interrupt({call})
except KeyboardInterrupt:
    pass
else:
    raise AssertionError("it was swallowed")
assert session.execute("x").completed
session.execute("rows s 1 2")
assert len(session.next_event()) == 2
session.close()
nothing_is_left()
"""
    )
    assert float(done.stdout.split()[0]) < 2


@pytest.mark.unix
def test_a_handler_that_does_not_raise_disturbs_no_call(with_fake: Run) -> None:
    with_fake(
        INTERRUPT
        + """
session = connect("http://fake")
seen = []
signal.signal(signal.SIGUSR1, lambda *_: (seen.append(1), session.execute("rows s 1 2")))
event = interrupt(lambda: session.next_event(timeout=20), signal.SIGUSR1)
assert isinstance(event, Rows) and seen == [1]
"""
    )


@pytest.mark.unix
def test_a_handler_that_does_not_raise_leaves_the_deadline_where_it_was(with_fake: Run) -> None:
    with_fake(
        INTERRUPT
        + """
session = connect("http://fake")
signal.signal(signal.SIGUSR1, lambda *_: None)
started = time.monotonic()
try:
    interrupt(lambda: session.execute("wait", timeout=0.5), signal.SIGUSR1)
except DeadlineError as failure:
    assert failure.reference == "reference-1"
else:
    raise AssertionError
assert 0.4 < time.monotonic() - started < 2
"""
    )


@pytest.mark.unix
def test_another_thread_is_left_alone_by_ctrl_c(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        got = []
        thread = threading.Thread(target=lambda: got.append(session.next_event()))
        thread.start()
        until(lambda: fake.fake_waiting() == 1)
        try:
            os.kill(os.getpid(), signal.SIGINT)
            time.sleep(5)
        except KeyboardInterrupt:
            pass
        session.execute("rows s 1 2")
        thread.join()
        assert len(got[0]) == 2
        """
    )


def test_the_interpreter_exits_cleanly_while_daemon_threads_wait(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        calls = [lambda: session.execute("wait"), session.next_event, lambda: connect("http://wait")]
        for call in calls:
            threading.Thread(target=call, daemon=True).start()
        until(lambda: fake.fake_waiting() == 3)
        """
    )


ARRIVALS = """
import os, signal, threading, time
import nervix_ffi
from nervix_ffi.testing import LoopbackNode

FIELDS = "item STRING, cents I64"
ROWS = [{"item": "lamp", "cents": 1}]


def interrupted(call, arrive):
    '''Makes a call that waits, raises in it, and has its result arrive in the same moment.'''
    def send():
        time.sleep(0.06)
        os.kill(os.getpid(), signal.SIGINT)
        arrive()
    thread = threading.Thread(target=send)
    thread.start()
    try:
        call()
    except KeyboardInterrupt:
        return
    finally:
        thread.join()
    raise AssertionError("it was swallowed")


with LoopbackNode(load=nervix_ffi.testing.SHOP_GRAPH) as node, nervix_ffi.connect(node.uri, domain="shop") as session:
    def publish():
        node.publish("sales", ROWS, domain="shop")

    for _ in range(5):
        with session.subscribe("sales") as sales:
            interrupted(sales.next, publish)
            assert sales.next(timeout=30).rows() == ROWS
        with session.open_consumer("ledger", FIELDS) as consumer, session.open_producer("till", FIELDS) as producer:
            consumer.next(timeout=30).ack()  # What the subscription was for.
            interrupted(consumer.next, publish)
            consumer.next(timeout=30).ack()
            node.control("delay", kind="SubmitBatchRequest", when="after")
            submission = producer.submit(ROWS)
            interrupted(submission.result, lambda: node.control("release"))
            assert submission.result(timeout=30).completed
            consumer.next(timeout=30).ack()
"""


@pytest.mark.unix
@pytest.mark.rule("S-9", "EC-2", "B-14")
def test_what_arrives_while_a_signal_handler_raises_is_there_for_the_next_call(
    run_python: Run,
) -> None:
    run = run_python(ARRIVALS)
    assert (run.returncode, run.stderr) == (0, "")

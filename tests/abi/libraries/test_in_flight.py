"""``InFlight``, and the flushes and warnings of a producer, on every library."""

from __future__ import annotations

import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from typing import Any

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S, BackgroundCall, eventually, wait
from tests.support.endpoints import override_reply

SUBMIT = "SubmitBatchRequest"
ROWS = [{"item": "lamp", "cents": 4200}] * 2


def reports(caplog: pytest.LogCaptureFixture) -> list[tuple[int, int]]:
    """Return the failed and the unknown batches of each warning."""
    extras = (vars(record) for record in caplog.records)
    return [(extra["failed"], extra["unknown"]) for extra in extras if "unknown" in extra]


@pytest.mark.rule("P-4", "P-7", "B-14")
def test_slow_batch_is_overtaken(nervix: Any, node: LoopbackNode, session: Any) -> None:
    with session.open_producer("till", credit_batches=2) as till:
        batches = nervix.InFlight(till)
        node.control("delay", kind=SUBMIT, when="after")
        batches.submit(ROWS, "slow")
        wait(node, held=1)
        override_reply(node, SUBMIT, "Rejected")
        for tag in (None, None, "last"):
            batches.submit(till.batch(ROWS).ipc, tag, timeout=TIMEOUT_S)
        finished = [batches.next(timeout=TIMEOUT_S) for _ in range(3)]
        assert [tag for tag, _ in finished] == [None, None, "last"]
        assert finished[0][1].failure.name == "REJECTED"
        assert (batches.poll(), len(batches)) == ([], 1)
        with pytest.raises(nervix.DeadlineError):
            batches.next(timeout=0)
        node.control("release")
    [(tag, outcome)] = batches.poll()  # The block waited for it, and raised nothing.
    assert (tag, outcome.completed, len(batches)) == ("slow", True, 0)
    assert batches.counts == nervix.RowCounts(completed=6, failed=2)


def test_close_returns_the_rest(nervix: Any, node: LoopbackNode, session: Any) -> None:
    with session.open_producer("till", credit_batches=1) as till:
        batches = nervix.InFlight(till)
        batches.submit(ROWS, "done")
        till.flush()
        node.control("delay", kind=SUBMIT, when="after")
        batches.submit(ROWS, "held")
        wait(node, held=1)
        with pytest.raises(nervix.DeadlineError):
            batches.submit(ROWS, "never sent", timeout=0)
        rest = [(tag, outcome.result.name) for tag, outcome in batches.close(0)]
        assert rest == [("done", "COMPLETED"), ("held", "OUTCOME_UNKNOWN")]
        node.control("release")
        till.send(ROWS, timeout=TIMEOUT_S)
        for call in (batches.next, lambda: batches.submit(ROWS, "late")):
            with pytest.raises(nervix.ClosedError):
                call()
    assert (batches.close(), batches.counts) == ([], nervix.RowCounts(completed=2, unknown=2))


@pytest.mark.parametrize("is_returned", [False, True])
def test_block_raises_for_failures_that_were_not_returned(
    nervix: Any,
    node: LoopbackNode,
    session: Any,
    caplog: pytest.LogCaptureFixture,
    is_returned: bool,
) -> None:
    override_reply(node, SUBMIT, "Rejected")
    expected = nullcontext() if is_returned else pytest.raises(nervix.errors.ProcessingFailed)
    with session.open_producer("till") as till:
        with expected, nervix.InFlight(till) as batches:
            batches.submit(ROWS, "failed")
            if is_returned:
                batches.next(timeout=TIMEOUT_S)
            batches.submit(ROWS, "completed")
        assert batches.counts == nervix.RowCounts(completed=2, failed=2)
        with pytest.raises(nervix.ClosedError):
            batches.submit(ROWS, "late")
    tags = {tag for tag, _ in batches.poll()}
    assert tags == ({"completed"} if is_returned else {"failed", "completed"})
    assert reports(caplog) == []


def test_block_raises_the_least_certain_failure(
    nervix: Any, node: LoopbackNode, session: Any
) -> None:
    till = session.open_producer("till")
    with pytest.raises(nervix.OutcomeUnknown) as raised, nervix.InFlight(till) as batches:  # noqa: PT012
        for reply in ("Draining", "OwnerLost", "Rejected"):
            override_reply(node, SUBMIT, reply)
            batches.submit(ROWS, reply)
            till.flush()
    assert raised.value.count == 3
    till.close()


def test_small_batch_does_not_pass_one_that_waits_for_credit(
    nervix: Any, node: LoopbackNode, session: Any
) -> None:
    with session.open_producer("till", credit_batches=4, credit_bytes=8192) as till:
        large = [{"item": "x" * 5000, "cents": 1}]
        node.control("delay", kind=SUBMIT, when="after")
        till.submit(large)
        waiting = BackgroundCall(lambda: till.submit(large, timeout=TIMEOUT_S))

        def is_refused() -> bool:
            """Until the large batch has begun to wait, a small one may pass."""
            with suppress(nervix.DeadlineError):
                till.submit(ROWS, timeout=0.1).result(timeout=TIMEOUT_S)
                return False
            return True

        wait(node, held=1)
        eventually(is_refused)
        node.control("release")
        assert waiting.result().result(timeout=TIMEOUT_S).completed


def test_block_that_raises_logs_the_rest_once(
    nervix: Any,
    node: LoopbackNode,
    session: Any,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail() -> None:
        with nervix.InFlight(till) as batches:
            override_reply(node, SUBMIT, "Rejected")
            batches.submit(ROWS, "failed")
            till.flush()
            node.control("delay", kind=SUBMIT, when="after")
            batches.submit(ROWS, "held")
            wait(node, held=1)
            raise ZeroDivisionError

    monkeypatch.setattr(f"{nervix.__name__}._native.shutdown.EXIT_FLUSH_TIMEOUT_S", 0.01)
    with session.open_producer("till") as till:
        with pytest.raises(ZeroDivisionError):
            fail()
        assert reports(caplog) == [(1, 1)]
        node.control("release")
    gc.collect()
    assert reports(caplog) == [(1, 1)]


def test_threads_get_each_batch_once(nervix: Any, session: Any) -> None:
    def collect() -> None:
        with suppress(nervix.ClosedError):
            while True:
                tags.append(batches.next(timeout=TIMEOUT_S)[0])

    tags: list[int] = []
    with session.open_producer("till", credit_batches=4) as till:
        batches = nervix.InFlight(till)
        collectors = [BackgroundCall(collect) for _ in range(3)]
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(batches.submit, [ROWS] * 60, range(60)))
        tags.extend([tag for tag, _ in batches.close(TIMEOUT_S)])
        for collector in collectors:
            collector.result()
    assert sorted(tags) == list(range(60))


def test_discarded_failure_is_logged(
    nervix: Any, node: LoopbackNode, session: Any, caplog: pytest.LogCaptureFixture
) -> None:
    override_reply(node, SUBMIT, "Rejected", count=2)
    with session.open_producer("till") as till:
        batches = nervix.InFlight(till)
        for tag in range(3):
            batches.submit(ROWS, tag)
            till.flush()
    batches.next()
    del batches
    gc.collect()
    assert reports(caplog) == [(1, 0)]


@pytest.mark.rule("B-14")
def test_every_waiting_flush_raises(
    nervix: Any, node: LoopbackNode, session: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    waiting: list[bool] = []
    till = session.open_producer("till")

    def announce(pointer: object, original: Any = till._ledger.handle) -> object:
        waiting.append(True)
        return original(pointer)

    node.control("drop_reply", kind=SUBMIT)
    submission = till.submit(ROWS)
    wait(node, batches=1)
    monkeypatch.setattr(till._ledger, "handle", announce)
    calls = [BackgroundCall(call) for call in (till.flush, till.flush, submission.result)]
    eventually(lambda: len(waiting) == len(calls))
    node.control("cut")
    for call in calls:
        with pytest.raises(nervix.errors.OutcomeUnknown) as caught:
            call.result()
        assert caught.value.count == 1
    till.close(timeout=TIMEOUT_S)


def test_load_raises_once(nervix: Any, node: LoopbackNode, session: Any) -> None:
    with session.open_producer("till") as till:
        override_reply(node, SUBMIT, "Rejected")
        with pytest.raises(nervix.errors.ProcessingFailed) as caught:
            till.load([till.batch(ROWS)] * 3, ordered=True)
        result = caught.value.load_result
        assert result.counts == nervix.RowCounts(completed=4, failed=2)
        assert till.load(ROWS * 3, resume=result) == result, "it raises only for rows that it sent"


def test_next_call_logs_a_failure(
    node: LoopbackNode, session: Any, caplog: pytest.LogCaptureFixture
) -> None:
    override_reply(node, SUBMIT, "Rejected")
    with session.open_producer("till") as till:
        submission = till.submit(ROWS)
        eventually(lambda: till.send(ROWS) and reports(caplog))
        submission.result(check=False)
    assert reports(caplog) == [(1, 0)]


def test_failures_beyond_the_first_hundred_are_only_counted(
    nervix: Any, node: LoopbackNode, session: Any
) -> None:
    override_reply(node, SUBMIT, "Rejected", count=130)
    till = session.open_producer("till")
    batch = till.batch(ROWS)
    submissions = [till.submit(batch) for _ in range(130)]
    eventually(lambda: all(submission.done() for submission in submissions))
    assert till.pending() == submissions[:100]
    for submission in submissions[:110]:
        submission.result(check=False)
    assert till.pending() == [], "the producer kept the others"
    with pytest.raises(nervix.errors.ProcessingFailed) as caught:
        till.flush(timeout=TIMEOUT_S)
    assert caught.value.count == 20
    submissions[-1].result(check=False)
    till.close(timeout=TIMEOUT_S)

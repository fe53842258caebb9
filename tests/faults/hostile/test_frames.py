"""An invalid frame ends the session and is never used as a reply. The next call reconnects."""

from __future__ import annotations

import base64

import pytest

import nervix_ffi
from nervix_ffi.enums import EventKind, Origin
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    REQUEST_TIMEOUT_S,
    RETRY_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_executions,
    counts,
    is_gap,
    next_event,
    publish,
    read_ids,
    wait,
    wait_for_restore,
)

CREATE = "CREATE SCHEMA made (id U32);"

#: Each corruption, with the rule that it violates.
CORRUPTIONS = {
    "identifier": "F-3",
    "root_offset": "F-3",
    "inner_offset": "F-3",
    "vtable": "F-3",
    "oversize": "F-3",
    "truncated": "F-3",
    "short": "F-3",
    "empty": "F-3",
    "nesting": "F-3",
    "tables": "F-3",
    "apparent_size": "F-3",
    "utf8": "F-3",
    "union_tag": "F-4",
    "union_none": "F-4",
    "reply_tag": "F-4",
    "disposition_tag": "F-4",
    "enum": "F-4",
    "required": "F-4",
    "required_scalar": "F-4",
    "zero": "F-4",
    "empty_vector": "F-4",
    "compressed": "T-1",
}

PARTS = [
    "other_request",
    "other_total",
    "total_above_limit",
    "first_offset",
    "offset_gap",
    "offset_overlap",
    "empty_chunk",
    "overrun",
    "nested_part",
    "not_a_reply",
    "other_reply",
    "malformed",
]


def test_all_corruptions_are_covered(node: LoopbackNode) -> None:
    from nervix_ffi.testing import LoopbackError

    with pytest.raises(LoopbackError) as caught:
        node.control("corrupt", what="nothing")
    listed = str(caught.value).split("one of ")[1].split(", not `")[0].split(", ")
    assert {*listed, "compressed"} == set(CORRUPTIONS)
    with pytest.raises(LoopbackError) as caught:
        node.control("parts", bad="nothing")
    listed = str(caught.value).split("one of ")[1].split(", not `")[0].split(", ")
    assert set(listed) == {*PARTS, "unfinished"}


def check_violation(node: LoopbackNode, outcome: nervix_ffi.Outcome) -> None:
    """Check that the client reset one session and recovered the command on the next."""
    assert outcome.completed
    assert outcome.origin == Origin.RECOVERED
    assert count_executions(node, outcome.reference) == 1
    stats = counts(node)["sessions"]
    assert stats["opened"] == 2
    assert stats["ended"]["end_stream"] == stats["ended"]["server"] == 0
    assert stats["ended"]["reset"] + stats["ended"]["lost"] == 1


@pytest.mark.rule("F-3", "F-4", "F-8", "T-1", "E-3", "D-6", "SM-1")
@pytest.mark.parametrize("what", CORRUPTIONS)
def test_command_recovers_from_corrupt_reply(
    node: LoopbackNode, session: nervix_ffi.Session, what: str
) -> None:
    node.control("corrupt", what=what, kind="CommandOutcome")
    check_violation(node, session.execute(CREATE, timeout=TIMEOUT_S))


@pytest.mark.rule("F-7", "F-8", "E-3")
@pytest.mark.parametrize("bad", PARTS)
def test_command_recovers_from_invalid_parts(
    node: LoopbackNode, session: nervix_ffi.Session, bad: str
) -> None:
    node.control("parts", bad=bad, kind="CommandOutcome")
    check_violation(node, session.execute(CREATE, timeout=TIMEOUT_S))


@pytest.mark.rule("F-7", "D-4")
def test_unfinished_parts_time_out(node: LoopbackNode) -> None:
    with connect(node, request_timeout=REQUEST_TIMEOUT_S) as session:
        node.control("parts", bad="unfinished", kind="CommandOutcome")
        check_violation(node, session.execute(CREATE, timeout=TIMEOUT_S))


@pytest.mark.rule("F-8", "B-7", "S-7")
@pytest.mark.parametrize("what", CORRUPTIONS)
def test_corrupt_notice_interrupts_subscription(
    node: LoopbackNode, session: nervix_ffi.Session, what: str
) -> None:
    with session.subscribe("readings", name="kept") as subscription:
        waiting = BackgroundCall(lambda: next_event(subscription))
        node.control("corrupt", what=what, kind="ServerNotice")
        node.control("notice", message="corrupt")
        gap = waiting.result()
        assert is_gap(gap, EventKind.INTERRUPTED)
        assert gap.generation == subscription.generation
        wait_for_restore(node)
        publish(node, 1)
        assert read_ids(subscription, 1) == [1]
        stats = counts(node)["sessions"]["ended"]
        assert stats["end_stream"] == 0


@pytest.mark.rule("F-3", "F-4", "F-8")
@pytest.mark.parametrize(
    "what", ["identifier", "inner_offset", "union_tag", "truncated", "required"]
)
def test_corrupt_rows_are_not_delivered(
    node: LoopbackNode, session: nervix_ffi.Session, what: str
) -> None:
    with session.subscribe("readings") as subscription:
        node.control("corrupt", what=what, kind="SubscriptionRows", nth=2)
        publish(node, 1)
        publish(node, 2)
        assert read_ids(subscription, 1) == [1]
        assert is_gap(next_event(subscription), EventKind.INTERRUPTED)
        wait_for_restore(node)
        publish(node, 3)
        assert read_ids(subscription, 1) == [3]


@pytest.mark.rule("F-8", "C-4")
def test_violation_ends_all_requests_in_flight(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    node.control("delay", kind="SuggestRequest", when="after", count=5)
    suggestions = [
        BackgroundCall(lambda: session.suggest("SHOW ", timeout=TIMEOUT_S)) for _ in range(5)
    ]
    node.control("delay", kind="CommandRequest", when="after")
    command = BackgroundCall(lambda: session.execute(CREATE, timeout=TIMEOUT_S))
    wait(node, held=6)
    node.control("inject", frame=base64.b64encode(b"\0\0\0\0NOPE").decode())
    for call in suggestions:
        with pytest.raises(nervix_ffi.errors.ProtocolError):
            call.result()
    outcome = command.result()
    assert outcome.completed
    assert count_executions(node, outcome.reference) == 1
    assert session.suggest("SHOW ", timeout=TIMEOUT_S) is not None


@pytest.mark.rule("F-8")
def test_corrupt_first_frame_fails_connect(
    node: LoopbackNode,
) -> None:
    node.control("corrupt", what="union_tag", kind="LeadershipObserved")
    with pytest.raises(nervix_ffi.ConnectError):
        connect(node)
    with connect(node) as session:
        assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed
    assert counts(node)["sessions"]["ended"]["end_stream"] == 0


@pytest.mark.rule("F-8", "D-4")
def test_persistent_corruption_exhausts_retries(
    node: LoopbackNode,
) -> None:
    with connect(node, retry_timeout=RETRY_TIMEOUT_S) as session:
        node.control("corrupt", what="identifier", kind="CommandOutcome", count=100_000)
        with pytest.raises(nervix_ffi.UncertainError) as caught:
            session.execute(CREATE, timeout=TIMEOUT_S)
        node.control("clear")
        execution = caught.value.execution
        assert execution is not None
        assert execution.run(timeout=TIMEOUT_S).origin == Origin.RECOVERED
        assert count_executions(node, execution.reference) == 1

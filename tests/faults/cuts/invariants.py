"""Invariants that compare the host's history with the node's trace and counters."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

from nervix_ffi.enums import SubmissionResult, SubmissionUncertainty
from nervix_ffi.testing import LoopbackNode
from tests.faults.cuts.host import BATCHES, History, Host, Resource, opens_resource
from tests.faults.cuts.sites import frames
from tests.support import TIMEOUT_S

#: Requests that must precede a transaction's reattachment (D-5).
CLOCKS, SUBSCRIPTIONS = "AttachDomainClockRequest", "SubscribeRequest"

#: (statement count, position) of each append (X-2).
APPENDS = [(1, 0), (2, 1)]
COMMITTED_AT = 3


def check(host: Host, sizes: list[int]) -> None:
    """Check all invariants. ``sizes`` are the encoded batch sizes."""
    node, history = host.node, host.history
    counts = wait_until_idle(node)
    received = received_batches(host, sizes)
    processed = [number for batch in received for number in host.ids(batch)]
    check_commands(host, counts)
    check_transaction(host, counts)
    check_submissions(host, received)
    check_deliveries(host, processed)
    check_gaps(host)
    check_row_continuity(host, processed)
    check_restore_order(host)
    assert counts["forbidden_in_transaction"] == {}, counts["forbidden_in_transaction"]
    assert counts["batches"]["forbidden_resends"] == 0
    # A half-close would revert a transaction.
    assert counts["sessions"]["ended"]["end_stream"] == 0
    # No malformed frame, duplicate ID, cancelled batch or credit overrun (F-6, C-5, P-7, P-4).
    assert counts["violations"] == {}
    sessions = {entry["session"] for entry in host.trace.entries}
    # One initial session and one per fault, each possibly redirected to the leader.
    assert len(sessions) <= 2 * (1 + len(history.injected)), f"{len(sessions)} sessions"


def wait_until_idle(node: LoopbackNode) -> dict[str, Any]:
    """Wait until the node has no client resources, and return its counters."""
    names = [
        "sessions",
        "connections",
        "subscriptions",
        "clocks",
        "producers",
        "consumers",
        "parked_reads",
        "outstanding_batches",
        "held",
        "blocked_publications",
    ]
    return node.wait(timeout=TIMEOUT_S, **dict.fromkeys(names, 0))


def requests(host: Host, kind: str | None = None) -> Iterator[dict[str, Any]]:
    """Yield the requests that the node received, in order."""
    return (
        entry
        for entry in frames(host.trace.entries)
        if entry["direction"] == "in" and kind in (None, entry["kind"])
    )


def check_commands(host: Host, counts: dict[str, Any]) -> None:
    """Each command keeps its reference and executes exactly once (E-2, E-3, D-4, N-4)."""
    known = set()
    for command in host.history.commands:
        assert command.outcome is not None
        assert command.outcome.completed, command
        assert len(set(command.references)) == 1, command
        reference = command.references[0]
        known.add(reference)
        times = counts["executed"].get(reference, 0)
        # Read-only commands may execute more than once.
        assert times >= 1 if command.query.startswith("SHOW") else times == 1, (command, times)
    sent: dict[str, set[int | None]] = defaultdict(set)
    for request in requests(host, "CommandRequest"):
        sent[request["reference"]].add(request["position"])
    assert set(sent) == known
    for reference, positions in sent.items():
        assert len(positions) == 1, f"{reference} was sent at {positions}"
    for kind, name in [
        ("SCHEMA", "outside"),
        ("SCHEMA", "made"),
        ("RELAY", "made_rows"),
        ("RELAY", "more_rows"),
        ("RELAY", "after"),
    ]:
        host.node.control("execute", domain=host.domain, statement=f"SHOW CREATE {kind} {name};")


def check_transaction(host: Host, counts: dict[str, Any]) -> None:
    """One transaction commits exactly its appends; any others are reverted (X-1 to X-6)."""
    known = {
        entry["id"]: entry for entry in host.node.transactions() if entry["domain"] == host.domain
    }
    assert sorted(known) == sorted(host.history.transactions)
    transactions = [known[identity] for identity in host.history.transactions]
    assert [entry["state"] for entry in transactions] == ["REVERTED"] * (len(transactions) - 1) + [
        "COMMITTED"
    ]
    begin = max(
        number for number, command in enumerate(host.history.commands) if command.query == "BEGIN;"
    )
    appends = [host.history.commands[begin + 1], host.history.commands[begin + 2]]
    expected = [
        (command.references[0], statement)
        for command in appends
        for statement in command.query.split(";")
        if statement
    ]
    assert [
        (entry["reference"], entry["statement"].rstrip(";").strip())
        for entry in transactions[-1]["operations"]
    ] == [(reference, statement.strip()) for reference, statement in expected]
    assert (transactions[-1]["accepted"], transactions[-1]["applied"]) == (
        COMMITTED_AT,
        COMMITTED_AT,
    )
    positions = {
        request["reference"]: request["position"] for request in requests(host, "CommandRequest")
    }
    for command, (statements, position) in zip(appends, APPENDS):
        reference = command.references[0]
        assert reference is not None
        assert counts["applied"][reference] == statements
        assert positions[reference] == position
        assert command.outcome is not None
        assert command.outcome.preview is not None
        assert command.outcome.preview.position == position + statements


def check_submissions(host: Host, received: dict[int, dict[str, Any]]) -> None:
    """Each submission has one outcome, consistent with the node's (P-5, P-8, B-14, N-8)."""
    outcomes = host.history.submissions
    assert sorted(outcomes) == list(range(len(BATCHES)))
    delivered = {number for attempt in host.history.attempts for number in attempt.ids}
    for batch, outcome in outcomes.items():
        at_node = received.get(batch)
        assert at_node is None or at_node["received"] == 1
        if outcome.result == SubmissionResult.COMPLETED:
            assert at_node is not None
            assert at_node["outcomes"] == ["Completed"]
            assert set(host.ids(batch)) <= delivered
        elif outcome.result == SubmissionResult.NOT_ADMITTED:
            assert at_node is None or "Completed" not in at_node["outcomes"]
            assert not set(host.ids(batch)) & delivered
        else:
            assert outcome.result == SubmissionResult.OUTCOME_UNKNOWN
            assert outcome.uncertainty == SubmissionUncertainty.SESSION_LOST
            assert any(fault.kind == "cut" for fault in host.history.injected)


def received_batches(host: Host, sizes: list[int]) -> dict[int, dict[str, Any]]:
    """Return this run's batches in order of receipt, identified by size."""
    new = host.node.batches()[host.batches_before :]
    received = {sizes.index(entry["bytes"]): entry for entry in new}
    assert len(received) == len(new)
    return received


def check_deliveries(host: Host, processed: list[int]) -> None:
    """Batches are redelivered until acknowledged, never after (EC-4 to EC-6, B-15, B-16, N-6)."""
    references: dict[str, list[str]] = defaultdict(list)
    settled: dict[str, str] = {}
    acknowledged: set[str] = set()
    identity_of: dict[str, str] = {}
    for entry in host.trace.entries:
        if entry["what"] == "delivered":
            identity = entry["identity"]
            assert identity not in acknowledged, "an acknowledged batch was redelivered"
            references[identity].append(entry["reference"])
            identity_of[entry["reference"]] = identity
        elif entry["what"] == "settled" and entry["settlement"] == "Confirmed":
            assert entry["reference"] not in settled
            settled[entry["reference"]] = entry["decision"]
            if entry["decision"] == "Ack":
                acknowledged.add(identity_of[entry["reference"]])
    assert acknowledged == set(references)
    contents: dict[str, list[int]] = {}
    for attempt in host.history.attempts:
        assert contents.setdefault(attempt.identity, attempt.ids) == attempt.ids
        last = references[attempt.identity][-1] == attempt.reference
        decision = settled.get(attempt.reference)
        if attempt.result == "acknowledged":
            assert decision == "Ack"
        elif attempt.result == "retried":
            assert decision == "Retry"
        elif attempt.result == "perhaps acknowledged":
            assert decision in (None, "Ack")
        elif attempt.result == "perhaps retried":
            assert decision in (None, "Retry")
        else:
            assert decision is None
        assert last == (decision == "Ack")
    # Nothing was acknowledged that the host did not see.
    assert set(contents) == set(references)
    assert sorted(number for ids in contents.values() for number in ids) == sorted(processed)


def check_gaps(host: Host) -> None:
    """Exactly the interrupted resources report a gap (B-7, B-9, B-16, S-7, K-5)."""
    history = host.history
    cuts = [fault for fault in history.injected if fault.kind == "cut"]
    for resource in history.resources.values():
        reopened = {
            request["session"]
            for request in requests(host)
            if opens_resource(request, resource, host.domain) and request["step"] > resource.opened
        }
        minimum = sum(resource in fault.resources for fault in cuts)
        # A cut during an open, a close or a recovery may or may not cause a gap.
        edges = (
            sum(resource.opened <= fault.step <= (resource.closing or fault.step) for fault in cuts)
            - minimum
        )
        if resource.kind == "transaction":
            assert resource.gaps == 0
        elif resource.kind == "subscription":
            # A redirect also causes a gap. A second loss before reopening extends the same gap.
            assert (
                max(minimum, bool(reopened)) <= resource.gaps <= len(reopened) + minimum + edges
            ), (
                resource,
                reopened,
                minimum,
                edges,
            )
        else:
            assert minimum <= resource.gaps <= minimum + edges, (resource, minimum, edges)


def check_row_continuity(host: Host, processed: list[int]) -> None:
    """No row is repeated, and none is missing between two gaps (S-3, S-5, S-7, N-1)."""
    for name, order in (("news", host.history.published), ("watched", processed)):
        index_by_id = {number: at for at, number in enumerate(order)}
        seen = host.history.rows[name]
        read = [row for row in seen if row is not None]
        assert [index_by_id[number] for _, number in read] == sorted(
            {index_by_id[number] for _, number in read}
        )
        for before, after in pairwise(seen):
            if before is not None and after is not None:
                assert after[0] == before[0]
                assert index_by_id[after[1]] == index_by_id[before[1]] + 1, (
                    f"{name}: {after} follows {before} without a gap"
                )
        if not host.history.injected and None not in seen:
            assert [number for _, number in read] == order
    for earlier, later in pairwise(host.history.ticks):
        if earlier is not None and later is not None:
            assert later > earlier


def check_restore_order(host: Host) -> None:
    """Reconnects restore clocks, subscriptions, then the transaction (D-1, D-5, L-3)."""
    sessions: dict[int, list[dict[str, Any]]] = defaultdict(list)
    for request in requests(host):
        sessions[request["session"]].append(request)
    begins = {
        command.references[0] for command in host.history.commands if command.query == "BEGIN;"
    }
    for number, (session, sent) in enumerate(sessions.items()):
        in_transaction = False
        for request in sent:
            if request["kind"] == "AttachTransactionRequest" or request.get("reference") in begins:
                in_transaction = True
            assert request.get("position") is None or in_transaction, (
                f"session {session}: {request} before the attach"
            )
        if number == 0:
            continue
        later = [
            at
            for at, entry in enumerate(sent)
            if entry["kind"] in ("CommandRequest", "AttachTransactionRequest")
        ]
        if not later:
            continue
        first = later[0]
        resources = [
            resource
            for resource in host.history.resources.values()
            if resource.is_open_during(sent[first]["step"])
        ]
        assert_restored(host.history, host.domain, sent[:first], resources)
        if any(resource.kind == "transaction" for resource in resources):
            assert sent[first]["kind"] == "AttachTransactionRequest", (
                f"session {session}: {sent[first]}"
            )


def assert_restored(
    history: History, domain: str, sent: list[dict[str, Any]], resources: list[Resource]
) -> None:
    """Check the requests that precede a session's first command."""
    restored = []
    for kind, wanted in (("clock", CLOCKS), ("subscription", SUBSCRIPTIONS)):
        for resource in resources:
            if resource.kind == kind:
                indexes = [
                    at
                    for at, request in enumerate(sent)
                    if request["kind"] == wanted and opens_resource(request, resource, domain)
                ]
                assert indexes, f"{resource.name} was not restored before the first command: {sent}"
                restored.append((kind, indexes[0]))
    clocks = [at for kind, at in restored if kind == "clock"]
    subscriptions = [at for kind, at in restored if kind == "subscription"]
    assert max(clocks, default=-1) < min(subscriptions, default=len(sent)), history.injected

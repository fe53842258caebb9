"""Following the leader of a three-node cluster."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import nervix_ffi
from nervix_ffi.enums import EventKind
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    RETRY_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_executions,
    count_requests,
    counts,
    is_gap,
    next_event,
    publish,
    read_ids,
    wait,
    wait_for_restore,
)

CREATE = "CREATE SCHEMA made (id U32);"


def names(cluster: LoopbackNode) -> list[str]:
    """The nodes' names, the leader's first."""
    return list(cluster.nodes)


@pytest.fixture
def follower(cluster: LoopbackNode) -> Iterator[nervix_ffi.Session]:
    """A session that was opened with a follower."""
    with connect(cluster, cluster.followers[0]) as session:
        yield session


@pytest.mark.rule("D-1", "E-6")
def test_follower_redirects_command(cluster: LoopbackNode, follower: nervix_ffi.Session) -> None:
    outcome = follower.execute(CREATE, timeout=TIMEOUT_S)
    assert outcome.completed
    assert count_executions(cluster, outcome.reference) == 1
    assert count_requests(cluster, "CommandRequest") == 2
    # The session stays with the leader: the next command needs no redirect.
    follower.execute("CREATE SCHEMA more (id U32);", timeout=TIMEOUT_S)
    assert count_requests(cluster, "CommandRequest") == 3
    assert counts(cluster)["sessions"]["ended"]["end_stream"] == 0


@pytest.mark.rule("D-1")
def test_follower_serves_reads(cluster: LoopbackNode, follower: nervix_ffi.Session) -> None:
    assert (
        "CREATE RELAY readings"
        in follower.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).message
    )
    assert counts(cluster)["sessions"]["opened"] == 1


@pytest.mark.rule("X-9")
def test_reads_are_not_cached(cluster: LoopbackNode, follower: nervix_ffi.Session) -> None:
    """Each read queries the node again. Only an execution's outcome is cached."""
    execution = follower.prepare("SHOW CREATE SCHEMA reading;")
    before = execution.run(timeout=TIMEOUT_S)
    cluster.control(
        "execute", domain="lab", statement="ALTER SCHEMA reading ADD FIELD extra STRING OPTIONAL;"
    )
    after = follower.execute("SHOW CREATE SCHEMA reading;", timeout=TIMEOUT_S)
    assert "extra" not in before.message
    assert "extra" in after.message
    assert count_requests(cluster, "CommandRequest") >= 2


@pytest.mark.rule("D-1", "E-2")
def test_follows_leader_change(cluster: LoopbackNode) -> None:
    order = names(cluster)
    with connect(cluster, cluster.leader) as session:
        for turn, leader in enumerate([*order[1:], order[0]]):
            cluster.control("leader", leader=leader)
            outcome = session.execute(f"CREATE SCHEMA turn{turn} (id U32);", timeout=TIMEOUT_S)
            assert outcome.completed
            assert count_executions(cluster, outcome.reference) == 1


@pytest.mark.rule("D-1", "E-2", "E-3")
def test_leader_change_mid_command_applies_once(
    cluster: LoopbackNode,
) -> None:
    with connect(cluster, cluster.leader) as session:
        cluster.control("delay", when="after")
        call = BackgroundCall(lambda: session.execute(CREATE, timeout=TIMEOUT_S))
        wait(cluster, held=1)
        cluster.control("leader", leader=names(cluster)[1])
        cluster.control("cut", how="abort")
        cluster.control("release")
        outcome = call.result()
        assert outcome.completed
        assert count_executions(cluster, outcome.reference) == 1


@pytest.mark.rule("D-2", "E-6")
def test_waits_for_election(cluster: LoopbackNode) -> None:
    with connect(cluster, cluster.leader) as session:
        cluster.control("leader", leader=None)
        call = BackgroundCall(lambda: session.execute(CREATE, timeout=TIMEOUT_S))
        wait(cluster, frames={"in": {"CommandRequest": 3}})
        cluster.control("leader", leader=names(cluster)[2])
        outcome = call.result()
        assert outcome.completed
        assert count_executions(cluster, outcome.reference) == 1


@pytest.mark.rule("D-2", "D-4")
def test_retry_after_election_timeout(
    cluster: LoopbackNode,
) -> None:
    with connect(cluster, cluster.leader, retry_timeout=RETRY_TIMEOUT_S) as session:
        cluster.control("leader", leader=None)
        execution = session.prepare(CREATE)
        with pytest.raises(nervix_ffi.UncertainError) as caught:
            execution.run(timeout=TIMEOUT_S)
        assert caught.value.reference == execution.reference
        cluster.control("leader", leader=names(cluster)[0])
        assert execution.run(timeout=TIMEOUT_S).completed
        assert count_executions(cluster, execution.reference) == 1


@pytest.mark.rule("D-2")
def test_redirect_without_endpoint(cluster: LoopbackNode) -> None:
    with connect(cluster, cluster.leader) as session:
        cluster.control(
            "disposition", disposition="LeaderRedirect", leader="elsewhere", grpc_uri="", count=2
        )
        assert session.execute(CREATE, timeout=TIMEOUT_S).completed
        assert count_requests(cluster, "CommandRequest") == 3
        assert counts(cluster)["connections"]["refused"] == 0


@pytest.mark.rule("D-1", "T-2")
@pytest.mark.parametrize(
    "address",
    ["http://127.0.0.1:1/path", "ftp://127.0.0.1:1", "http://user@127.0.0.1:1", "nonsense"],
)
def test_redirect_to_invalid_origin_is_ignored(cluster: LoopbackNode, address: str) -> None:
    with connect(cluster, cluster.leader) as session:
        cluster.control(
            "disposition", disposition="LeaderRedirect", leader="elsewhere", grpc_uri=address
        )
        assert session.execute(CREATE, timeout=TIMEOUT_S).completed


@pytest.mark.rule("D-3")
def test_reconnect_tries_discovered_endpoints(
    cluster: LoopbackNode,
) -> None:
    with connect(cluster, cluster.followers[0]) as session:
        session.execute(CREATE, timeout=TIMEOUT_S)
        # Leadership moves to the second follower, and the first one redirects there.
        cluster.control("node", node=names(cluster)[0], state="stopped")
        cluster.control("leader", leader=names(cluster)[2])
        outcome = session.execute("CREATE SCHEMA more (id U32);", timeout=TIMEOUT_S)
        assert outcome.completed
        assert count_executions(cluster, outcome.reference) == 1


@pytest.mark.rule("D-3")
def test_reconnect_tries_seeds(cluster: LoopbackNode) -> None:
    first, second, _ = names(cluster)
    with connect(cluster, [cluster.leader, cluster.nodes[second]]) as session:
        cluster.control("node", node=first, state="stopped")
        cluster.control("leader", leader=second)
        assert session.execute(CREATE, timeout=TIMEOUT_S).completed


@pytest.mark.rule("D-3")
def test_connect_falls_back_to_seeds(cluster: LoopbackNode) -> None:
    cluster.control("node", node=names(cluster)[0], state="stopped")
    cluster.control("leader", leader=names(cluster)[1])
    with connect(cluster, cluster.uris) as session:
        assert session.execute(CREATE, timeout=TIMEOUT_S).completed


@pytest.mark.rule("D-1", "D-5", "S-7")
def test_redirect_restores_subscriptions_with_gap(cluster: LoopbackNode) -> None:
    with (
        connect(cluster, cluster.followers[0]) as session,
        session.subscribe("readings", name="kept") as subscription,
    ):
        publish(cluster, 1)
        assert read_ids(subscription, 1) == [1]
        session.execute(CREATE, timeout=TIMEOUT_S)
        gap = next_event(subscription)
        assert is_gap(gap, EventKind.INTERRUPTED)
        wait_for_restore(cluster)
        publish(cluster, 2)
        event = next_event(subscription)
        assert isinstance(event, nervix_ffi.Rows)
        assert event.generation == subscription.generation
        assert event.column("id").to_list() == [2]


@pytest.mark.rule("D-5", "S-7", "E-2")
def test_subscriptions_restore_before_pending_command(cluster: LoopbackNode) -> None:
    with connect(cluster, cluster.leader) as session:
        subscriptions = [session.subscribe("readings") for _ in range(3)]
        cluster.control("cut", direction="in", when="before", kind="CommandRequest", how="abort")
        # Delay only the retried command. The subscriptions must be open by then.
        cluster.control("delay", when="before", nth=1)
        call = BackgroundCall(lambda: session.execute(CREATE, timeout=TIMEOUT_S))
        wait(cluster, held=1, subscriptions={"exactly": 3}, frames={"in": {"SubscribeRequest": 6}})
        cluster.control("release")
        assert call.result().completed
        for subscription in subscriptions:
            assert is_gap(next_event(subscription), EventKind.INTERRUPTED)

"""A call makes one attempt before its timeout can expire."""

from __future__ import annotations

import itertools
from contextlib import suppress

import pytest

import nervix_ffi
from nervix_ffi._native.deadline import _clock
from nervix_ffi.enums import ClockState
from tests.support import DOMAIN, TIMEOUT_S, connect, eventually, node_with, row_ids, wait
from tests.support.endpoints import GRAPH, consumer, execute, ids, producer, rows

pytestmark = pytest.mark.usefixtures("each_api")

node = node_with(GRAPH)


@pytest.fixture
def session(node, each_api):
    with connect(node) as opened:
        yield opened


@pytest.fixture(params=[0, 1])
def timeout(request, monkeypatch):
    """Return a function that gives a timeout, and makes a minute pass whenever time is read."""

    def stall():
        monkeypatch.setattr(_clock, "now", itertools.count(_clock.now(), 60).__next__)
        return request.param

    return stall


def settle(session):
    """Wait until the frames that the node has sent so far have arrived."""
    session.execute("SHOW CLUSTER STATUS;")


READS = {
    "next": lambda quiet, seconds: row_ids(quiet.next(timeout=seconds)),
    "next with a token": lambda quiet, seconds: row_ids(
        quiet.next(timeout=seconds, cancel=nervix_ffi.CancelToken())
    ),
    "rows": lambda quiet, seconds: [row["id"] for row in quiet.rows(idle_timeout=seconds)],
    "to_arrow": lambda quiet, seconds: quiet.to_arrow(timeout=seconds)["id"].to_pylist(),
}


@pytest.mark.parametrize("read", READS)
def test_subscription(node, session, timeout, read):
    with session.subscribe("quiet") as quiet:
        node.publish("quiet", rows(1, 2), domain=DOMAIN)
        wait(node, frames={"out": {"SubscriptionRows": 1}})
        settle(session)
        assert READS[read](quiet, timeout()) == [1, 2]


def test_session_event(node, session, timeout):
    session.execute("CREATE SUBSCRIPTION s TO quiet;")
    node.publish("quiet", rows(1), domain=DOMAIN)
    wait(node, frames={"out": {"SubscriptionRows": 1}})
    settle(session)
    assert row_ids(session.next_event(timeout=timeout())) == [1]
    with pytest.raises(nervix_ffi.DeadlineError):
        session.next_event(timeout=timeout())


@pytest.mark.parametrize("has_object", [False, True])
def test_clock_event(node, session, timeout, has_object):
    if has_object:
        read = session.attach_clock().next
    else:
        session.execute("ATTACH DOMAIN CLOCK;")
        read = session.next_clock_event
    with suppress(nervix_ffi.DeadlineError):
        while read(timeout=0):
            pass
    execute(node, "STOP;")
    eventually(lambda: session.domain_clock().state is ClockState.STOPPED)
    assert isinstance(read(timeout=timeout()), nervix_ffi.ClockChanged)


@pytest.mark.parametrize("method", ["next", "deliveries"])
def test_delivery(node, session, timeout, method):
    with consumer(session) as out:
        with pytest.raises(nervix_ffi.DeadlineError):
            out.next(timeout=0)  # It still asks the server for a batch.
        node.publish("watched", rows(1), domain=DOMAIN)
        wait(node, frames={"out": {"ReadEmitterBatchOutcome": 1}})
        settle(session)
        if method == "next":
            delivery = out.next(timeout=timeout())
        else:
            [delivery] = out.deliveries(idle_timeout=timeout())
        with delivery:
            assert ids(delivery) == [1]


def test_submit_and_outcome(session, timeout):
    with producer(session) as quick, nervix_ffi.InFlight(quick) as batches:
        submission = quick.submit(rows(1), timeout=timeout())
        batches.submit(rows(2), "tag", timeout=timeout())
        quick.flush()
        quick.flush(timeout=timeout())
        assert submission.result(timeout=timeout()).completed
        assert batches.next(timeout=timeout())[0] == "tag"


def test_expired_token_ends_a_read_with_a_backlog(node, session):
    session.execute("CREATE SUBSCRIPTION s TO quiet;")
    with session.subscribe("quiet") as quiet:
        node.publish("quiet", rows(1), domain=DOMAIN)
        wait(node, frames={"out": {"SubscriptionRows": 2}})
        settle(session)
        for read in (quiet.next, session.next_event):
            with pytest.raises(nervix_ffi.DeadlineError):
                read(timeout=TIMEOUT_S, cancel=nervix_ffi.CancelToken(0))
            assert row_ids(read(timeout=0)) == [1]

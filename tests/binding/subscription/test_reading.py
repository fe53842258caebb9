"""The ways of reading a subscription agree with each other, and none hides its end."""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import NamedTuple

import pytest

import nervix_ffi
from nervix_ffi import DeadlineError, Session, SubscriptionEndedError, aio
from nervix_ffi.enums import EndReason
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    publish,
    read_ids,
    reading,
    wait,
    wait_for_restore,
)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.usefixtures("each_api")
def test_mixed_reads_lose_nothing(node: LoopbackNode, seed: int) -> None:
    chance = random.Random(seed)
    total = 0
    ids = []
    with (
        connect(node) as session,
        session.subscribe("readings") as readings,
    ):
        for size in chance.choices([1, 2, 9], k=40):
            publish(node, *range(total, total + size))
            total += size
        while len(ids) < total:
            for row in readings.rows(datetimes=chance.random() < 0.5):
                ids.append(row["id"])
                if len(ids) == total or chance.random() < 0.2:
                    break
            if len(ids) < total and chance.random() < 0.5:
                ids += readings.next(timeout=TIMEOUT_S).column("id").to_list()
            if len(ids) < total and chance.random() < 0.5:
                ids += readings.to_arrow(1, timeout=TIMEOUT_S)["id"].to_pylist()
    assert ids == list(range(total))


@pytest.mark.parametrize("method", ["rows", "events", "next", "to_arrow", "to_pandas", "to_polars"])
@pytest.mark.usefixtures("each_api")
def test_ended_subscription_raises(node: LoopbackNode, method: str) -> None:
    sizes = []

    def read() -> None:
        if method == "rows":
            for _ in readings.rows():
                sizes.append(1)
        elif method == "events":
            for event in readings:
                sizes.append(len(event.rows()))
        else:
            for _ in range(2):
                result = getattr(readings, method)(timeout=TIMEOUT_S)
                sizes.append(len(result.to_pandas() if method == "next" else result))

    with (
        connect(node) as session,
        session.subscribe("readings") as readings,
    ):
        publish(node, 1, 2)
        session.execute("DROP RELAY readings;")
        for _ in range(2):
            with pytest.raises(SubscriptionEndedError) as raised:
                read()
            assert raised.value.reason is EndReason.RELAY_REMOVED
    assert sum(sizes) == 2


@pytest.mark.usefixtures("each_api")
def test_gap_is_an_empty_table(node: LoopbackNode) -> None:
    with (
        connect(node) as session,
        session.subscribe("readings") as readings,
    ):
        node.control("cut")
        gap = readings.next(timeout=TIMEOUT_S)
        assert gap.is_lower_bound
        assert gap.to_pandas().shape == (0, 3)


def test_tables_split_at_schema_change() -> None:
    graph = "CREATE UNPACED DOMAIN d; USE d; CREATE SCHEMA s (x I64);"
    graph += "CREATE RELAY r SCHEMA s UNBRANCHED; START;"
    with LoopbackNode(load=graph, protocol="nxsm") as node, node.connect() as session:
        subscription = session.subscribe("r")
        node.publish("r", [{"x": 0}, {"x": 1}])
        next(subscription.rows())
        node.control("accept", mode="refuse")
        node.control("cut")
        wait(node, sessions=0)
        node.control("execute", domain="d", statement="ALTER SCHEMA s ADD FIELD y I64 OPTIONAL;")
        node.control("accept", mode="accept")
        wait_for_restore(node)
        node.publish("r", [{"x": 2, "y": 2}])
        assert subscription.to_arrow(2).to_pylist() == [{"x": 1}]
        assert subscription.to_arrow(1).to_pylist() == [{"x": 2, "y": 2}]


def test_async_iterators_survive_timeout(node: LoopbackNode) -> None:
    async def main() -> None:
        async with (
            aio.connect(node.uri, domain=DOMAIN) as session,
            session.subscribe("readings") as readings,
        ):
            for iterator in (readings.rows(), aiter(readings)):
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(anext(iterator), 0.01)
                publish(node, 7)
                assert await anext(iterator)

    asyncio.run(main())


@pytest.mark.usefixtures("each_api")
def test_late_records_carry_event_time(
    node: LoopbackNode, caplog: pytest.LogCaptureFixture
) -> None:
    with connect(node) as session:
        readings = session.subscribe("readings")
        node.control("cut")
        wait_for_restore(node)
        after_outage = time.time()
    assert caplog.records[0].levelno == logging.WARNING
    assert caplog.records[0].created <= after_outage
    assert session.stats()["connections_lost"] == 1
    readings.close()


@pytest.mark.usefixtures("each_api")
def test_next_notice(node: LoopbackNode) -> None:
    with nervix_ffi.connect(node.uri) as session:
        with pytest.raises(DeadlineError):
            session.next_notice(timeout=0)
        node.control("notice", level="Warning", message="disk is full")
        assert session.next_notice(timeout=TIMEOUT_S).message == "disk is full"


def test_waiting_reader_gets_rows_that_another_left(node: LoopbackNode, session: Session) -> None:
    readings = session.subscribe("readings")
    readers = [BackgroundCall(lambda: next(readings.rows())["id"]) for _ in range(3)]
    publish(node, 0, 1, 2, 3)
    assert sorted(reader.result() for reader in readers) == [0, 1, 2]
    assert read_ids(readings, 1) == [3]


class Reading(NamedTuple):
    id: int


def test_concurrent_mixed_reads_return_each_row_once(node: LoopbackNode, session: Session) -> None:
    readings = session.subscribe("readings")
    dicts = readings.rows()
    models = readings.rows(Reading)
    ways = [
        lambda: [next(dicts)["id"]],
        lambda: [next(models).id],
        lambda: [row["id"] for row in readings.next().rows()],
        lambda: readings.to_arrow(7)["id"].to_pylist(),
    ]

    def read(way: Callable[[], list[int]]) -> list[int]:
        ids = []
        with suppress(SubscriptionEndedError):
            while True:
                ids += way()
                time.sleep(0)
        return ids

    readers = [BackgroundCall(partial(read, way)) for way in ways * 2]
    for start in range(0, 3000, 30):
        publish(node, *range(start, start + 30))
    session.execute("DROP RELAY readings;")
    results = [reader.result() for reader in readers]
    assert all(ids == sorted(ids) for ids in results)
    assert sorted(chain(*results)) == list(range(3000))


def test_row_survives_ctrl_c_in_its_model(node: LoopbackNode, session: Session) -> None:
    interrupts = [KeyboardInterrupt]

    @dataclass
    class Fragile:
        id: int

        def __post_init__(self) -> None:
            if interrupts:
                raise interrupts.pop()

    rows = session.subscribe("readings").rows(Fragile)
    publish(node, 0, 1)
    with pytest.raises(KeyboardInterrupt):
        next(rows)
    assert [next(rows).id, next(rows).id] == [0, 1]


def test_close_discards_decoded_rows(node: LoopbackNode, session: Session) -> None:
    readings = session.subscribe("readings")
    rows = readings.rows()
    publish(node, 0, 1)
    next(rows)
    readings.close()
    assert list(rows) == []


@pytest.mark.rule("B-4")
def test_nul_survives_in_rows_and_parameters(node: LoopbackNode, session: Session) -> None:
    readings = session.subscribe("readings", where="note = $1", params=["a\0b"])
    node.publish("readings", [reading(1, "a"), reading(2, "a\0b")], domain=DOMAIN)
    assert readings.next(timeout=TIMEOUT_S).rows() == [reading(2, "a\0b")]


def test_rows_end_when_idle(node: LoopbackNode, session: Session) -> None:
    with session.subscribe("readings") as readings:
        assert list(readings.rows(idle_timeout=0.01)) == []
        publish(node, 1, 2)
        assert next(readings.rows())["id"] == 1
        assert [row["id"] for row in readings.rows(idle_timeout=0)] == [2]

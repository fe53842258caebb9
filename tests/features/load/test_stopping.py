"""Ending a load while it reads its source, and what the result and ``progress`` then report."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from contextlib import closing

import pyarrow as pa
import pytest

import nervix_ffi
from nervix_ffi import RowCounts
from nervix_ffi._load.batches import BATCH_ROWS, FETCH_ROWS
from nervix_ffi._native.deadline import _clock
from tests.features.load.test_resume import SUBMIT, TABLES, adapt, raise_after
from tests.support import TIMEOUT_S, connect, count_requests, node_with, wait
from tests.support.endpoints import GRAPH, producer, rows, set_exit_flush

pytestmark = pytest.mark.usefixtures("each_api")

node = node_with(GRAPH)


@pytest.fixture
def quick(node, each_api):
    with connect(node) as session, producer(session) as opened:
        yield opened


class Ending:
    """Ends a call through its timeout or its token, when the source says so."""

    def __init__(self, kind, monkeypatch):
        self._skipped = 0
        now = _clock.now
        monkeypatch.setattr(_clock, "now", lambda: now() + self._skipped)
        self._token = nervix_ffi.CancelToken(3600 if kind == "token's timeout" else None)
        self._is_timed = kind != "token"
        self.options = {"timeout": 3600} if kind == "timeout" else {"cancel": self._token}
        self.error = nervix_ffi.DeadlineError if self._is_timed else nervix_ffi.CancelledError
        self.taken = 0

    def take(self):
        """Count an item, and end the call at the third."""
        self.taken += 1
        if self.taken == 3 and self._is_timed:
            self._skipped = 7200
        elif self.taken == 3:
            self._token.trigger()

    def repeat(self, item):
        for _ in range(100):
            self.take()
            yield item


@pytest.fixture(params=["timeout", "token", "token's timeout"])
def ending(request, monkeypatch):
    return Ending(request.param, monkeypatch)


class Cursor:
    description = (("id",),)

    def __init__(self, ending):
        self._pages = ending.repeat([(1,)] * 2)

    def fetchmany(self, _size):
        return next(self._pages, [])


def reader(ending):
    return pa.RecordBatchReader.from_batches(
        TABLES[0].schema, ending.repeat(*TABLES[0].to_batches())
    )


#: Functions that make a source, and the rows in each of its items.
SOURCES = {
    "rows": (lambda ending, _: ending.repeat({"id": 1}), 1),
    "async rows": (lambda ending, api: adapt(ending.repeat({"id": 1}), api), 1),
    "tables": (lambda ending, _: ending.repeat(TABLES[0]), 2),
    "empty tables": (lambda ending, _: ending.repeat(TABLES[0][:0]), 0),
    "cursor": (lambda ending, _: Cursor(ending), 2),
    "reader": (lambda ending, _: reader(ending), 2),
    "inner reader": (lambda ending, api: adapt(iter([reader(ending)]), api), 2),
}


def count_rows(result):
    return sum(part.count for part in result.ranges)


@pytest.mark.parametrize("kind", SOURCES)
def test_no_item_is_taken_after_the_end(quick, each_api, ending, kind):
    make, size = SOURCES[kind]
    with pytest.raises(ending.error) as caught:
        quick.load(make(ending, each_api), **ending.options)
    assert (ending.taken, count_rows(caught.value.load_result)) == (3, 3 * size)


@pytest.mark.parametrize("kind", ["rows", "cursor", "reader"])
@pytest.mark.parametrize("skip", [0, 50])
def test_validate_ends_between_items(quick, each_api, ending, kind, skip):
    with pytest.raises(ending.error):
        quick.validate(SOURCES[kind][0](ending, each_api), skip=skip, **ending.options)
    assert ending.taken == 3


def test_result_has_the_rest_of_a_table_or_a_fetch(quick):
    table = pa.table({"id": range(3 * BATCH_ROWS)})
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as database:
        query = "WITH n(id) AS (SELECT 0 UNION ALL SELECT id + 1 FROM n) SELECT id FROM n"
        cursor = database.execute(query)
        fetched = (BATCH_ROWS // FETCH_ROWS + 1) * FETCH_ROWS
        for source, taken in (
            (iter([table, table]), len(table)),
            (table.to_reader(), len(table)),
            (cursor, fetched),
        ):
            with pytest.raises(ZeroDivisionError) as caught:
                quick.load(source, ordered=True, progress=lambda *_: 1 / 0)
            assert caught.value.load_result.counts == RowCounts(BATCH_ROWS, taken - BATCH_ROWS)
        assert cursor.fetchone() == (fetched,)


@pytest.mark.parametrize("error_class", [KeyboardInterrupt, SystemExit])
@pytest.mark.parametrize("is_async", [False, True])
def test_exit_from_the_source_does_not_wait_to_send(node, quick, each_api, error_class, is_async):
    source = raise_after(rows(1, 2, 3), error_class())
    with pytest.raises(error_class) as caught:
        quick.load(adapt(source, is_async and each_api))
    assert caught.value.load_result.counts == RowCounts(not_admitted=3)
    assert count_requests(node, SUBMIT) == 0


@pytest.mark.asyncio_only
def test_exit_from_the_source_ends_the_wait_for_a_batch(node, quick, monkeypatch):
    async def source():
        yield {"id": 1}
        await asyncio.to_thread(wait, node, held=1)
        yield {"id": 2}
        raise SystemExit

    set_exit_flush(monkeypatch, 0)
    node.control("delay", kind=SUBMIT, when="after")
    with pytest.raises(SystemExit) as caught:
        quick.load(source(), ordered=True)
    node.control("release")
    assert caught.value.load_result.counts == RowCounts(not_admitted=1, unknown=1)


@pytest.mark.asyncio_only
def test_thread_stops_after_the_item_that_it_reads(quick, each_api, monkeypatch):
    def source():
        yield from rows(1, 2)
        threads.append(threading.current_thread())
        each_api.loop.call_soon_threadsafe(next(iter(each_api.tasks)).cancel)
        assert has_ended.wait(TIMEOUT_S)
        yield from items

    threads = []
    items = iter(rows(3, 4))
    has_ended = threading.Event()
    monkeypatch.setattr("nervix_ffi._load.aio_reader.CLOSE_TIMEOUT_S", 0.01)
    with pytest.raises(asyncio.CancelledError) as caught:
        quick.load(source())
    has_ended.set()
    threads[0].join(TIMEOUT_S)
    assert (threads[0].is_alive(), list(items)) == (False, rows(4))
    assert caught.value.load_result.counts == RowCounts(not_admitted=2)


def end_with_a_batch_in_flight(node, error):
    """Yield a batch whose outcome can arrive only after the load has looked for it."""
    node.control("delay", kind=SUBMIT, when="after")
    yield TABLES[0]
    wait(node, held=1)
    node.control("release")
    raise error


@pytest.mark.parametrize("error_class", [KeyError, KeyboardInterrupt])
@pytest.mark.parametrize("second", [None, OSError, SystemExit])
def test_progress_covers_the_last_outcomes(node, quick, monkeypatch, caplog, error_class, second):
    def progress(done, _):
        calls.append(done)
        if second:
            raise second("the disk is full")

    calls = []
    set_exit_flush(monkeypatch, TIMEOUT_S)
    with pytest.raises(SystemExit if second is SystemExit else error_class) as caught:
        quick.load(end_with_a_batch_in_flight(node, error_class), progress=progress)
    assert calls == [caught.value.load_result.rows] == [2]
    assert ("the disk is full" in caplog.text) == (second is OSError)


def test_progress_is_not_repeated(quick, monkeypatch):
    def fail(done, _):
        calls.append(done)
        raise KeyError

    set_exit_flush(monkeypatch, TIMEOUT_S)
    calls = []
    for source, progress in (
        (raise_after(TABLES[:2], KeyError), lambda done, _: calls.append(done)),
        (TABLES, fail),
    ):
        calls.clear()
        with pytest.raises(KeyError):
            quick.load(source, skip=2, ordered=True, progress=progress)
        assert calls == [4]


def test_error_of_a_slow_source_is_not_replaced_by_the_timeout(quick, monkeypatch):
    ending = Ending("timeout", monkeypatch)

    def source():
        yield from rows(1, 2)
        for _ in range(3):
            ending.take()
        raise ConnectionResetError

    # In asyncio, the timeout may end the wait for the source's thread first.
    is_async = isinstance(quick, nervix_ffi.aio.Producer)
    expected = (ConnectionResetError, ending.error) if is_async else ConnectionResetError
    with pytest.raises(expected) as raised:
        quick.load(source(), **ending.options)
    assert raised.value.load_result.counts == RowCounts(not_admitted=2)

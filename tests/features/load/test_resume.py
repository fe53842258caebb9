"""The result of a load that fails or is interrupted, and resuming from it."""

from __future__ import annotations

import pickle
from contextlib import suppress

import pyarrow as pa
import pytest

import nervix_ffi
from nervix_ffi._load.result import LoadRecord
from tests.support import DOMAIN, TIMEOUT_S, connect, count_requests, node_with
from tests.support.endpoints import (
    GRAPH,
    override_reply,
    rows,
    set_exit_flush,
)

pytestmark = pytest.mark.usefixtures("each_api")

SUBMIT = "SubmitBatchRequest"
TABLES = [pa.Table.from_pylist(rows(first, first + 1)) for first in range(0, 10, 2)]

node = node_with(GRAPH)


def spans(ranges):
    return [(item.first, item.stop) for item in ranges]


def adapt(source, each_api):
    """Make a generator asynchronous when the test runs on the asyncio API."""

    async def generate():
        for item in source:
            yield item

    return generate() if each_api else source


@pytest.mark.rule("P-5")
@pytest.mark.parametrize("error_class", [KeyError, SystemExit])
def test_resume_sends_only_rows_never_admitted(node, monkeypatch, each_api, error_class):
    def source():
        for table in TABLES[:4]:
            yield table
        raise error_class

    for outcome in ("Draining", "AckTimedOut", "Interrupted"):
        override_reply(node, SUBMIT, outcome)
    with (
        connect(node) as session,
        session.open_producer("quick") as producer,
    ):
        set_exit_flush(monkeypatch, TIMEOUT_S)
        with pytest.raises(error_class) as caught:
            producer.load(adapt(source(), each_api))
        first = pickle.loads(pickle.dumps(caught.value.load_result))
        assert spans(first.not_admitted_ranges + first.failed_ranges + first.unknown_ranges) == [
            (0, 2),
            (2, 4),
            (4, 6),
        ]
        assert (first.rows, first.resume_offset, first.completed) == (2, None, False)
        with session.subscribe("quiet") as quiet:
            second = producer.load(rows(*range(10)), resume=first, ordered=True)
            assert (second.rows, second.failed_ranges, second.unknown_ranges) == (
                6,
                first.failed_ranges,
                first.unknown_ranges,
            )
            resend = ["failed", "unknown"]
            override_reply(node, SUBMIT, "Draining")
            refused = producer.load(rows(*range(10)), resume=second, resend=resend, check=False)
            assert refused == second
            third = producer.load(TABLES, resume=second, resend=resend, ordered=True)
            assert (third.rows, third.completed) == (10, True)
            received = quiet.to_arrow(8, timeout=TIMEOUT_S)
        assert received["id"].to_pylist() == [0, 1, 8, 9, 2, 3, 4, 5]


@pytest.mark.rule("T-6")
def test_malformed_frame_is_not_resent(node):
    with connect(node) as session, session.open_producer("quick") as producer:
        node.control("cut", how="status", code=13, direction="in", kind=SUBMIT, when="before")
        first = producer.load(TABLES[:1], check=False)
        with pytest.raises(nervix_ffi.OutcomeUnknown) as caught:
            producer.load(TABLES, resume=first, resend=["unknown"])
        result = caught.value.load_result
        assert (result.rows, result.unknown_ranges) == (8, first.unknown_ranges)
        assert producer.load(TABLES, resume=result) == result


@pytest.mark.parametrize("sent", [True, False])
def test_interrupted_load_result_is_final(node, monkeypatch, sent):
    cancel = nervix_ffi.CancelToken()

    def source():
        yield from TABLES[:2]
        cancel.trigger()
        yield from TABLES[2:]

    if sent:
        node.control("delay", kind=SUBMIT, count=2)
    else:
        node.control("suspend", domain=DOMAIN, ingestor="quick")
    with connect(node) as session:
        producer = session.open_producer("quick")
        set_exit_flush(monkeypatch, 0)
        with pytest.raises(nervix_ffi.CancelledError) as caught:
            producer.load(source(), cancel=cancel)
        result = caught.value.load_result
        node.control("clear")
        node.control("resume", domain=DOMAIN, ingestor="quick")
        producer.close(timeout=TIMEOUT_S)
    unknown = 4 if sent else 0
    assert result.counts == nervix_ffi.RowCounts(not_admitted=6 - unknown, unknown=unknown)
    assert count_requests(node, SUBMIT) == unknown // 2


@pytest.mark.rule("P-5")
def test_ordered_load_keeps_order_when_busy(node):
    override_reply(node, SUBMIT, "Busy", count=2)
    with connect(node) as session, session.subscribe("quiet") as quiet:
        with session.open_producer("quick") as producer:
            producer.load(TABLES, ordered=True)
        received = quiet.to_arrow(10, timeout=TIMEOUT_S)
    assert received["id"].to_pylist() == [*range(10)]


def test_long_load_logs_failures_before_it_ends(node, caplog, monkeypatch, each_api):
    module = "aio" if each_api else "sync"
    monkeypatch.setattr(f"nervix_ffi._load.{module}.LOAD_WARNING_INTERVAL_S", 0)

    def source():
        for number in range(3):
            yield producer.batch(rows(number))
        assert [record.levelname for record in caplog.records] == ["WARNING"]

    with (
        connect(node) as session,
        session.open_producer("quick") as producer,
    ):
        override_reply(node, "SubmitBatchRequest", "Draining")
        assert producer.load(adapt(source(), each_api), ordered=True, check=False).rows == 2


@pytest.mark.parametrize("outcome", ["Draining", "AckTimedOut", "Interrupted"])
def test_progress_stops_at_a_batch_that_is_not_completed(node, outcome):
    def load(**options):
        done = []
        result = quick.load(
            TABLES, ordered=True, check=False, progress=lambda rows, _: done.append(rows), **options
        )
        return result, done

    with connect(node) as session, session.open_producer("quick") as quick:
        override_reply(node, SUBMIT, outcome, nth=2)
        first, done = load(skip=2)
        assert done == [4, 4, 4, 4]
        assert load(resume=first, resend=["failed", "unknown"])[1] == [10]


def test_progress_waits_for_overtaken_batches():
    completed = nervix_ffi.SubmissionOutcome(nervix_ffi.enums.SubmissionResult.COMPLETED)
    record = LoadRecord(0, None, ())
    batches = [range(first, first + 1) for first in range(200)]  # Enough to be merged.
    for batch in batches:
        record.add(batch)
    for index in [*range(100), *range(101, 200)]:
        record.resolve([(batches[index], completed)])
    assert record.done == 100
    record.resolve([(batches[100], completed)])
    assert record.done == 200


@pytest.mark.parametrize("own", ["mine", None, nervix_ffi.LoadResult(skipped=7)])
def test_load_result_of_the_user_is_kept(node, own):
    error = ValueError()
    error.load_result = own
    with connect(node) as session, session.open_producer("quick") as quick, suppress(ValueError):
        quick.load(raise_after([], error))
    assert error.load_result is own


def test_load_result_of_an_earlier_load_is_replaced(node):
    error = ValueError()
    with connect(node) as session, session.open_producer("quick") as quick:
        for count in (1, 2):
            with pytest.raises(ValueError):  # noqa: PT011
                quick.load(raise_after(TABLES[:count], error), ordered=True)
            assert error.load_result.rows == 2 * count


def raise_after(tables, error):
    yield from tables
    raise error

"""The Ray sink on a local Ray. The slow tests are in faults.py."""

from __future__ import annotations

import pickle
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import nervix_ffi
from nervix_ffi.ray._ledger import Attempt, Ledger, WriteResult
from tests.scale.support import PASSWORD, Shop, make_dataset, make_sales, read_saved


@pytest.mark.rule("P-5")
@pytest.mark.filterwarnings("ignore")  # Ray's own.
@pytest.mark.usefixtures("ray_cluster")
def test_write_accounts_for_every_row(shop: Shop, tmp_path: Path) -> None:
    from nervix_ffi.ray import NervixDatasink, WriteIncomplete

    sink = NervixDatasink("till", server=shop.url, unprocessed_path=tmp_path)
    make_dataset().write_datasink(sink)
    assert (sink.result, shop.arrived()) == (WriteResult(4000), list(range(4000)))
    assert PASSWORD not in repr(sink)

    shop.node.control("cut", direction="in", kind="SubmitBatchRequest", when="before")
    with pytest.raises(WriteIncomplete) as caught:
        make_dataset().write_datasink(sink)
    assert pickle.loads(pickle.dumps(caught.value)).result == WriteResult(3000, unknown=1000)
    assert sorted(shop.arrived() + read_saved(tmp_path / "unknown")) == list(range(4000))


@pytest.mark.filterwarnings("ignore")  # Ray's own.
@pytest.mark.usefixtures("ray_cluster")
def test_unaccountable_writes_raise(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    import ray

    from nervix_ffi.ray import NervixDatasink, WriteIncomplete

    sink, start = NervixDatasink("till", server=shop.url), NervixDatasink.on_write_start
    sales, lenient = (ray.data.from_arrow(make_sales([1])) for _ in range(2))
    lenient.context.max_errored_blocks = -1
    with pytest.raises(nervix_ffi.InvalidArgumentError, match="max_errored_blocks"):
        lenient.write_datasink(sink)

    def kill_ledger(self: NervixDatasink, schema: Any) -> None:
        start(self, schema)
        with pytest.raises(ray.exceptions.RayActorError):
            ray.get(self._ledger.__ray_terminate__.remote())

    monkeypatch.setattr(NervixDatasink, "on_write_start", kill_ledger)
    with pytest.raises(WriteIncomplete) as caught:
        sales.write_datasink(sink)
    assert pickle.loads(pickle.dumps(caught.value)).counts_lost

    errors = []

    def write_again(self: NervixDatasink, schema: Any) -> None:
        monkeypatch.undo()
        start(self, schema)
        with ThreadPoolExecutor() as pool:
            errors.append(type(pool.submit(sales.write_datasink, self).exception()))

    monkeypatch.setattr(NervixDatasink, "on_write_start", write_again)
    sales.write_datasink(sink)
    assert errors == [nervix_ffi.InvalidArgumentError]
    assert (sink.result, shop.arrived()) == (WriteResult(1), [1])


def test_superseded_attempt_cannot_send_or_report() -> None:
    ledger, (first, second, third) = Ledger(), (Attempt("write", 0, name) for name in "abc")
    ledger.open("write")
    assert (ledger.begin(first), ledger.begin(second)) == ("new", "new")
    assert (ledger.claim(first, 5), ledger.claim(second, 5)) == (False, True)
    assert ledger.begin(third) == "lost"
    ledger.finish(second, WriteResult(5))
    ledger.finish(third, WriteResult(unknown=3))
    assert ledger.begin(first) == "finished"
    assert ledger.close("write") == (WriteResult(unknown=5), None, True)


@pytest.mark.filterwarnings("ignore")  # Ray's own.
@pytest.mark.parametrize("retried", [True, False])
def test_rows_of_a_dead_task_stay_in_doubt(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, retried: bool
) -> None:
    from nervix_ffi.ray import NervixDatasink, WriteIncomplete

    ledger, actor = Ledger(), Mock()
    for name in ("open", "begin", "claim", "stop", "finish", "close"):
        getattr(actor, name).remote = getattr(ledger, name)
    monkeypatch.setattr("nervix_ffi.ray._datasink.ray", Mock(get=lambda value: value))
    monkeypatch.setattr("nervix_ffi.ray._datasink._start_ledger", lambda *_: actor)
    sink = NervixDatasink("till", server=shop.url, idempotent=True)
    sink.on_write_start()
    dead = Attempt(sink._write_id, 0, "dead")
    ledger.begin(dead)
    if retried:
        ledger.claim(dead, 3)
        shop.node.control("execute", domain="shop", statement="STOP;")
        sink.write([make_sales([1, 2, 3])], Mock(task_idx=0))
    with pytest.raises(WriteIncomplete):
        sink.on_write_complete(Mock())
    assert sink.result == WriteResult(unknown=3 if retried else 0)


def test_pickling_a_handle_explains_what_to_pass(shop: Shop) -> None:
    with shop.node.connect() as session, session.open_producer("till") as till:
        batch = till.batch([{"item": "lamp", "cents": 1}])
        submission = till.submit(batch)
        clock, execution = session.attach_clock(), session.prepare("STOP;")
        handles = session, till, batch, submission, shop.sales, shop.sales.next(), clock, execution
        for handle in (*handles, clock.read(), nervix_ffi.CancelToken()):
            with pytest.raises(TypeError, match=r"process; \w+"):
                pickle.dumps(handle)


def test_exhausted_credit_names_the_option(shop: Shop) -> None:
    with shop.node.connect() as session:
        shop.node.control("answer", kind="OpenIngestorRequest", **{"with": "NodeCapacityExhausted"})
        with pytest.raises(nervix_ffi.RejectedError, match="credit_bytes"):
            session.open_producer("till")

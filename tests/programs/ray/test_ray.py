"""Ray writes: on a local Ray, and with tasks run in this process. faults.py has the slow tests."""

from __future__ import annotations

import pickle
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy
import pyarrow
import pyarrow.parquet
import pytest

import nervix_ffi
from nervix_ffi import DataError, InvalidArgumentError, RowCounts
from tests.programs.ray.support import PASSWORD, Shop, make_dataset, make_sales, read_saved

pytestmark = pytest.mark.filterwarnings("ignore")  # Ray's own.

IDS = list(range(4000))
#: A credit that gives slices of 500 sales.
CREDIT_BYTES = 500 * make_sales(IDS).nbytes // len(IDS)


class Death(BaseException):
    """Ends an attempt as the death of its worker would."""


class Local:
    """Stands for a dataset. It runs one task, with a block for each attempt."""

    def __init__(self, *attempts: Any, checkpoint: object = None) -> None:
        self.context = SimpleNamespace(
            max_errored_blocks=0, enable_ray_data_reconstruction=False, checkpoint_config=checkpoint
        )
        self._attempts = attempts

    def write_datasink(self, sink: Any, **_: object) -> None:
        for block in self._attempts:
            with suppress(Death):
                sink.write([block], SimpleNamespace(task_idx=0))


@pytest.fixture
def write(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> Callable[..., RowCounts]:
    """Write with a ledger in this process."""
    from nervix_ffi.ray import _ledger, _write

    ledger = _ledger.SliceLedger()
    methods = {name: SimpleNamespace(remote=getattr(ledger, name)) for name in dir(ledger)}
    monkeypatch.setattr("ray.get", lambda value: value)
    monkeypatch.setattr(
        _write, "_open_ledger", lambda name: ledger.open(name) or SimpleNamespace(**methods)
    )
    defaults: Any = {"server": shop.url, "credit_bytes": CREDIT_BYTES}
    return lambda dataset, **options: _write.write(dataset, "till", **defaults | options)


def raise_after_slice(patch: pytest.MonkeyPatch, number: int, error: BaseException) -> None:
    """Raise once, between sending a slice and reporting it."""
    from nervix_ffi.ray._sink import Sink

    send = Sink._send
    slices: Iterator[int] = iter(range(100))

    def send_and_raise(*arguments: Any) -> Any:
        result = send(*arguments)
        if next(slices) == number:
            raise error
        return result

    patch.setattr(Sink, "_send", send_and_raise)
    patch.setattr("nervix_ffi.ray._sink._DRAIN_TIMEOUT_S", 0)


def incomplete(write: Callable[..., RowCounts], *arguments: Any, **options: Any) -> Any:
    from nervix_ffi.ray import WriteIncomplete

    with pytest.raises(WriteIncomplete) as caught:
        write(*arguments, **options)
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    assert PASSWORD not in str(caught.value)
    return caught.value


@pytest.mark.rule("P-5")
@pytest.mark.usefixtures("ray_cluster")
def test_write_on_ray_accounts_for_every_row(shop: Shop, tmp_path: Path) -> None:
    import ray

    from nervix_ffi.ray import _write, write

    assert write(make_dataset(), "till", server=shop.url) == RowCounts(4000)
    assert shop.arrived() == IDS

    context = ray.get_runtime_context()
    ray.kill(_write._start_ledger(context.get_node_id(), context.get_job_id()))
    shop.node.control("cut", direction="in", kind="SubmitBatchRequest", when="before")
    error = incomplete(write, make_dataset(), "till", server=shop.url, unprocessed_path=tmp_path)
    assert (error.counts, error.unreached) == (RowCounts(3000, unknown=1000), False)
    assert sorted(shop.arrived() + read_saved(tmp_path / "unknown")) == IDS


@pytest.mark.rule("P-5")
def test_dead_worker_costs_one_slice(
    shop: Shop, write: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    raise_after_slice(monkeypatch, 2, Death())
    error = incomplete(write, Local(*[make_sales(IDS)] * 3), unprocessed_path=tmp_path)
    assert error.counts == RowCounts(3500, unknown=500)
    assert (shop.arrived(), read_saved(tmp_path / "unknown")) == (IDS, IDS[1000:1500])
    assert "worker died" in str(error)
    assert str(tmp_path) in str(error)


def test_idempotent_write_resends_one_slice(
    shop: Shop, write: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    raise_after_slice(monkeypatch, 2, Death())
    assert write(Local(*[make_sales(IDS)] * 2), idempotent=True) == RowCounts(4000)
    assert shop.arrived() == sorted(IDS + IDS[1000:1500])


@pytest.mark.rule("T-6")
@pytest.mark.parametrize("status", [11, 13, 14])
def test_idempotent_write_resends_no_malformed_frame(shop: Shop, write: Any, status: int) -> None:
    cut = {"direction": "in", "kind": "SubmitBatchRequest", "when": "before"}
    shop.node.control("cut", how="status", code=status, **cut)
    sales = Local(make_sales(IDS))
    if status == 14:
        assert write(sales, idempotent=True) == RowCounts(4000)
    else:
        counts = incomplete(write, sales, idempotent=True).counts
        assert counts == RowCounts(4000 - counts.unknown, unknown=counts.unknown)
        assert shop.arrived() == IDS[counts.unknown :]


@pytest.mark.parametrize("rest", [IDS[:499:-1], IDS[:3500:-1]], ids=["reordered", "fewer"])
def test_retry_with_other_rows_sends_none_of_them(
    shop: Shop, write: Any, monkeypatch: pytest.MonkeyPatch, rest: list[int]
) -> None:
    raise_after_slice(monkeypatch, 2, Death())
    error = incomplete(write, Local(make_sales(IDS), make_sales(IDS[:500] + rest)))
    assert error.counts == RowCounts(500, unknown=max(len(rest), 1000))
    assert shop.arrived() == IDS[:1500]


def test_interruption_has_the_counts(write: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    raise_after_slice(monkeypatch, 2, KeyboardInterrupt())
    with pytest.raises(KeyboardInterrupt) as caught:
        write(Local(make_sales(IDS)))
    assert vars(caught.value)["counts"] == RowCounts(1000, unknown=500)


@pytest.mark.parametrize("saved", [False, True])
def test_bad_row_stops_the_write(shop: Shop, write: Any, tmp_path: Path, saved: bool) -> None:
    items = pyarrow.array([None if number == 1234 else "lamp" for number in IDS])
    sales = Local(make_sales(IDS).set_column(0, "item", items))
    error = incomplete(write, sales, unprocessed_path=tmp_path if saved else None)
    cause = error.__cause__
    assert (type(cause), cause.column, error.unreached) == (DataError, "item", not saved)
    arrived = shop.arrived()
    assert error.counts.completed == len(arrived)
    if saved:
        assert arrived + read_saved(tmp_path / "not_admitted") == IDS
        assert pyarrow.parquet.read_table(cause.file)["cents"][cause.row].as_py() == 1234


def test_error_that_ends_the_saving_is_reported_too(write: Any, tmp_path: Path) -> None:
    class Failing(Local):
        def write_datasink(self, sink: Any, **_: object) -> None:
            super().write_datasink(sink)
            raise ZeroDivisionError("in a map")

    error = incomplete(write, Failing(make_sales(["x"])), unprocessed_path=tmp_path)
    assert (type(error.__cause__), error.unreached) == (DataError, True)
    assert "ZeroDivisionError: in a map" in error.reason


@pytest.mark.parametrize(("task", "index", "file"), [(0, 0, None), (0, 2, "bad"), (1, 0, "bad")])
def test_error_names_no_file_that_a_retry_removed(task: int, index: int, file: str | None) -> None:
    from nervix_ffi.ray._ledger import Attempt, Report, SliceLedger

    ledger = SliceLedger()
    ledger.open("write")
    bad_row = DataError("not a number", file="bad", row=0, column="cents")
    for attempt in (Attempt("write", 0, "id"), Attempt("write", 1, "id")):
        ledger.begin(attempt)
        for number, error in enumerate([None, bad_row, None]):
            ledger.claim(attempt, number, b"first", 1)
            ledger.report(attempt, number, Report(RowCounts(not_admitted=1), True, error, []))
    ledger.claim(Attempt("write", task, "id"), index, b"other", 1)
    reported: Any = ledger.close("write").error
    assert (reported.file, reported.column) == (file, "cents")


def test_checkpoint_needs_idempotent_and_complete_tasks(shop: Shop, write: Any) -> None:
    sales = Local(make_sales([1]), checkpoint=object())
    with pytest.raises(InvalidArgumentError, match="idempotent") as caught:
        write(sales)
    assert vars(caught.value)["counts"] == RowCounts()
    shop.node.control("cut", direction="in", kind="SubmitBatchRequest", when="before", count=100)
    assert incomplete(write, sales, idempotent=True).unreached, "the task did not raise"


@pytest.mark.parametrize("setting", ["max_errored_blocks", "enable_ray_data_reconstruction"])
def test_settings_that_falsify_the_counts_are_refused(write: Any, setting: str) -> None:
    from ray.data import DataContext

    assert hasattr(DataContext, setting)
    sales = Local(make_sales([1]))
    setattr(sales.context, setting, True)
    with pytest.raises(InvalidArgumentError):
        write(sales, idempotent=True)


def test_failed_save_is_reported(
    write: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def fill_disk(_: object, path: str, **__: object) -> None:
        Path(path).write_bytes(b"PAR1")
        raise OSError("disk full")

    monkeypatch.setattr("pyarrow.parquet.write_table", fill_disk)
    error = incomplete(write, Local(make_sales(["x"])), unprocessed_path=tmp_path)
    assert (error.counts, error.__cause__.row) == (RowCounts(not_admitted=1), None)
    assert "disk full; 1 of the rows that were not completed could not be saved" in str(error)
    assert read_saved(tmp_path) == []


def test_retry_removes_the_files_that_an_earlier_one_left() -> None:
    from nervix_ffi.ray._ledger import Attempt, Report, SliceLedger

    ledger = SliceLedger()
    attempt = Attempt("write", 0, "id")
    ledger.open("write")
    ledger.begin(attempt)
    for index in range(3):
        assert not ledger.claim(attempt, index, b"first", 1).discarded
        ledger.report(attempt, index, Report(RowCounts(failed=1), True, None, []))
    for _ in range(2):  # The first retry dies before it has removed them.
        assert ledger.claim(attempt, 1, b"other", 1).discarded == range(1, 3)
    assert ledger.close("write").unsaved == 2


def test_unusable_unprocessed_path_sends_nothing(shop: Shop, write: Any, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(InvalidArgumentError, match="already has files"):
        write(Local(make_sales(IDS)), unprocessed_path=tmp_path)

    class Blocked(Local):
        def write_datasink(self, sink: Any, **_: object) -> None:
            (tmp_path / "new").touch()
            super().write_datasink(sink)

    error = incomplete(write, Blocked(make_sales(IDS)), unprocessed_path=tmp_path / "new")
    assert isinstance(error.__cause__, OSError)
    assert shop.arrived() == []


@pytest.mark.parametrize("refusal", ["EndpointUnavailable", "NodeCapacityExhausted"])
def test_temporary_refusal_moves_to_the_next_server(shop: Shop, write: Any, refusal: str) -> None:
    for node in ("node-1", "node-2"):
        rule = {"with": refusal, "node": node, "count": 100}
        shop.node.control("answer", kind="OpenIngestorRequest", **rule)
    assert write(Local(make_sales(IDS)), fields="item STRING, cents I64") == RowCounts(4000)


def test_damaged_block_is_not_sliced() -> None:
    from nervix_ffi.ray._slices import iter_slices

    buffers = [None, pyarrow.py_buffer(numpy.array([0, 500, 2], "int32")), pyarrow.py_buffer(b"ab")]
    table = pyarrow.table({"n": pyarrow.Array.from_buffers(pyarrow.binary(), 2, buffers)})
    with pytest.raises(nervix_ffi.DataError):
        next(iter_slices([table], 1))


def test_tensors_become_lists() -> None:
    from ray.data.extensions import ArrowTensorArray

    from nervix_ffi.ray._slices import iter_slices

    cube = numpy.arange(24).reshape(4, 3, 2)
    ragged = [numpy.arange(n * 2).reshape(n, 2) for n in (2, 0, 1, 3)]
    columns = {"cube": cube, "flags": cube[:, 0] > 8, "ragged": ragged}
    columns["words"] = numpy.array([["a", "größe"], ["", "b"]] * 2)
    columns["tokens"] = [numpy.array(["a", "größe"][:n], "U5") for n in (1, 2, 1, 2)]
    table = pyarrow.table({name: ArrowTensorArray.from_numpy(v) for name, v in columns.items()})
    (unpacked,) = iter_slices([table.slice(1)], 1 << 20)
    assert unpacked.to_pydict() == {
        name: [tensor.tolist() for tensor in values[1:]] for name, values in columns.items()
    }


def test_pickled_objects_are_not_sent_as_bytes() -> None:
    from ray.data.block import BlockAccessor

    block = BlockAccessor.batch_to_block({"n": [b"a", object()]})
    with pytest.raises(DataError, match="pickled"):
        nervix_ffi.Batch.from_data(nervix_ffi.Schema("n BYTES"), block, cast=True)


def test_pickling_a_handle_explains_what_to_pass(shop: Shop) -> None:
    with shop.node.connect() as session, session.open_producer("till") as till:
        batch = till.batch([{"item": "lamp", "cents": 1}])
        submission = till.submit(batch)
        clock = session.attach_clock()
        execution = session.prepare("STOP;")
        handles = session, till, batch, submission, shop.sales, shop.sales.next(), clock, execution
        for handle in (*handles, clock.read(), nervix_ffi.CancelToken()):
            with pytest.raises(TypeError, match=r"process; \w+"):
                pickle.dumps(handle)


def test_exhausted_credit_names_the_option(shop: Shop) -> None:
    with shop.node.connect() as session:
        shop.node.control("answer", kind="OpenIngestorRequest", **{"with": "NodeCapacityExhausted"})
        with pytest.raises(nervix_ffi.RejectedError, match="credit_bytes"):
            session.open_producer("till")

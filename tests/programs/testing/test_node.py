"""``LoopbackNode``: starting, publishing and control."""

from __future__ import annotations

import math
import os
import shutil
import signal
import time
from collections.abc import Iterator
from datetime import datetime, timezone
from pathlib import Path
from typing import Any

import numpy
import pandas
import pyarrow
import pytest

import nervix_ffi
from nervix_ffi import (
    Session,
)
from nervix_ffi.testing import SHOP_GRAPH, LoopbackError, LoopbackNode
from tests.support import eventually, node_with
from tests.support.garden import GRAPH, next_rows
from tests.support.programs import program, run_python, start_python

node = node_with(GRAPH)


@pytest.fixture
def session(node: LoopbackNode) -> Iterator[Session]:
    with nervix_ffi.connect(node.uri, domain="garden", timeout=30) as opened:
        yield opened


@pytest.mark.unix
def test_startup_time() -> None:
    started = time.monotonic()
    with LoopbackNode() as node:
        elapsed = time.monotonic() - started
        print(f"{elapsed:.3f} s")
        assert node.uris == [node.uri] == [node.leader]
        assert node.followers == []
        assert node.control("clear") == {}
    node.stop()
    with pytest.raises(ProcessLookupError):
        os.kill(node.pid, 0)


def test_cluster_has_one_leader() -> None:
    with LoopbackNode(3) as node:
        assert len(node.uris) == 3
        assert sorted([node.leader, *node.followers]) == sorted(node.uris)


def test_session_survives_rolling_upgrade() -> None:
    def word(session: nervix_ffi.Session, kind: str) -> str:
        return session.execute(f"SHOW CREATE {kind} by_bed;", timeout=30).message.split()[1]

    with (
        LoopbackNode(3, load=GRAPH, protocol=["nxsm", "nxel", "nxsm"]) as node,
        node.connect(timeout=30) as session,
    ):
        assert word(session, "BRANCH") == "BRANCH"
        for name in node.nodes:
            node.control("node", node=name, state="stopped")
            node.control("node", node=name, state="running", protocol="nxel")
        assert word(session, "PARAMETRIZER") == "PARAMETRIZER"


def test_trace_records_leader_change() -> None:
    with LoopbackNode(3) as node, nervix_ffi.connect(node.leader, timeout=30) as session:
        start = node.trace()["next"]
        to = list(node.nodes)[1]
        node.control(
            "leader", leader=to, direction="in", kind="CommandRequest", when="after", nth=2
        )
        references = [
            session.execute(f"CREATE UNPACED DOMAIN d{number};", timeout=30).reference
            for number in range(3)
        ]
        trace = node.trace(start)
        events = [
            (entry["what"], entry["session"], entry.get("reference"), entry.get("when"))
            for entry in trace["entries"]
            if entry["kind"] == "CommandRequest"
        ]
        assert events == [
            ("frame", 1, references[0], None),
            ("frame", 1, references[1], None),
            ("leader", 1, None, "after"),
            ("frame", 1, references[2], None),
            ("frame", 2, references[2], None),
        ]
        assert [entry["number"] for entry in trace["entries"]] == list(range(start, trace["next"]))
        node.wait(session_over=1)
        with pytest.raises(LoopbackError) as caught:
            node.wait(session_over=2, timeout=0.01)
        assert caught.value.status == 408


def test_startup_error_is_reported() -> None:
    with pytest.raises(LoopbackError, match=r"load:2: .*nonsense"):
        LoopbackNode(load="CREATE UNPACED DOMAIN d;\nnonsense;")
    with pytest.raises(LoopbackError, match=r"no-such\.plexus"):
        LoopbackNode(load="no-such.plexus")


@pytest.mark.unix
def test_startup_timeout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    silent = tmp_path / "silent"
    silent.write_text("#!/bin/sh\nexec cat\n", encoding="utf-8")
    silent.chmod(0o755)
    monkeypatch.setenv("NERVIX_LOOPBACK", str(silent))
    with pytest.raises(LoopbackError, match=r"\b0\.1 s"):
        LoopbackNode(timeout=0.1)


@pytest.mark.unix
def test_silent_exit_is_not_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NERVIX_LOOPBACK", str(shutil.which("false")))
    with pytest.raises(LoopbackError, match="exited with status"):
        LoopbackNode()


@pytest.mark.unix
def test_starts_with_many_open_files() -> None:
    result = run_python(program("programs/testing/many_open_files"))
    assert (result.returncode, result.stderr) == (0, "")


def test_starts_without_standard_streams() -> None:
    result = run_python(program("programs/testing/no_standard_streams"))
    assert (result.returncode, result.stdout, result.stderr) == (0, "it started", "")


def test_graph_larger_than_pipe_buffer() -> None:
    load = "\n" * 1_000_000 + "CREATE UNPACED DOMAIN lawn;"
    with LoopbackNode(load=load) as node, nervix_ffi.connect(node.uri, timeout=30) as session:
        assert "lawn" in session.execute("LIST DOMAINS;", timeout=30).message


def test_publish_ignores_frame_metadata(node: LoopbackNode, session: Session) -> None:
    subscription = session.subscribe("smalls")
    frame = pandas.DataFrame({"id": pandas.array([1, 2], dtype="uint32"), "note": ["a", "b"]})
    assert pyarrow.record_batch(frame).schema.metadata, "this test needs a frame with metadata"
    node.publish("smalls", frame, domain="garden")
    noted = pyarrow.field("id", pyarrow.uint32(), metadata={"k": "v"})
    schema = pyarrow.schema(
        [noted, pyarrow.field("note", pyarrow.large_string())], metadata={"k": "v"}
    )
    node.publish("smalls", pyarrow.table([[3], ["c"]], schema=schema), domain="garden")
    assert next_rows(subscription).rows() == [{"id": 1, "note": "a"}, {"id": 2, "note": "b"}]
    assert next_rows(subscription).rows() == [{"id": 3, "note": "c"}]
    with pytest.raises(nervix_ffi.DataError) as caught:
        node.publish("smalls", frame.assign(note=["a", None]), domain="garden")
    assert caught.value.column == "note"


def test_filtered_frame_index_is_not_a_column(root: Path) -> None:
    frame = pandas.DataFrame(
        {"item": ["lamp", "bulb", "desk", "sofa"], "cents": [4200, 150, 9900, 89900]}
    )
    expensive = frame[frame.cents > 1000]
    with (
        LoopbackNode(load=SHOP_GRAPH) as node,
        node.connect() as session,
        session.subscribe("sales") as sales,
    ):
        with session.open_producer("till") as till:
            till.submit(expensive)
            assert till.load(expensive).rows == 3
        node.publish("sales", expensive)
        assert sales.to_arrow(9, timeout=30).to_pylist() == expensive.to_dict("records") * 3
        with pytest.raises(nervix_ffi.DataError) as caught:
            node.publish("sales", expensive.rename_axis("number"))
        assert caught.value.column == "number"


def test_publish_accepts_producer_inputs(node: LoopbackNode, session: Session) -> None:
    session.execute(
        "CREATE SCHEMA visit (bee U32, at DATETIME, flowers VEC<I64>, weight F32 OPTIONAL);"
    )
    session.execute("CREATE RELAY visits SCHEMA visit UNBRANCHED;")
    noon = datetime(2030, 1, 1, 12, tzinfo=timezone.utc)
    visits = [
        {"bee": 1, "at": noon, "flowers": [1, 2], "weight": float("nan")},
        {"bee": numpy.uint32(2), "at": numpy.datetime64(7, "ns"), "flowers": numpy.array([3])},
    ]
    with session.subscribe("visits") as subscription:
        node.publish("visits", visits, cast=True)  # numpy timestamps have no zone.
        first, second = next_rows(subscription).rows()
        assert math.isnan(first.pop("weight"))
        assert first == {"bee": 1, "at": 1_893_499_200_000_000_000, "flowers": [1, 2]}
        assert second == {"bee": 2, "at": 7, "flowers": [3], "weight": None}
        node.publish("visits", pyarrow.Table.from_pylist([{**second, "at": noon}]), cast=True)
        assert next_rows(subscription).rows() == [{**second, "at": 1_893_499_200_000_000_000}]


def test_publish_rejects_mismatched_rows(node: LoopbackNode) -> None:
    with pytest.raises(TypeError, match="dict"):
        node.publish("smalls", {"id": 1, "note": "n"})
    with pytest.raises(nervix_ffi.DataError) as caught:
        node.publish("smalls", [{"id": object(), "note": "n"}])
    assert (caught.value.row, caught.value.column) == (0, "id")
    with pytest.raises(nervix_ffi.DataError) as caught:
        node.publish("smalls", [{"id": 1, "note1": "n"}])
    assert caught.value.column == "note1"
    with pytest.raises(LoopbackError, match="'small'") as caught:
        node.publish("small", [])
    assert caught.value.status == 400


def test_default_domain() -> None:
    with LoopbackNode(load="CREATE DOMAIN lawn;") as node, node.connect(timeout=30) as session:
        assert session.domain == "lawn"
        session.execute("CREATE DOMAIN pond;")
        with pytest.raises(LoopbackError, match="domain="):
            node.publish("smalls", [])
        with node.connect(domain="pond") as other:
            assert other.domain == "pond"
    with LoopbackNode(load="CREATE DOMAIN lawn; CREATE DOMAIN pond; USE pond;") as node:
        assert node.domain == "pond"


@pytest.mark.parametrize("name", ["DOMAIN", "USERNAME", "PASSWORD", "CA_FILE"])
def test_connect_ignores_variables(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setenv(f"NERVIX_{name}", "other")
    with LoopbackNode() as node, node.connect() as session:
        assert repr(session) == f"<Session {node.uri} domain=None>"


@pytest.mark.parametrize("name", ["DOMAIN", "USERNAME", "PASSWORD", "CA_FILE"])
def test_connect_options_hide_variables(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    with LoopbackNode() as node, node.connect() as session:
        monkeypatch.setenv(f"NERVIX_{name}", "other")
        with nervix_ffi.connect(**session.connect_options()) as copy:
            assert repr(copy) == repr(session)


def test_control_error_has_status(node: LoopbackNode) -> None:
    with pytest.raises(LoopbackError, match="no_such_action") as caught:
        node.control("no_such_action")
    assert caught.value.status == 404
    with pytest.raises(LoopbackError, match="nowhere"):
        node.publish("nowhere", [{"id": 1}], domain="garden")


def test_counts_filtered_by_reference(node: LoopbackNode, session: Session) -> None:
    first, second = (session.execute("SHOW CLUSTER STATUS;").reference for _ in range(2))
    assert first is not None
    assert second is not None
    with nervix_ffi.connect(node.uri, timeout=30) as other:
        other.execute("SHOW CLUSTER STATUS;")
    node.wait(sessions={"exactly": 1})
    for counts in (
        node.counts(references=[second, "unknown"]),
        node.wait(references=[second], sessions={"exactly": 1}),
    ):
        assert counts["executed"] == {second: 1}
        assert [entry["ended"] for entry in counts["sessions"]["list"]] == [None]
        assert counts["sessions"]["opened"] == 2
        assert counts["frames"]["in"]["CommandRequest"] == 3
    assert {first, second} <= node.counts()["executed"].keys()
    with pytest.raises(LoopbackError, match="references"):
        node.control("counts", references=second)


@pytest.mark.unix
def test_node_exits_and_cleans_up_with_parent(tmp_path: Path) -> None:
    with start_python(
        program("programs/testing/node_parent"), TMPDIR=str(tmp_path), GRAPH=GRAPH
    ) as parent:
        assert parent.stdout is not None
        pid = int(parent.stdout.readline())
        parent.send_signal(signal.SIGKILL)
    eventually(lambda: not _is_running(pid))
    assert list(tmp_path.iterdir()) == []


def _is_running(pid: int) -> bool:
    try:
        with open(f"/proc/{pid}/stat", encoding="ascii") as status:
            return status.read().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError:
        return False


def test_publish_rows_and_arrow(node: LoopbackNode, session: Session) -> None:
    subscription = session.subscribe("smalls")
    schema = pyarrow.schema(
        [
            pyarrow.field("id", "uint32", nullable=False),
            pyarrow.field("note", "string", nullable=False),
        ]
    )
    table = pyarrow.table({"id": [2, 3], "note": ["b", "c"]}, schema=schema)
    node.publish("smalls", [{"id": 1, "note": "a"}], domain="garden")
    node.publish("smalls", table, domain="garden")
    node.publish("smalls", table.to_batches()[0], domain="garden")
    assert [len(next_rows(subscription)) for _ in range(3)] == [1, 2, 2]


def test_password_is_not_in_the_arguments() -> None:
    with LoopbackNode(password="hunter2") as node:
        assert "hunter2" not in repr(node._process.args)
        with pytest.raises(nervix_ffi.ConnectError):
            node.connect(password="wrong")


def test_empty_protocol_variable_counts_as_unset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NERVIX_LOOPBACK_PROTOCOL", "")
    with LoopbackNode() as node, node.connect() as session:
        assert session.domains() == []


@pytest.mark.parametrize("graph", [SHOP_GRAPH, "shop.plexus"])
def test_graph_as_first_argument_is_refused(graph: Any) -> None:
    with pytest.raises(TypeError, match="load="):
        LoopbackNode(graph)

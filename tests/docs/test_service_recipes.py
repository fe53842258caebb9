"""The recipes for workers, web servers and pools, as real processes."""

from __future__ import annotations

import json
import multiprocessing
import os
import re
import runpy
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from nervix_ffi import Timestamp
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode
from tests.support import TIMEOUT_S, count_requests, eventually, node_with, wait
from tests.support.endpoints import execute, override_reply

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
SUBMIT = "SubmitBatchRequest"
#: Keeps a recipe's rows in its buffer until they are flushed.
LINGER = "import nervix_ffi; nervix_ffi.Producer.writer.__kwdefaults__['linger'] = 60"

node = node_with(SHOP_GRAPH.read_text() + (EXAMPLES / "loyalty.plexus").read_text())


@contextmanager
def run_service(node: LoopbackNode, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    environment = {**os.environ, "NERVIX_SERVER": node.uri}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    command = [sys.executable, *arguments]
    with subprocess.Popen(command, cwd=EXAMPLES, env=environment, text=True, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def test_worker_survives_faults_and_repeats_nothing_on_sigterm(node: LoopbackNode) -> None:
    def sell(points: int) -> None:
        node.publish("sales", [{"item": "lamp", "cents": points * 100}], domain="shop")

    def sell_and_wait(points: int) -> None:
        wait(node, parked_reads=1)
        sell(points)
        assert worker.stdout.readline() == f"awarded {points}\n"
        eventually(lambda: count_acks() == points)

    def count_acks() -> int:
        return sum(entry.get("decision") == "Ack" for entry in node.trace()["entries"])

    with run_service(node, "worker.py") as worker:
        sell_and_wait(1)
        opens = count_requests(node, "OpenEmitterRequest")
        node.control("cut", how="abort")
        wait(node, frames={"in": {"OpenEmitterRequest": opens + 1}})
        sell_and_wait(2)
        for points, domain in ((3, "shop"), (4, "loyalty")):
            execute(node, "STOP;", "START;", domain=domain)
            sell_and_wait(points)
        node.control("delay", kind=SUBMIT)
        sell(5)
        wait(node, held=1)  # The handler is waiting for its outcome.
        worker.terminate()
        node.control("release")
        assert (worker.stdout.read(), worker.wait(TIMEOUT_S)) == ("awarded 5\n", 0)
    with run_service(node, "worker.py") as worker:
        sell_and_wait(6)
        worker.terminate()  # While it is idle.
        assert (worker.stdout.read(), worker.wait(TIMEOUT_S)) == ("", 0)


@pytest.mark.unix
@pytest.mark.timing
@pytest.mark.parametrize(
    "command", ["worker.py", "-m nervix_ffi.cli consume ledger -d shop -o -"], ids=["worker", "cli"]
)
def test_idle_consumer_ends_on_sigterm_beside_a_silent_server(
    node: LoopbackNode, command: str
) -> None:
    with run_service(node, *command.split()) as process:
        wait(node, parked_reads=1)
        for request in ("CloseEmitterRequest", "CloseIngestorRequest"):
            node.control("drop_reply", kind=request)
        process.terminate()
        assert process.wait(10) == 0


@pytest.mark.unix
def test_task_sends_its_row_before_os_exit(node: LoopbackNode) -> None:
    job = f"""{LINGER}
import os, sys, types
app = types.SimpleNamespace(task=lambda function: function)
sys.modules["celery"] = types.SimpleNamespace(Celery=lambda name: app)
import tasks
tasks.sell("lamp", 4200)
os._exit(0)
"""
    with run_service(node, "-c", job) as process:
        assert process.wait(TIMEOUT_S) == 0
    assert node.counts()["batches"]["received"] == 1


def test_clock_recipe_continues_after_a_restart(node: LoopbackNode) -> None:
    with run_service(node, "clock.py") as process:
        hour = f"{(int(process.stdout.readline()[:2]) + 12) % 24:02}"
        execute(node, "STOP;", domain="simulation")
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(0.5)
        execute(node, f"START AT '2030-01-01T{hour}:00:00Z';", domain="simulation")
        assert any(line.startswith(hour) for line in process.stdout)


def test_web_recipe_writes_times_as_text() -> None:
    to_json = runpy.run_path(str(EXAMPLES / "web.py"))["to_json"]
    row = {"at": Timestamp(1_500_000_000), "cents": 4200}
    written = json.loads(to_json(row))
    assert written == {"at": row["at"].isoformat(), "cents": 4200}
    assert written["at"].startswith("1970-01-01T00:00:01.5")


def test_killed_load_resumes_without_losing_a_row(node: LoopbackNode, tmp_path: Path) -> None:
    execute(node, "DROP EMITTER ledger;", domain="shop")
    source = tmp_path / "sales.csv"
    source.write_text("item,cents\n" + "".join(f"lamp,{cents}\n" for cents in range(60_000)))
    checkpoint = tmp_path / "sales.csv.done"
    override_reply(node, SUBMIT, "Draining", nth=2)
    node.control("delay", kind=SUBMIT, nth=3)
    with node.connect(domain="shop") as session, session.subscribe("sales") as sales:
        with run_service(node, "checkpoint.py", str(source)):
            wait(node, held=1)
            eventually(lambda: checkpoint.exists() and int(checkpoint.read_text()))
        node.control("clear")
        arrived = {row["cents"] for row in sales.rows(idle_timeout=0.5)}
        assert max(arrived) >= len(arrived), "a later batch has passed the failed one"
        with run_service(node, "checkpoint.py", str(source)) as second:
            rows = sales.rows(idle_timeout=TIMEOUT_S)
            while len(arrived) < 60_000:
                arrived.add(next(rows)["cents"])
            assert second.wait(TIMEOUT_S) == 0
    assert checkpoint.read_text() == "60000"


def test_web_handler_survives_faults(node: LoopbackNode) -> None:
    def post(cents: int) -> int:
        body = json.dumps({"item": "lamp", "cents": cents}).encode()
        request = urllib.request.Request(f"{url}/sales", body, {"Content-Type": "application/json"})
        try:
            response = urllib.request.urlopen(request, timeout=TIMEOUT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status

    execute(node, "DROP EMITTER ledger;", domain="shop")  # STOP would wait for its consumer.
    with run_service(node, "-m", "uvicorn", "ingest:app", "--port", "0") as server:
        url = next(m[1] for line in server.stderr if (m := re.search(r"running on (\S+)", line)))
        assert (post(1), post(2**70)) == (204, 422)
        node.control("cut", direction="in", kind=SUBMIT, when="after", how="abort")
        assert (post(2), post(3)) == (502, 204)
        override_reply(node, SUBMIT, "Draining")
        assert post(4) == 503
        execute(node, "STOP;", "START;", domain="shop")
        # A request that races with the STOP notification is refused, and is safe to retry.
        assert (status := post(5)) == 204 or (status, post(5)) == (503, 204)
        server.terminate()
        assert "Application shutdown complete" in server.stderr.read()
    assert max(batch["outcomes"].count("Completed") for batch in node.batches()) == 1


@pytest.mark.unix
@pytest.mark.parametrize("options", [[], ["--preload"]], ids=["plain", "preload"])
def test_gunicorn_workers_send_their_rows_when_stopped(
    node: LoopbackNode, options: list[str], tmp_path: Path
) -> None:
    config = tmp_path / "config.py"
    config.write_text(f"def post_worker_init(worker): {LINGER}")
    options = [*options, f"--config={config}"]
    execute(node, "DROP EMITTER ledger;", domain="shop")  # Batches would wait for its consumer.
    items = [f"item{number}" for number in range(10)]
    command = "-m", "gunicorn", "wsgi:app", "--workers=2", "--bind=127.0.0.1:0", *options
    with (
        node.connect(domain="shop") as session,
        session.subscribe("sales") as sales,
        run_service(node, *command) as server,
    ):
        try:
            url = next(m[1] for line in server.stderr if (m := re.search(r"at: (http\S+)", line)))
            for item in items:
                with urllib.request.urlopen(f"{url}/{item}", timeout=TIMEOUT_S) as response:
                    assert response.status == 202
        finally:
            server.terminate()
        assert "unfinished" not in server.stderr.read()
        arrived = sales.to_arrow(len(items), timeout=TIMEOUT_S)
    assert sorted(arrived["item"].to_pylist()) == items


@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
def test_pool_workers_send_their_rows_at_exit(
    node: LoopbackNode, method: str, tmp_path: Path
) -> None:
    execute(node, "DROP EMITTER ledger;", domain="shop")
    job = tmp_path / "job.py"  # Every start method imports it in the workers.
    job.write_text(
        f"{LINGER}; import multiprocessing, sys; sys.path.append('.'); import pool\n"
        f"if __name__ == '__main__': multiprocessing.set_start_method({method!r}); pool.main()"
    )
    with (
        node.connect(domain="shop") as session,
        session.subscribe("sales") as sales,
        run_service(node, str(job)) as process,
    ):
        assert (process.stderr.read(), process.wait(TIMEOUT_S)) == ("", 0)
        arrived = sales.to_arrow(1000, timeout=TIMEOUT_S)
    assert sorted(arrived["cents"].to_pylist()) == list(range(1000))

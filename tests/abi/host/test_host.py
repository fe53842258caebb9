"""Run C programs against the library, with and without Valgrind."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.conformance.probes import golden
from tests.support.scenarios import scenario_table

HERE = Path(__file__).resolve().parent
INCLUDE = HERE.parents[2] / "include"
TIMEOUT_S = 110


#: The graph for `endpoints.c`. The emitter must explicitly leak the sensitive field.
FIELDS = (
    "id U32, maybe I64 OPTIONAL, text STRING, tags VEC<STRING>, grid ARRAY<I16, 2, 2>, "
    "secret STRING SENSITIVE"
)
MODE = "MODE ACK PARALLEL MAX 8 ACK TIMEOUT 60s RETRY POLICY BACKOFF 10ms MAX 40ms"
ENDPOINTS = f"""
CREATE PACED DOMAIN lab WITH PERIOD 100ms SKEW 10ms;
USE lab;
CREATE SCHEMA row ({FIELDS});
CREATE RELAY rows SCHEMA row UNBRANCHED;
CREATE CLIENT PRODUCER INGESTOR in FROM SCHEMA row {MODE} ON QUIESCE SUSPEND
  TIMESTAMP NOW TO rows INHERIT ALL UNBRANCHED
  FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
CREATE CLIENT CONSUMER EMITTER out FROM rows TO SCHEMA row {MODE} INHERIT ALL EXCEPT secret
  SET secret = leak_sensitive(input.secret)
  BATCH MAX MESSAGES 16 MAX SIZE 64KiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
START AT '2030-01-01T00:00:00Z' TIME RATE 2.0;
"""

#: The graph for `threads.c`.
THREADS = f"""
CREATE PACED DOMAIN lab WITH PERIOD 20ms SKEW 1ms;
USE lab;
CREATE SCHEMA row (id U32);
CREATE RELAY rows SCHEMA row UNBRANCHED;
CREATE CLIENT PRODUCER INGESTOR in FROM SCHEMA row {MODE} ON QUIESCE SUSPEND
  TIMESTAMP NOW TO rows INHERIT ALL UNBRANCHED
  FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
CREATE CLIENT CONSUMER EMITTER out FROM rows TO SCHEMA row {MODE} INHERIT ALL
  BATCH MAX MESSAGES 1 MAX SIZE 64KiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
START;
"""

#: Only definite leaks count: memory still reachable at exit belongs to the library's threads.
VALGRIND = [
    "valgrind",
    "--quiet",
    "--error-exitcode=99",
    "--leak-check=full",
    "--errors-for-leak-kinds=definite",
    "--show-leak-kinds=definite",
    "--fair-sched=yes",
]

needs_valgrind = pytest.mark.skipif(
    shutil.which("valgrind") is None, reason="valgrind is not installed"
)


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Compile the hosts against the loaded library and return their directory."""
    compiler = shlex.split(os.environ.get("CC", "cc"))
    folder = tmp_path_factory.mktemp("host")
    # The dynamic loader looks the library up by its soname.
    library = folder / "libnervix_client_ffi.so"
    library.symlink_to(os.environ.get("NERVIX_HOST_LIBRARY", nervix_ffi.library().path))
    strict = [
        "-std=c11",
        "-D_DEFAULT_SOURCE",
        "-g",
        "-O1",
        "-Wall",
        "-Wextra",
        "-Wpedantic",
        "-Werror",
    ]
    link = ["-L", str(folder), f"-Wl,-rpath,{folder}", "-lnervix_client_ffi", "-lpthread"]
    for name in ("host", "endpoints", "threads"):
        source = HERE / f"{name}.c"
        subprocess.run(
            [*compiler, *strict, "-I", str(INCLUDE), str(source), "-o", str(folder / name), *link],
            check=True,
        )
    return folder


def run(
    command: list[str],
    load: str | Path,
    step: str,
    action: Callable[[LoopbackNode], None],
    *args: str,
) -> tuple[int, str, str]:
    """Run a host, call `action` when it prints `step`, and return (status, stdout, stderr)."""
    with LoopbackNode(user="guest", password="sesame", load=load) as node:
        process = subprocess.Popen(
            [*command, node.uri, "guest", "sesame", *args],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        try:
            assert process.stdout is not None
            first = process.stdout.readline()
            if first == f"{step}\n":
                action(node)
            output, errors = process.communicate(timeout=TIMEOUT_S)
            counts = node.wait(sessions=0)
            assert counts["sessions"]["ended"]["end_stream"] == 0
            assert (counts["producers"], counts["consumers"], counts["clocks"]) == (0, 0, 0)
            return process.returncode, first + output, errors
        finally:
            process.kill()
            process.communicate()


def run_host(command: list[str]) -> tuple[int, str, str]:
    """Run `host`, publishing the scenario's rows once it has subscribed."""

    scenario = golden.graph("rows").read_text(encoding="utf-8")
    load = scenario.replace("maybe I64 OPTIONAL", "maybe I64 OPTIONAL, remark STRING OPTIONAL")

    def publish(node: LoopbackNode) -> None:
        for batch in golden.batches("rows"):
            node.publish("typed_rows", scenario_table("rows", batch), domain="conformance")

    return run(command, load, "SUBSCRIBED", publish)


def run_endpoints(command: list[str]) -> tuple[int, str, str]:
    """Run `endpoints`, cutting its connection when it prints CUT."""

    def cut(node: LoopbackNode) -> None:
        node.control("cut", how="abort")

    return run(command, ENDPOINTS, "CUT", cut)


def run_threads(command: list[str], rounds: int) -> tuple[int, str, str]:
    return run(command, THREADS, "BUSY", lambda _: None, str(rounds))


@pytest.mark.unix
@pytest.mark.rule("B-1", "B-2", "B-3", "B-4", "B-6", "X-7")
def test_commands_and_subscription(hosts: Path) -> None:
    assert run_host([str(hosts / "host")]) == (0, "SUBSCRIBED\nPASS\n", "")


@pytest.mark.unix
@pytest.mark.rule("B-2", "B-3", "B-9", "B-11", "B-12", "B-13", "B-14", "B-15", "B-16", "X-7")
def test_endpoints(hosts: Path) -> None:
    assert run_endpoints([str(hosts / "endpoints")]) == (0, "CUT\nPASS\n", "")


@pytest.mark.unix
@pytest.mark.integration
@needs_valgrind
@pytest.mark.rule("B-2", "B-3", "F-9")
def test_commands_and_subscription_under_memory_checker(hosts: Path) -> None:
    status, output, errors = run_host([*VALGRIND, str(hosts / "host")])
    assert (status, output) == (0, "SUBSCRIBED\nPASS\n"), errors
    assert "==" not in errors


@pytest.mark.unix
@pytest.mark.integration
@needs_valgrind
@pytest.mark.rule("B-2", "B-9", "B-11", "B-14", "B-15")
def test_endpoints_under_memory_checker(hosts: Path) -> None:
    status, output, errors = run_endpoints([*VALGRIND, str(hosts / "endpoints")])
    assert (status, output) == (0, "CUT\nPASS\n"), errors
    assert "==" not in errors


@pytest.mark.unix
@pytest.mark.rule("B-2", "B-3", "B-9", "B-14", "B-15")
def test_threads(hosts: Path) -> None:
    assert run_threads([str(hosts / "threads")], 200) == (0, "BUSY\nPASS\n", "")


@pytest.mark.unix
@pytest.mark.integration
@needs_valgrind
@pytest.mark.rule("B-2", "B-3", "B-9", "B-14", "B-15", "F-9")
def test_threads_under_memory_checker(hosts: Path) -> None:
    status, output, errors = run_threads([*VALGRIND, str(hosts / "threads")], 15)
    assert (status, output) == (0, "BUSY\nPASS\n"), errors
    assert "==" not in errors


@pytest.mark.unix
def test_header_compiles_as_cpp(tmp_path: Path) -> None:
    compiler = shutil.which("c++")
    if compiler is None:
        pytest.skip("no C++ compiler")
    source = tmp_path / "host.cpp"
    source.write_text(
        '#include "nervix_client_ext.h"\nint main() { nx_error_free(nullptr); return 0; }\n',
        encoding="utf-8",
    )
    strict = ["-std=c++17", "-Wall", "-Wextra", "-Wpedantic", "-Werror"]
    subprocess.run(
        [compiler, *strict, "-I", str(INCLUDE), "-c", str(source), "-o", str(tmp_path / "host.o")],
        check=True,
    )

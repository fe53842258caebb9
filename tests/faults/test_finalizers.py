"""Handles and views stay valid in finalizers, in suspended generators and at interpreter exit."""

from __future__ import annotations

import copy
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode
from tests.faults.handles import KINDS
from tests.faults.interruptions.cases import CASES
from tests.support.programs import ROOT, program

#: CPython itself reads uninitialised memory, and frees little at exit.
VALGRIND = ["valgrind", "-q", "--error-exitcode=99", "--undef-value-errors=no", "--fair-sched=yes"]

UNDER_VALGRIND = pytest.param(
    VALGRIND,
    id="valgrind",
    marks=[
        pytest.mark.integration,
        pytest.mark.skipif(shutil.which("valgrind") is None, reason="valgrind is not installed"),
        pytest.mark.timeout(900),  # Half a minute of processor time, on a machine that may be busy.
    ],
)

#: The public classes that call the library but hold no native object.
WITHOUT_HANDLE = {"CancelToken", "Gap", "Statement", "connect"}

#: The kinds that never change, so that a copy is harmless.
IMMUTABLE = {"Batch.__arrow_c_array__", "ClockReading", "Schema", "ArrowRows"}


@pytest.fixture
def shop_node() -> Iterator[LoopbackNode]:
    with LoopbackNode(load=SHOP_GRAPH, protocol="nxel") as node, node.connect() as session:
        session.execute(
            "CREATE RELAY latest SCHEMA sale UNBRANCHED WITH MATERIALIZED STATE LAST BY TIMESTAMP;"
        )
        node.publish("latest", [{"item": "lamp", "cents": 4200}])
        # Under valgrind, reading ten ticks a second for each clock can take all the processor time.
        session.execute("CREATE PACED DOMAIN hourly WITH PERIOD 1h SKEW 1h;")
        session.execute("START;", domain="hourly")
        yield node


def test_every_kind_is_listed() -> None:
    assert {name.split(".")[0] for name in CASES} - WITHOUT_HANDLE <= set(KINDS)


@pytest.mark.rule("B-2")
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_handles_refuse_copy(shop_node: LoopbackNode) -> None:
    copied = []
    for name in KINDS.keys() - IMMUTABLE:
        with shop_node.connect() as session:
            try:
                copy.copy(KINDS[name][0](session))
                copied.append(name)
            except TypeError:
                pass
    assert not copied


@pytest.mark.rule("B-2", "B-3", "B-9", "B-15")
@pytest.mark.parametrize("checker", [pytest.param([], id="plain"), UNDER_VALGRIND])
@pytest.mark.parametrize("library", ["bundled", "imitation"])
def test_use_while_finalizing(
    shop_node: LoopbackNode, imitations: dict[int, Path], library: str, checker: list[str]
) -> None:
    # Without valgrind, Python and glibc overwrite freed memory, so that using it fails.
    allocator = "malloc" if checker else "malloc_debug"
    environment = {**os.environ, "PYTHONMALLOC": allocator, "MALLOC_PERTURB_": "165"}
    if library == "imitation":
        environment["NERVIX_CLIENT_LIBRARY"] = str(imitations[3])
    command = [sys.executable, "-u", program("faults/use_while_finalizing"), shop_node.uri]
    result = subprocess.run(
        [*checker, *command], cwd=ROOT, env=environment, capture_output=True, text=True
    )
    assert result.returncode == 0, result.stderr
    allowed = ["works"] if library == "bundled" else ["works", "unsupported"]
    lines = set(result.stdout.splitlines())
    assert "late: finished" in lines
    for situation in ("cycle", "generator", "exit"):
        for name in KINDS:
            assert lines & {f"{situation}: {name}: {word}" for word in allowed}, result.stdout

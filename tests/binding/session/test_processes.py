"""Sessions across signals, exits and forks."""

from __future__ import annotations

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.support import node_with
from tests.support.garden import GRAPH
from tests.support.programs import program, run_python

node = node_with(GRAPH)


@pytest.mark.timing
def test_handles_survive_ctrl_c() -> None:
    result = run_python(program("binding/interrupt_waits"), GRAPH=GRAPH)
    assert (result.returncode, result.stderr) == (0, "")
    print(result.stdout)
    assert len(result.stdout.splitlines()) == 3


@pytest.mark.unix
@pytest.mark.rule("X-7")
@pytest.mark.parametrize("end", ["close", "collect", "exit", "kill", "daemon threads"])
def test_process_exit_never_half_closes(node: LoopbackNode, end: str) -> None:
    result = run_python(program("binding/end_session"), SERVER=node.uri, END=end)
    assert (result.returncode, result.stderr) == (-9 if end == "kill" else 0, "")
    node.wait(sessions={"exactly": 0})
    ended = node.counts()["sessions"]["ended"]
    assert ended["end_stream"] == 0
    assert ended["reset"] + ended["lost"] == 1


@pytest.mark.unix
def test_fork_closes_inherited_handles(node: LoopbackNode) -> None:
    result = run_python(program("binding/fork_session"), SERVER=node.uri)
    assert (result.returncode, result.stderr) == (0, "")

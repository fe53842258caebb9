"""A process that exits during a load."""

from __future__ import annotations

import pytest

from tests.support import node_with
from tests.support.endpoints import GRAPH
from tests.support.programs import program, run_python

node = node_with(GRAPH)


@pytest.mark.parametrize("where", ["task", "thread"])
def test_unfinished_load_is_reported_and_does_not_block_the_exit(node, where):
    run = run_python(program("features/load/exit_during_load"), node.uri, where)
    assert run.returncode == 0
    assert run.stderr.count("an unfinished load into lab.quick was still open at exit") == 1

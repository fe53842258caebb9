"""The example ticket_holds.py frees every refused seat and no other."""

from __future__ import annotations

import itertools
import runpy
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S, eventually, node_with, wait
from tests.support.endpoints import override_reply
from tests.support.programs import ROOT, program, run_python

PATH = ROOT / "examples" / "ticket_holds.py"
EXAMPLE = runpy.run_path(str(PATH))
BoxOffice = EXAMPLE["BoxOffice"]

node = node_with(EXAMPLE["GRAPH"])


def test_output() -> None:
    run = run_python(PATH)
    assert (run.returncode, run.stderr) == (0, "")
    assert [line for line in run.stdout.splitlines() if line.startswith(("seat", "held"))] == [
        "seat A2 is free again: the graph refused it",
        "held: A1",
        "held: A1 B1",
        "seat B1 is free again: the write was rejected (invalid_batch)",
        "held: A1",
    ]


def test_hold_that_is_not_journalled_is_freed_at_once(node: LoopbackNode, tmp_path: Path) -> None:
    with node.connect() as session, closing(BoxOffice(session, tmp_path)) as office:
        with pytest.raises(nervix_ffi.InvalidArgumentError):
            office.hold("A1", None)
        assert office.sql("SELECT seat FROM holds") == []


def test_repeated_refusal_keeps_the_next_hold(node: LoopbackNode, tmp_path: Path) -> None:
    with node.connect() as session, closing(BoxOffice(session, tmp_path)) as office:
        node.control("cut", direction="in", kind="SettleEmitterBatchRequest", when="before")
        office.hold("A1", "a lot")
        office.serve(TIMEOUT_S)
        wait(node, sessions_opened=2, producers=1)
        office.hold("A1", "4200")

        def is_refusal_acknowledged() -> bool:
            office.serve(0.1)
            return sum(entry["what"] == "settled" for entry in node.trace()["entries"]) == 2

        # The unconfirmed hold "A2" keeps the office reading.
        office.sql("INSERT INTO holds (id, seat) VALUES ('A2', 'A2')")
        eventually(is_refusal_acknowledged)
        assert office.sql("SELECT seat FROM holds WHERE confirmed") == ["A1"]


def read_ids(relay: nervix_ffi.Subscription, markers: set[str]) -> set[str]:
    """Return the IDs that entered a relay before a marker."""
    ids = (row["id"] for row in relay.rows())
    return set(itertools.takewhile(lambda hold_id: hold_id not in markers, ids))


def restart(node: LoopbackNode, folder: Path, relays: list[nervix_ffi.Subscription]) -> set[str]:
    """Run the box office again, check its seats, and return the holds that got lost."""
    with node.connect() as session, closing(BoxOffice(session, folder)) as office:
        earlier = office.unconfirmed()
        # These two follow every earlier hold through the graph.
        office.hold("valid marker", "0")
        office.hold("refused marker", "none")
        markers = office.unconfirmed() - earlier
        undetermined = notes(office.journal.undetermined())
        eventually(
            lambda: (
                office.serve(0.1)
                or not (office.unconfirmed() - undetermined or office.journal.pending())
            )
        )
        held, refused = (read_ids(relay, markers) for relay in relays)
        lost = undetermined - held - refused
        assert set(office.sql("SELECT id FROM holds WHERE confirmed")) - markers == held
        assert office.unconfirmed() == lost
        assert office.journal.unfinished() == []
    return lost


def notes(writes: list[Any]) -> set[str]:
    return {write.record.note for write in writes}


@pytest.mark.parametrize("place", ["before", "after"])
def test_kill_at_every_step(tmp_path: Path, capsys: pytest.CaptureFixture[str], place: str) -> None:
    for number in range(1, 100):
        folder = tmp_path / str(number)
        folder.mkdir()
        with (
            LoopbackNode(load=EXAMPLE["GRAPH"]) as node,
            node.connect() as observer,
            observer.subscribe("held") as held,
            observer.subscribe("refused") as refused,
        ):
            override_reply(node, "SubmitBatchRequest", "SchemaMismatch")
            crash = program("programs/verdicts/ticket_holds_crash")
            run = run_python(crash, node.uri, folder, place, str(number))
            assert run.stderr == ""
            wait(node, sessions={"exactly": 1})
            node.control("clear")
            lost = restart(node, folder, [held, refused])
        printed = capsys.readouterr().out.splitlines()
        assert {line.split()[1] for line in printed if "undetermined" in line} == lost
        if run.returncode == 0:
            assert run.stdout.endswith("held: valid\ndone\n")
            assert number > 15
            return
    raise AssertionError("the program never ran to completion")

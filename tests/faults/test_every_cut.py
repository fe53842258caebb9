"""Disconnect or redirect a scripted client before and after every frame of its session.

The script is in ``cuts/host.py`` and the checks are in ``cuts/invariants.py``. A normal run samples
the fault sites; ``python tools/stress.py cuts`` tries them all.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterable, Sequence

import pytest

from tests.faults.cuts.cluster import Cluster
from tests.faults.cuts.sites import (
    Fault,
    FaultSite,
    cuts,
    leader_changes,
    next_sites,
    sites,
    with_outage,
    with_random_close,
)
from tests.support import STRESS_SEED

pytestmark = [
    pytest.mark.rule(
        "C-5",
        "P-4",
        "P-7",
        "D-1",
        "D-4",
        "D-5",
        "D-6",
        "E-2",
        "E-3",
        "X-1",
        "X-2",
        "X-3",
        "X-4",
        "X-5",
        "X-6",
        "X-7",
    ),
    pytest.mark.rule(
        "S-3",
        "S-7",
        "K-2",
        "K-5",
        "P-5",
        "P-8",
        "EC-4",
        "EC-5",
        "EC-6",
        "L-3",
        "SM-1",
        "SM-2",
        "SM-3",
    ),
    pytest.mark.rule(
        "SM-4",
        "SM-5",
        "B-1",
        "B-7",
        "B-9",
        "B-14",
        "B-15",
        "B-16",
        "N-1",
        "N-4",
        "N-6",
        "N-7",
        "N-8",
    ),
]

SEED = STRESS_SEED or 0

#: Sites per variation in a normal run.
SAMPLE = 8

#: The second cut falls within this many frames of the first.
RECOVERY = 24


def sample(faults: Sequence[Fault]) -> list[Fault]:
    """Sample the faults, or return them all in a stress run."""
    return list(faults) if STRESS_SEED is not None else random.Random(SEED).sample(faults, SAMPLE)


def find_sites(cluster: Cluster) -> list[FaultSite]:
    """Return all fault sites, checking that the script is deterministic."""
    counted = cluster.count_frames()
    assert cluster.count_frames() == counted
    return sites(counted)


def run_faults(cluster: Cluster, faults: Iterable[Fault]) -> None:
    """Run the script once per fault and check that the fault triggered."""
    started, injected, uncertain = time.monotonic(), 0, 0
    for fault in faults:
        try:
            history = cluster.run(fault).history
            assert len(history.injected) == 1, "the frame never came"
        except BaseException as error:
            raise AssertionError(f"{fault}: {error}") from error
        injected += 1
        uncertain += sum(command.uncertain for command in history.commands)
    elapsed = time.monotonic() - started
    print(f"\n{injected} faults, {uncertain} commands uncertain and recovered, {elapsed:.0f} s")


@pytest.mark.parametrize(("nodes", "follower"), [(1, False), (3, True)])
def test_cut_at_any_frame(nodes: int, follower: bool) -> None:
    with Cluster(nodes, follower=follower) as cluster:
        run_faults(cluster, sample(cuts(find_sites(cluster))))


def test_leader_change_at_any_frame() -> None:
    with Cluster(3) as cluster:
        run_faults(
            cluster, sample(leader_changes(find_sites(cluster), list(cluster.node.nodes)[1]))
        )


def test_leader_change_after_redirect() -> None:
    with Cluster(3, follower=True) as cluster:
        run_faults(
            cluster, sample(leader_changes(find_sites(cluster), list(cluster.node.nodes)[2]))
        )


def other_close_modes(sites: list[FaultSite]) -> list[Fault]:
    return with_random_close(cuts(sites), random.Random(SEED))


def outages(sites: list[FaultSite]) -> list[Fault]:
    return with_outage(cuts(sites))


@pytest.mark.parametrize("variation", [other_close_modes, outages])
def test_cut_variations(
    variation: Callable[[list[FaultSite]], list[Fault]],
) -> None:
    with Cluster(1) as cluster:
        run_faults(cluster, sample(variation(find_sites(cluster))))


@pytest.mark.parametrize(("nodes", "follower"), [(1, False), (3, True)])
def test_second_cut_during_recovery(nodes: int, follower: bool) -> None:
    rng = random.Random(SEED)
    with Cluster(nodes, follower=follower) as cluster:
        sites, second = find_sites(cluster), 0
        for first in sample(cuts(sites)):
            then = next_sites(cluster.run(first).trace.entries, first.site, RECOVERY)
            if not then:
                continue
            fault = Fault(rng.choice(then))
            try:
                second += len(cluster.run(first, fault).history.injected) == 2
            except BaseException as error:
                raise AssertionError(f"{first}, {fault}: {error}") from error
        print(f"\n{second} cuts during recovery")
        assert second

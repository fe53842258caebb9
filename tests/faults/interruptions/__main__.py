"""Interrupt the cases whose names start with an argument, or all. Prints each failure."""

from __future__ import annotations

import argparse
import faulthandler
import gc
import importlib
import logging
import random
import signal
import sys
import traceback
import warnings
from collections.abc import Iterable
from typing import Any

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.faults.interruptions.cases import CASES, Case
from tests.faults.interruptions.interrupter import Interrupter
from tests.faults.interruptions.world import GRAPH, IS_BUNDLED, Witness, World

#: A run that takes this long is stuck. The process then prints its stacks and exits.
STUCK_S = 60

#: Python 3.10 also looks for signals whenever a function has returned.
RETURNS_ARE_INTERRUPTIBLE = sys.version_info < (3, 11)

#: The types of the exceptions that finalizers raised.
unraisable: list[type[BaseException]] = []


def record_unraisable(report: Any) -> None:
    unraisable.append(report.exc_type)
    if report.exc_type is not KeyboardInterrupt:
        sys.__unraisablehook__(report)


def run(witness: Witness, case: Case, used: list[str], interrupter: Interrupter) -> list[str]:
    """Run a case with these attributes ready, and check it. Return the attributes that it used."""
    faulthandler.dump_traceback_later(STUCK_S, exit=True)
    world = World(witness)
    for name in used:
        getattr(world, name)
    unraisable.clear()
    try:
        interrupter.run(case, world)
        world.results += interrupter.results
        interrupter.results.clear()
        world.may_lose_result = RETURNS_ARE_INTERRUPTIBLE and interrupter.was_returning
        if interrupter.place is not None:
            # Python itself discards an exception in a finalizer.
            assert interrupter.raised or KeyboardInterrupt in unraisable, "Ctrl-C was swallowed"
            repeat(case, world)
    finally:
        world.check()
    assert set(unraisable) <= {KeyboardInterrupt}, "a finalizer failed"
    return world.used


def repeat(case: Case, world: World) -> None:
    """Run the case again. It may be refused, because the first run may have had its effect."""
    try:
        world.results.append(case(world))
    except (nervix_ffi.DeadlineError, nervix_ffi.ProtocolError):
        raise
    except nervix_ffi.Error:
        pass


def choose_points(total: int, sample: int | None) -> Iterable[int]:
    """Return a sample that is spread over the call, and denser where its result is at risk."""
    if sample is None or total <= sample:
        return range(total)
    chance = random.Random(total)
    end = range(max(0, total - 4 * sample), total)
    return sorted({*chance.sample(range(total), sample // 2), *chance.sample(end, sample // 2)})


def sweep(name: str, witness: Witness, sample: int | None) -> bool:
    """Interrupt one case, and return whether it passed."""
    case = CASES[name]
    interrupter = Interrupter(None)
    used = []
    try:
        used = run(witness, case, [], interrupter)
        interrupter = Interrupter(None)
        run(witness, case, used, interrupter)
        points = list(choose_points(interrupter.points, sample))
        for point in points:
            interrupter = Interrupter(point)
            run(witness, case, used, interrupter)
        witness.check_commands()
    except Exception as error:
        if isinstance(error, nervix_ffi.UnsupportedError) and not (used or IS_BUNDLED):
            print(f"{name}: unsupported")
            return True
        print(f"FAILED {name}, interrupted at {interrupter.place}\n{traceback.format_exc()}")
        return False
    print(f"{name}: {len(points)} points")
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("prefixes", nargs="*", default=[""])
    parser.add_argument("--sample", type=int, help="points for each case; default: all")
    arguments = parser.parse_args()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.unraisablehook = record_unraisable
    logging.getLogger("nervix_ffi").addHandler(logging.NullHandler())
    warnings.simplefilter("ignore", ResourceWarning)  # The cases leave deliveries unsettled.
    for library in ("pandas", "polars", "pyarrow.compute"):
        importlib.import_module(library)
    gc.freeze()  # Every run collects garbage, and need not look at these modules.
    names = [name for name in CASES if name.startswith(tuple(arguments.prefixes))]
    passed = True
    for name in names:
        with LoopbackNode(load=GRAPH, protocol="nxel") as node:
            passed &= sweep(name, Witness(node), arguments.sample)
    return 0 if names and passed else 1


if __name__ == "__main__":
    sys.exit(main())

"""Run the long stress tests. The two test commands run a short sample of each.

    python tools/stress.py                  all of them (several hours)
    python tools/stress.py cuts chaos       only these
    python tools/stress.py bytes --seed 7   with a different seed

Exits 1 on a failure. The output shows how to reproduce it.
"""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent


class StressTest(NamedTuple):
    """A stress test's description and command."""

    about: str
    command: str


TESTS = "python -m pytest -s"
STRESS_TESTS = {
    "cuts": StressTest(
        "disconnect a busy session at every frame, in every way",
        f"{TESTS} tests/faults/test_every_cut.py",
    ),
    "bytes": StressTest(
        "disconnect the same session at every 50th byte",
        f"{TESTS} tests/faults/hostile/test_every_byte.py",
    ),
    "chaos": StressTest(
        "random faults under commands, subscriptions and transactions, from hundreds of seeds",
        f"{TESTS} -n auto tests/faults/test_chaos.py "
        "tests/binding/transaction/test_transaction.py -k random",
    ),
    "ray": StressTest(
        "Ray writes on three local Ray nodes, while workers, nodes and servers fail",
        f"{TESTS} tests/programs/ray/faults.py",
    ),
    "interruptions": StressTest(
        "Ctrl-C at every possible point of every public method",
        f"{TESTS} -n auto tests/faults/test_interruptions.py",
    ),
    "memory": StressTest(
        "memory after a million events and rows, and during floods",
        f"{TESTS} tests/stress/test_memory.py tests/stress/test_memory_endpoints.py "
        "tests/stress/test_memory_rows.py "
        "tests/faults/hostile/test_flood.py",
    ),
    "properties": StressTest(
        "the Hypothesis tests with a new seed",
        f"{TESTS} -n auto tests -m hypothesis --hypothesis-seed {{seed}}",
    ),
    "rust": StressTest(
        "the Rust tests, with a new seed for their property tests",
        f"{TESTS} tests/test_rust.py",
    ),
    "simulation": StressTest(
        "the engine in 20,000 simulated clusters",
        "cargo test --release --manifest-path core/Cargo.toml --config core/test-profile.toml "
        "-p nervix-engine --test simulation",
    ),
    "soak": StressTest(
        "eight threads use the whole API for an hour under faults",
        "python -m tests.stress.soak --duration 3600 --seed {seed}",
    ),
    "fuzz": StressTest(
        "every fuzz target for ten minutes", "python tools/fuzz.py --seconds 600 --seed {fuzz_seed}"
    ),
}


def run(name: str, seed: int) -> bool:
    """Run one stress test and return whether it passed."""
    # libFuzzer treats seed 0 as "random".
    command = STRESS_TESTS[name].command.format(seed=seed, fuzz_seed=seed + 1)
    own = {"NERVIX_STRESS_SEED": str(seed)}
    if name == "simulation":
        own |= {"NERVIX_SIM_FROM": str(20_000 * seed), "NERVIX_SIM_SEEDS": "20000"}
    print(
        f"\n== {name}: {STRESS_TESTS[name].about}\nNERVIX_STRESS_SEED={seed} {command}", flush=True
    )
    started = time.monotonic()
    words = [sys.executable if word == "python" else word for word in shlex.split(command)]
    code = subprocess.run(words, cwd=ROOT, env={**os.environ, **own}, check=False).returncode
    print(
        f"== {name}: {'failed' if code else 'passed'} after {time.monotonic() - started:.0f} s",
        flush=True,
    )
    return code == 0


def main() -> int:
    """Run the selected stress tests and report failures."""
    listed = "\n".join(f"  {name:15}{search.about}" for name, search in STRESS_TESTS.items())
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog=f"searches:\n{listed}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("searches", nargs="*", metavar="NAME", help="default: all")
    parser.add_argument("--seed", type=int, default=0, help="random seed")
    arguments = parser.parse_args()
    if unknown := set(arguments.searches) - set(STRESS_TESTS):
        parser.error(
            f"unknown test {', '.join(sorted(unknown))}: choose from {', '.join(STRESS_TESTS)}"
        )
    failed = [name for name in arguments.searches or STRESS_TESTS if not run(name, arguments.seed)]
    if failed:
        print(f"\nfailed: {', '.join(failed)}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

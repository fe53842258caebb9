"""Run the long searches for what nobody thought of. The tests run a short sample of each.

    python tools/stress.py                  every search, one after the other: several hours
    python tools/stress.py cuts chaos       the searches named
    python tools/stress.py bytes --seed 7   with other random choices

Prints each command before it runs it. Ends with 1 when a search found something; its output says how to repeat that.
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


class Search(NamedTuple):
    """What a search does, and its command."""

    about: str
    command: str


TESTS = "python -m pytest -s"
SEARCHES = {
    "cuts": Search(
        "a session with everything open, ended at every frame in every way",
        f"{TESTS} tests/faults/test_every_cut.py",
    ),
    "bytes": Search(
        "the same session, ended after every 50th byte",
        f"{TESTS} tests/faults/hostile/test_every_byte.py",
    ),
    "chaos": Search(
        "random faults under commands, subscriptions and transactions, from hundreds of seeds",
        f"{TESTS} -n auto tests/faults/test_chaos.py tests/integration/test_transactions.py -k 'whatever or random'",
    ),
    "memory": Search(
        "memory after a million events and rows",
        f"{TESTS} tests/stress/test_memory.py tests/stress/test_memory_endpoints.py",
    ),
    "simulation": Search(
        "the engine in 20,000 simulated clusters",
        "cargo test --release --manifest-path core/Cargo.toml -p nervix-engine --test simulation",
    ),
    "soak": Search(
        "eight threads use everything for an hour while it fails",
        "python -m tests.stress.soak --duration 3600 --seed {seed}",
    ),
    "fuzz": Search(
        "every fuzz target for ten minutes", "python tools/fuzz.py --seconds 600 --seed {fuzz_seed}"
    ),
}


def run(name: str, seed: int) -> bool:
    """Run one search. Whether it found nothing."""
    # libFuzzer takes 0 for a seed of its own choice.
    command = SEARCHES[name].command.format(seed=seed, fuzz_seed=seed + 1)
    own = {
        "NERVIX_SEARCH": str(seed),
        "NERVIX_SIM_FROM": str(20_000 * seed),
        "NERVIX_SIM_SEEDS": "20000",
    }
    print(f"\n== {name}: {SEARCHES[name].about}\nNERVIX_SEARCH={seed} {command}", flush=True)
    started = time.monotonic()
    words = [sys.executable if word == "python" else word for word in shlex.split(command)]
    code = subprocess.run(words, cwd=ROOT, env={**os.environ, **own}, check=False).returncode
    print(
        f"== {name}: {'failed' if code else 'found nothing'} after {time.monotonic() - started:.0f} s",
        flush=True,
    )
    return code == 0


def main() -> int:
    """Run what is asked for, and say what failed."""
    listed = "\n".join(f"  {name:12}{search.about}" for name, search in SEARCHES.items())
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog=f"searches:\n{listed}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("searches", nargs="*", metavar="SEARCH", help="all of them unless named")
    parser.add_argument("--seed", type=int, default=0, help="what fixes the random choices")
    arguments = parser.parse_args()
    if unknown := set(arguments.searches) - set(SEARCHES):
        parser.error(
            f"there is no search {', '.join(sorted(unknown))}: there are {', '.join(SEARCHES)}"
        )
    failed = [name for name in arguments.searches or SEARCHES if not run(name, arguments.seed)]
    if failed:
        print(f"\nfailed: {', '.join(failed)}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

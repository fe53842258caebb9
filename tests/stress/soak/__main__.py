"""Command-line entry point of the soak test."""

from __future__ import annotations

import argparse
import secrets
import sys

from tests.stress.soak.run import Soak


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.stress.soak", description="Exercise the client under random faults."
    )
    parser.add_argument(
        "--duration", type=float, default=3600.0, help="seconds to run (default: 3600)"
    )
    parser.add_argument("--seed", type=int, help="random seed (default: random)")
    arguments = parser.parse_args()
    seed = secrets.randbelow(1_000_000) if arguments.seed is None else arguments.seed
    print(f"seed {seed}", flush=True)
    soak = Soak(seed, arguments.duration)
    problems = soak.run()
    print(soak.summary(), flush=True)
    for problem in problems:
        print(f"FAILED: {problem}", file=sys.stderr)
    if problems:
        print(
            f"replay: python -m tests.stress.soak --duration {arguments.duration:g} --seed {seed}",
            file=sys.stderr,
        )
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())

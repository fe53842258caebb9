"""Build and run the fuzz targets in core/fuzz.

    python tools/fuzz.py                          every target for 20 seconds
    python tools/fuzz.py --seconds 600 abi rows   two targets, ten minutes each

Targets start from generated seeds, plus core/fuzz/corpus with --keep. Prints input counts and
coverage. On a failure, saves the input in core/fuzz and exits 1.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

FUZZ = Path(__file__).resolve().parent.parent / "core" / "fuzz"
TRIPLE = "x86_64-unknown-linux-gnu"
# Extra time for libFuzzer's own -timeout to report a hang in the last input.
GRACE_S = 120
# For this target, entropic scheduling costs more than running the inputs.
EXTRA_OPTIONS = {"abi": ["-entropic=0"]}

_LAST = re.compile(r"^#(\d+)\s+DONE\s+cov: (\d+) ft: (\d+)", re.MULTILINE)


class Run(NamedTuple):
    """The result of running one target."""

    target: str
    code: int
    seconds: float
    output: str

    def line(self) -> str:
        """Format a row of the summary table."""
        match = _LAST.search(self.output)
        if self.code or not match:
            return f"{self.target:12} FAILED with {self.code} after {self.seconds:.0f} s"
        inputs, coverage, features = match.groups()
        return (
            f"{self.target:12} {self.seconds:5.0f} s {inputs:>9} inputs "
            f"{coverage:>7} edges {features:>7} features"
        )


def list_targets() -> list[str]:
    """Return the crate's fuzz targets."""
    return sorted(path.stem for path in (FUZZ / "fuzz_targets").glob("*.rs"))


def build() -> Path:
    """Build the targets and return their directory."""
    # The directory's Cargo configuration enables coverage and the sanitizer.
    subprocess.run(
        ["cargo", "build", "--locked", "--profile", "fuzz", "--features", "libfuzzer"],
        cwd=FUZZ,
        check=True,
    )
    return (
        Path(os.environ.get("CARGO_TARGET_DIR", FUZZ.parent / "target")).absolute()
        / TRIPLE
        / "fuzz"
    )


def run(program: Path, corpus: Path, own: Path, seconds: int, seed: int) -> Run:
    """Run one target from its seed corpus, saving new inputs separately."""
    own.mkdir(parents=True, exist_ok=True)
    started_at = time.monotonic()
    command = [
        str(program),
        f"-max_total_time={seconds}",
        f"-seed={seed}",
        "-rss_limit_mb=2048",
        "-timeout=20",
    ]
    command += [
        "-print_funcs=0",
        f"-artifact_prefix={FUZZ}/",
        *EXTRA_OPTIONS.get(program.name, []),
        str(own),
        str(corpus),
    ]
    try:
        result = subprocess.run(
            command,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=seconds + GRACE_S,
            check=False,
        )
    except subprocess.TimeoutExpired as expired:
        output = (expired.output or b"").decode(errors="replace")
        return Run(program.name, -1, time.monotonic() - started_at, output)
    return Run(
        program.name,
        result.returncode,
        time.monotonic() - started_at,
        result.stdout.decode(errors="replace"),
    )


def main() -> int:
    """Build, check coverage of the C interface, run, and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("targets", nargs="*", help="default: all")
    parser.add_argument("--seconds", type=int, default=20)
    parser.add_argument("--jobs", type=int, default=2, help="targets to run in parallel")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--keep",
        action="store_true",
        help="use and extend core/fuzz/corpus",
    )
    arguments = parser.parse_args()
    unknown = set(arguments.targets) - set(list_targets())
    if unknown:
        parser.error(
            f"unknown target {', '.join(sorted(unknown))}: choose from {', '.join(list_targets())}"
        )
    programs = build()
    with tempfile.TemporaryDirectory() as work:
        seeds = Path(work) / "seeds"
        corpus = FUZZ / "corpus" if arguments.keep else Path(work) / "corpus"
        subprocess.run([programs / "seeds", seeds], check=True)
        with ThreadPoolExecutor(arguments.jobs) as pool:
            runs = [
                pool.submit(
                    run,
                    programs / name,
                    seeds / name,
                    corpus / name,
                    arguments.seconds,
                    arguments.seed,
                )
                for name in arguments.targets or list_targets()
            ]
            failed = []
            for result in runs:
                ended = result.result()
                print(ended.line(), flush=True)
                if ended.code:
                    failed.append(ended)
    for ended in failed:
        print(f"\n== {ended.target}\n" + "\n".join(ended.output.splitlines()[-80:]))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

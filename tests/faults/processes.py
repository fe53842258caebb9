"""Interrupt the programs in ``subprocesses/``."""

import signal
import subprocess
import time
from pathlib import Path

from tests.support import expect_line

PROGRAMS = Path(__file__).resolve().parent / "subprocesses"

#: Upper bound for a call to return after Ctrl-C. The target is 0.2 s.
MAX_LATENCY_S = 2.0


def interrupt(process: subprocess.Popen[str], label: str, delay: float = 0.3) -> None:
    """Send SIGINT to a blocked process and check how quickly it reacts."""
    expect_line(process, "WAITING")
    time.sleep(delay)  # The start of the wait cannot be observed from outside.
    sent = time.time()
    process.send_signal(signal.SIGINT)
    assert process.stdout is not None
    line = process.stdout.readline()
    assert line.startswith("INTERRUPTED "), line
    elapsed = float(line.split()[1]) - sent
    print(f"{label}: {elapsed * 1000:.1f} ms after SIGINT")
    assert elapsed < MAX_LATENCY_S

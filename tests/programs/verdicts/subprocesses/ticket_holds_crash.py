"""Run the example's box office, and die just before or after the nth durable step."""

import runpy
import sys
from pathlib import Path

from tests.programs.verdicts.subprocesses.crash import Crash

server, folder, place, number = sys.argv[1:]
crash = Crash(place, int(number))
example = runpy.run_path("examples/ticket_holds.py")
real = example["BoxOffice"].sql


def sql(office, statement, *params):
    if statement.startswith("SELECT"):
        return real(office, statement, *params)
    crash.before_step()
    rows = real(office, statement, *params)
    crash.after_step()
    return rows


example["BoxOffice"].sql = sql
example["sell"](server, Path(folder), {"rejected": "1", "valid": "2", "refused": "three"})
print("done")

"""Eight threads write numbered rows while signals arrive and children are forked.

Checks that each row ends in exactly one reported state, and prints the rows of each state.
"""

import itertools
import json
import os
import signal
import sys
import threading
import warnings
from collections import Counter, defaultdict

import nervix_ffi

MIN_ROWS = 4000
FORKS = 10

warnings.simplefilter("ignore", DeprecationWarning)  # Forking a process with threads.
numbers = itertools.count()
receipts = {}
failures = []
has_forked = threading.Event()


def write():
    number = next(numbers)
    receipts[number] = writer.write({"id": number}, timeout=60)


def work():
    while len(receipts) < MIN_ROWS or not has_forked.is_set():
        write()
        if len(receipts) > 2 * MIN_ROWS:
            has_forked.wait(0.001)


def on_signal(*_):
    if os.getpid() == parent:
        write()


def fork():
    pid = os.fork()
    if pid == 0:
        try:
            writer.write({"id": 2**62})
        except nervix_ffi.ClosedError:
            producer.close()
            os._exit(0)
        finally:
            os._exit(1)
    os.kill(parent, signal.SIGUSR1)
    assert os.waitpid(pid, 0)[1] == 0


parent = os.getpid()
session = nervix_ffi.connect(sys.argv[1], domain="lab")
producer = session.open_producer("quick")
writer = producer.writer(batch_rows=50, buffer_batches=2, on_failure=failures.append)
signal.signal(signal.SIGUSR1, on_signal)
signal.signal(signal.SIGALRM, on_signal)
threads = [threading.Thread(target=work, daemon=True) for _ in range(8)]
for thread in threads:
    thread.start()
for _ in range(FORKS):
    signal.setitimer(signal.ITIMER_REAL, 0.0005)
    for _ in range(100):
        write()
    fork()
has_forked.set()
for thread in threads:
    thread.join()
signal.setitimer(signal.ITIMER_REAL, 0)
producer.close(timeout=60)

states = {number: receipt.outcome.result.name for number, receipt in receipts.items()}
reported = [(row["id"], batch.outcome.result.name) for batch in failures for row in batch.rows]
assert len(states) == next(numbers)
assert sorted(reported) == sorted(item for item in states.items() if item[1] != "COMPLETED")
counts = Counter(states.values())
assert writer.stats() == nervix_ffi.records.WriterStats(
    completed=counts["COMPLETED"],
    not_admitted=counts["NOT_ADMITTED"],
    unknown=counts["OUTCOME_UNKNOWN"],
)
rows = defaultdict(list)
for number, state in states.items():
    rows[state].append(number)
print(json.dumps(rows))

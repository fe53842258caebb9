"""Use, release and cancel one session's objects from eight threads at once.

Usage: ``hammer.py URI SEED SECONDS``. Prints DONE if no unexpected error occurred.
"""

from __future__ import annotations

import gc
import logging
import random
import sys
import threading
import time
import traceback
import warnings
from collections.abc import Callable
from typing import Any

import nervix_ffi
from nervix_ffi._data.column import Column

logging.getLogger("nervix_ffi").addHandler(logging.NullHandler())

THREADS = 8
DOMAIN = "lab"
FIELDS = "id U64, note STRING OPTIONAL"
NOTE = "n" * 100
ROWS = [{"id": number, "note": NOTE} for number in range(20)]

#: Errors caused by closing, cancellation and deadlines. Any other error fails the run.
EXPECTED = (
    nervix_ffi.ClosedError,
    nervix_ffi.DeadlineError,
    nervix_ffi.CancelledError,
    nervix_ffi.UncertainError,
    nervix_ffi.InterruptedReadError,
    nervix_ffi.ReopenRequiredError,
    nervix_ffi.RejectedError,
)


class Bag:
    """A bounded pool of objects that any thread may use or release."""

    def __init__(self, capacity: int) -> None:
        self._items: list[Any] = []
        self._capacity = capacity

    def put(self, item: Any) -> None:
        self._items.append(item)
        while len(self._items) > self._capacity:
            self.take()

    def pick(self, rng: random.Random) -> Any:
        try:
            return rng.choice(self._items)
        except IndexError:
            return None

    def take(self) -> Any:
        try:
            return self._items.pop(0)
        except IndexError:
            return None

    def clear(self) -> None:
        self._items.clear()


class Objects:
    """A session with one handle of each kind."""

    def __init__(self, uri: str) -> None:
        self.session = nervix_ffi.connect(uri, domain=DOMAIN, timeout=30)
        self.subscription = self.session.subscribe("readings", dropping=True, timeout=30)
        self.producer = self.session.open_producer("gated", FIELDS, timeout=30)
        self.consumer = self.session.open_consumer("out", FIELDS, timeout=30)
        self.clock = self.session.attach_clock("beat", timeout=30)
        self.execution = self.session.prepare("SHOW CLUSTER STATUS;")


class Hammer:
    def __init__(self, uri: str, seed: int, seconds: float) -> None:
        self.uri = uri
        self.seed = seed
        self.until = time.monotonic() + seconds
        self.objects = Objects(uri)
        self.events = Bag(20)
        self.views = Bag(40)
        self.batches = Bag(10)
        self.deliveries = Bag(10)
        self.submissions = Bag(20)
        self.executions = Bag(10)
        self.cancels = Bag(10)
        self.failures: list[str] = []
        self.done = dict.fromkeys((action.__name__ for action in self.actions()), 0)

    def actions(self) -> list[Callable[[random.Random], object]]:
        return [
            self.command,
            self.run_shared,
            self.run_released,
            self.read,
            self.keep_views,
            self.check_views,
            self.make_batch,
            self.use_batch,
            self.release_something,
            self.submit,
            self.outcome,
            self.deliver,
            self.settle,
            self.tick,
            self.cancel,
            self.suggest,
            self.subscribe,
        ]

    def limit(self, rng: random.Random) -> dict[str, Any]:
        """A short deadline, a token that another thread may trigger, or both."""
        cancel = nervix_ffi.CancelToken()
        self.cancels.put(cancel)
        return {
            "timeout": rng.choice([0.0, 0.001, 0.01, 0.1]),
            "cancel": rng.choice([None, cancel]),
        }

    def command(self, rng: random.Random) -> None:
        self.objects.session.execute("SHOW CREATE RELAY readings;", **self.limit(rng))

    def run_shared(self, rng: random.Random) -> None:
        assert self.objects.execution.run(**self.limit(rng)).completed

    def run_released(self, rng: random.Random) -> None:
        execution = self.executions.pick(rng)
        if execution is None or rng.random() < 0.3:
            execution = self.objects.session.prepare("SHOW CLUSTER STATUS;")
            self.executions.put(execution)
        execution.run(**self.limit(rng))

    def read(self, rng: random.Random) -> None:
        self.events.put(self.objects.subscription.next(**self.limit(rng)))

    def keep_views(self, rng: random.Random) -> None:
        event = self.events.pick(rng)
        if isinstance(event, nervix_ffi.Rows):
            self.views.put(
                rng.choice([lambda: event.frame, event.to_arrow, lambda: event.column("note")])()
            )

    def check_views(self, rng: random.Random) -> None:
        view = self.views.pick(rng)
        if isinstance(view, memoryview):
            # Either a frame identifier or an Arrow IPC continuation marker.
            assert bytes(view[4:8]) in (b"NXSM", b"NXEL") or bytes(view[:4]) == b"\xff\xff\xff\xff"
        elif isinstance(view, Column):
            assert set(view.to_list()) == {NOTE}
        elif view is not None:
            assert set(view.column("note").to_pylist()) == {NOTE}

    def make_batch(self, _: random.Random) -> None:
        batch = self.objects.producer.batch(ROWS)
        self.batches.put(batch)
        self.views.put(batch.ipc)
        self.views.put(batch.to_arrow())

    def use_batch(self, rng: random.Random) -> None:
        batch = self.batches.pick(rng)
        if batch is not None:
            assert batch.rows() == ROWS
            self.submissions.put(self.objects.producer.submit(batch, **self.limit(rng)))

    def release_something(self, rng: random.Random) -> None:
        for bag in (
            self.batches,
            self.deliveries,
            self.executions,
            self.submissions,
            self.events,
            self.views,
        ):
            if rng.random() < 0.3:
                item = bag.pick(rng)
                release = getattr(item, "release", None) or getattr(item, "close", None)
                if release is not None and not isinstance(item, memoryview):
                    release()
                elif rng.random() < 0.5:
                    bag.take()

    def submit(self, rng: random.Random) -> None:
        self.submissions.put(self.objects.producer.submit(ROWS, **self.limit(rng)))

    def outcome(self, rng: random.Random) -> None:
        submission = self.submissions.pick(rng)
        if submission is not None:
            try:
                submission.result(check=False, **self.limit(rng))
            except nervix_ffi.InvalidArgumentError as error:
                if "its outcome was taken" not in str(
                    error
                ):  # By another thread, at the same moment.
                    raise

    def deliver(self, rng: random.Random) -> None:
        delivery = self.objects.consumer.next(**self.limit(rng))
        self.deliveries.put(delivery)
        self.views.put(delivery.batch().ipc)
        self.views.put(delivery.to_arrow())

    def settle(self, rng: random.Random) -> None:
        delivery = self.deliveries.pick(rng)
        if delivery is not None:
            assert {row["note"] for row in delivery.rows()} == {NOTE}
            settle = rng.choice([delivery.ack, delivery.ack, delivery.retry])
            settle(check=False, **self.limit(rng))

    def tick(self, rng: random.Random) -> None:
        self.objects.clock.read()
        self.objects.clock.next(**self.limit(rng))

    def cancel(self, rng: random.Random) -> None:
        cancel = self.cancels.pick(rng)
        if cancel is not None:
            cancel.trigger()

    def suggest(self, rng: random.Random) -> None:
        self.objects.session.suggest("CREATE ", **self.limit(rng))

    def subscribe(self, rng: random.Random) -> None:
        with self.objects.session.subscribe("readings", dropping=True, timeout=1) as other:
            self.events.put(other.next(**self.limit(rng)))

    def reopen(self, rng: random.Random) -> None:
        """Replace the shared objects and close the old ones, still in use, in random order."""
        old, self.objects = self.objects, Objects(self.uri)
        closing = [old.session, old.consumer, old.clock, old.producer, old.subscription]
        for handle in rng.sample(closing, rng.randint(1, len(closing))):
            if isinstance(handle, (nervix_ffi.Producer, nervix_ffi.Consumer, nervix_ffi.Clock)):
                handle.close(timeout=1)
            else:
                handle.close()
        old.session.close()

    def work(self, index: int) -> None:
        rng = random.Random(self.seed * THREADS + index)
        actions = self.actions()
        while time.monotonic() < self.until and not self.failures:
            action = rng.choice(actions)
            try:
                if index == 0 and rng.random() < 0.01:
                    self.reopen(rng)
                action(rng)
                self.done[action.__name__] += 1
            except EXPECTED:
                pass
            except BaseException:
                self.failures.append(traceback.format_exc())

    def run(self) -> None:
        threads = [threading.Thread(target=self.work, args=(index,)) for index in range(THREADS)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert not self.failures, "\n".join(self.failures)
        self.objects.session.close()
        for bag in (
            self.events,
            self.batches,
            self.deliveries,
            self.submissions,
            self.executions,
            self.cancels,
        ):
            bag.clear()
        gc.collect()
        # Views must outlive their owners.
        rng = random.Random(self.seed)
        for _ in range(100):
            self.check_views(rng)


if __name__ == "__main__":
    # Deliveries are deliberately dropped unsettled.
    warnings.filterwarnings("ignore", ".*was not settled", ResourceWarning)
    hammer = Hammer(sys.argv[1], int(sys.argv[2]), float(sys.argv[3]))
    hammer.run()
    print(hammer.done, flush=True)
    print("DONE", flush=True)

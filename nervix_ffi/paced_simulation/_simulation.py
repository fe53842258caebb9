"""One run of the paced simulation.

The main thread submits readings. Other threads follow the clock, record outcomes and consume, all
on one session. Every domain time comes from the library's clock.
"""

from __future__ import annotations

import argparse
import math
import re
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any, TypeVar

import nervix_ffi
from nervix_ffi import Timestamp
from nervix_ffi.enums import ClockEventKind, ClockState, OpenRefusal, ReopenReason
from nervix_ffi.paced_simulation._records import Effects, LedgerFile, Reading, SetupError
from nervix_ffi.paced_simulation._report import (
    EMITTER_KEYS,
    INGESTOR_KEYS,
    SUMMARY,
    format_credit,
    format_description,
    format_duration,
    format_enum,
    report,
    report_clock,
)
from nervix_ffi.records import Pacing

T = TypeVar("T")

#: The fields expected of each kind of effect. The server refuses an emitter with other fields.
FIELDS = {
    "reading": (
        "reading_id STRING, sensor STRING, tick U64, occurred_at DATETIME, admitted_at DATETIME, "
        "timestamp_source STRING, value I64"
    ),
    "rejection": "reading_id STRING, occurred_at DATETIME, error_code STRING, error_message STRING",
}

#: How long to wait for the first clock, an unavailable endpoint, or a reply.
TIMEOUT_S = 30.0

#: The pause between attempts to open an unavailable endpoint.
RETRY_S = 0.2

#: How often a sleep checks whether the connection is lost.
SLEEP_SLICE_S = 1.0

#: The default credit of one consumer, and the server's default limit for all of a session.
CONSUMER_CREDIT_BYTES = 8 * 2**20
SESSION_CREDIT_BYTES = 32 * 2**20

#: After these, an endpoint can only be reopened at the next START.
GENERATION_REASONS = (ReopenReason.DOMAIN_STOPPED, ReopenReason.GENERATION_CHANGED)


class CreditTimeout(Exception):
    """No credit became available within the deadline."""


class GenerationEnded(Exception):
    """The generation has ended. The argument is the reason."""


def read_pacing(clock: nervix_ffi.ClockReading) -> tuple[Pacing, tuple[Timestamp, Timestamp]]:
    """Return a paced clock's parameters and its current admission window."""
    window = clock.admission_window()
    assert clock.pacing is not None
    assert window is not None
    return clock.pacing, window


@dataclass(frozen=True)
class Interval:
    """An option that is either a number of occurrences or a duration."""

    count: float = math.inf
    seconds: float = math.inf

    def has_passed(self, count: int, start: float, times: int = 1) -> bool:
        """Return whether it fits ``times`` into ``count``, or into the time since ``start``."""
        return count >= self.count * times or time.monotonic() - start >= self.seconds * times


NEVER = Interval()


@dataclass(frozen=True, eq=False)
class Submitted:
    """The tag of a batch."""

    tick: int
    readings: Sequence[Reading]
    size: int
    producer: nervix_ffi.Producer


class Simulation:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        #: The limit for a request, which must outlast an outage that --deadline tolerates.
        self.request_timeout = max(options.deadline, TIMEOUT_S)
        self.start = time.monotonic()
        self.counts: Counter[str] = Counter()
        self.planned = 0
        self.generation = 0
        #: Whether the clock has reported a gap, and no state since.
        self.clock_interrupted = False
        #: The generation in which each consumer was opened, or 0 until then.
        self.consumers: dict[str, int] = {}
        #: The batches whose outcome is not recorded yet.
        self.outstanding: set[Submitted] = set()
        #: The batches of each producer, and the thread that records them.
        self.in_flight: dict[nervix_ffi.InFlight[Submitted], threading.Thread] = {}
        #: The effect keys of the expected rejection notices.
        self.notices: set[tuple[str, str]] = set()
        #: Guards the attributes above, and is notified when they change.
        self.changed = threading.Condition()
        #: The first exception of a background thread.
        self.thread_error: BaseException | None = None
        #: These cancel the waits of the main thread, the consumers and the recorders.
        self.cancel = nervix_ffi.CancelToken()
        self.stop_consumers = nervix_ffi.CancelToken()
        self.stop_recorders = nervix_ffi.CancelToken()

    def run(self) -> int:
        """Run the simulation and return its exit status."""
        options = self.options
        with (
            closing(LedgerFile(options.ledger)) as self.ledger,
            closing(Effects(options.effects)) as self.effects,
            nervix_ffi.connect(
                options.server,
                domain=options.domain,
                username=options.username,
                password=options.password,
                ca_file=options.ca_file,
                timeout=TIMEOUT_S,
            ) as self.session,
        ):
            server = re.sub(r"//.*@", "//", options.server)  # Omit the credentials of a URL.
            report(f"CONNECTED server={server} domain={options.domain}")
            self.clock = self.session.attach_clock(timeout=TIMEOUT_S)
            clock = self._await_first_clock()
            consumers = self._start_consumers()
            # A KeyboardInterrupt could arrive between submitting a batch and reporting it.
            signal.signal(signal.SIGINT, lambda *_: self._cancel(self.cancel))
            try:
                self._submit_readings(clock)
            except nervix_ffi.CancelledError:
                if self.thread_error is None:
                    report("STOPPING reason=interrupted")
            except CreditTimeout:
                report("STOPPING reason=deadline")
                return self._finish(consumers, 0)  # The outcomes are already overdue.
            except SetupError:
                report("STOPPING reason=clock_unavailable")
                self._finish(consumers, options.deadline)
                raise
            except nervix_ffi.Error:
                # A reading without a recorded outcome would be replayed.
                if self.counts["generations"]:
                    self._finish(consumers, options.deadline)
                raise
            return self._finish(consumers, options.deadline)

    # Thread coordination

    def _start(self, work: Callable[..., object], *arguments: object) -> threading.Thread:
        """Call ``work`` in a thread. An exception there ends the run."""

        def guarded() -> None:
            try:
                work(*arguments)
            except BaseException as error:
                self.thread_error = self.thread_error or error
                self._cancel(self.cancel)

        thread = threading.Thread(target=guarded, daemon=True)
        thread.start()
        return thread

    def _cancel(self, token: nervix_ffi.CancelToken) -> None:
        with self.changed:
            token.trigger()
            self.changed.notify_all()

    def _wait(self, ready: Callable[[], bool], timeout: float) -> bool:
        """Return whether a condition held in time. Raises on Ctrl-C or a thread's error."""
        deadline = time.monotonic() + timeout
        with self.changed:
            while True:
                if self.thread_error is not None:
                    raise self.thread_error
                if self.cancel.triggered:
                    raise nervix_ffi.CancelledError("interrupted")
                if ready():  # Asked only once: the library's clock changes without this lock.
                    return True
                if (remaining := deadline - time.monotonic()) <= 0:
                    return False
                # On Windows, Ctrl-C does not interrupt a wait for a lock.
                self.changed.wait(min(remaining, SLEEP_SLICE_S))

    def _count(self, **numbers: int) -> None:
        """Add to the summary's counters, and wake the waiting threads."""
        with self.changed:
            self.counts.update(numbers)
            self.changed.notify_all()

    def _open(self, call: Callable[[], T], unavailable: str) -> T:
        """Open an endpoint, retrying while it is unavailable or a START is awaited."""
        start = time.monotonic()
        reported = False
        while True:
            try:
                return call()
            except nervix_ffi.RejectedError as error:
                waited = time.monotonic() - start
                if error.refusal == OpenRefusal.DOMAIN_STOPPED and self.counts["generations"]:
                    if not self.options.follow_generations or waited > self.request_timeout:
                        raise GenerationEnded("domain_stopped") from error
                elif error.refusal != OpenRefusal.ENDPOINT_UNAVAILABLE or waited > TIMEOUT_S:
                    raise
            if not reported:
                report(unavailable)
                reported = True
            time.sleep(RETRY_S)

    # The clock

    def _await_first_clock(self) -> nervix_ffi.ClockReading:
        """Start following the domain's clock, and return it once it is installed."""
        clock = self.clock.read()
        if clock.state == ClockState.UNINSTALLED:
            report("CLOCK unavailable")
        else:
            report_clock(clock)
        self._start(self._follow_clock)
        installed = self._await_installed(TIMEOUT_S)
        if installed is None or installed.pacing is None:
            state = "gone" if installed is None else format_enum(installed.state)
            raise SetupError(f"the clock of {clock.domain} is {state}; start a paced domain first")
        return installed

    def _await_installed(self, timeout: float) -> nervix_ffi.ClockReading | None:
        """Read the clock, waiting while it is unavailable. Return None if the domain is gone."""
        clock = None

        def installed() -> bool:
            nonlocal clock
            clock = self.session.domain_clock()
            if clock is None:
                return True
            return clock.state != ClockState.UNINSTALLED and not self.clock_interrupted

        if not self._wait(installed, timeout):
            raise SetupError(f"the domain's clock was unavailable for {timeout:g} seconds")
        return clock

    def _follow_clock(self) -> None:
        for event in self.clock:
            with self.changed:
                if self.stop_recorders.triggered:
                    return  # The summary is the last line.
                match event:
                    case nervix_ffi.ClockChanged():
                        self.clock_interrupted = False
                        report_clock(event)
                    case nervix_ffi.ClockGap(kind=ClockEventKind.INTERRUPTED):
                        self.clock_interrupted = True
                        report(f"INTERRUPTED clock domain={event.domain}")
                    case nervix_ffi.ClockGap():
                        report(f"CLOCK {format_enum(event.kind)}")
                    case nervix_ffi.ClockEnded():
                        report("CLOCK ended")
                self._count(ticks_observed=int(isinstance(event, nervix_ffi.ClockTick)))

    # Consumers

    def _start_consumers(self) -> list[threading.Thread]:
        options = self.options
        delay = options.consumer_delay
        names = [f"output-{number + 1}" for number in range(options.consumers)]
        self.consumers = dict.fromkeys(["rejections"] if delay else ["rejections", *names], 0)
        start = partial(self._start, self._consume)
        threads = [start("rejections", "rejection", options.rejections, 0.0, NEVER)]
        for name in names:
            leave_after = options.consumer_leave_after if name == names[-1] else NEVER
            threads.append(start(name, "reading", options.emitter, delay, leave_after))
        return threads

    def _consume(
        self, name: str, kind: str, emitter: str, delay: float, leave_after: Interval
    ) -> None:
        """Run a consumer, reopening it as needed. ``kind`` is a key of ``FIELDS``."""
        if delay:
            duration = format_duration(round(delay * 10**9))
            report(f"CONSUMER delayed consumer={name} delay={duration}")
            self._sleep(delay)
        consumer = None
        opened = "opened"
        taken = 0
        start = time.monotonic()
        while not leave_after.has_passed(taken, start):
            try:
                if consumer is None:
                    consumer = self._open_consumer(name, kind, emitter, opened)
                remaining = max(0.0, start + leave_after.seconds - time.monotonic())
                delivery = consumer.next(timeout=remaining, cancel=self.stop_consumers)
            except nervix_ffi.DeadlineError:
                continue
            except nervix_ffi.InterruptedReadError:
                report(f"INTERRUPTED consumer={name}")
            except nervix_ffi.ReopenRequiredError as error:
                reason = format_enum(error.reason)
                report(f"CONSUMER reopen_required consumer={name} reason={reason}")
                if error.reason in GENERATION_REASONS and not self.options.follow_generations:
                    return
                consumer = None
                opened = "reopened"
            except (nervix_ffi.CancelledError, GenerationEnded):
                break
            else:
                with delivery:  # Acknowledges the delivery at its end.
                    self._apply(name, kind, delivery)
                settlement = format_enum(delivery.settlement or "uncertain")
                report(f"ACK consumer={name} identity={delivery.identity.hex()} {settlement}")
                taken += 1
        else:
            report(f"CONSUMER left consumer={name}")
            with self.changed:
                self.consumers.pop(name, None)  # A delayed consumer may never have opened.
                self._count(consumers_left=1)
        if consumer is not None:
            with suppress(nervix_ffi.Error):  # A lost connection closes it too.
                consumer.close(timeout=TIMEOUT_S)

    def _open_consumer(
        self, name: str, kind: str, emitter: str, opened: str
    ) -> nervix_ffi.Consumer:
        share = SESSION_CREDIT_BYTES // (self.options.consumers + 1)  # One more reads rejections.
        consumer = self._open(
            lambda: self.session.open_consumer(
                emitter,
                FIELDS[kind],
                credit_batches=self.options.credit_batches,
                retry=False,
                credit_bytes=min(share, CONSUMER_CREDIT_BYTES),
                cancel=self.stop_consumers,
            ),
            f"CONSUMER unavailable consumer={name} emitter={emitter}",
        )
        report(f"CONSUMER {opened} consumer={name} emitter={emitter} {format_credit(consumer)}")
        with self.changed:
            self.consumers[name] = consumer.generation
            self._count(consumers_joined=int(kind == "reading" and opened == "opened"))
        return consumer

    def _sleep(self, duration: float) -> None:
        """Sleep, unless the consumers are stopped first."""
        with self.changed:
            self.changed.wait_for(lambda: self.stop_consumers.triggered, duration)

    def _apply(self, name: str, kind: str, delivery: nervix_ffi.Delivery) -> None:
        """Apply each row's effect at most once."""
        identity = delivery.identity.hex()
        rows = delivery.rows()
        if self.options.processing_time:
            report(f"PROCESSING consumer={name} identity={identity}")
            self._sleep(self.options.processing_time)
        applied = self.effects.apply(
            build_effect(kind, row, delivery.consumer.generation) for row in rows
        )
        duplicates = len(rows) - len(applied)
        report(
            f"DELIVERY consumer={name} identity={identity} rows={len(rows)} "
            f"applied={len(applied)} duplicates={duplicates}"
        )
        if kind == "reading":
            self._count(duplicates=duplicates, effects=len(applied))
            return
        for effect in applied:
            keys = ("reading_id", "occurred_at", "error_code", "error_message")
            report(" ".join(["REJECTED", *(f"{key}={effect[key]}" for key in keys)]))
        self._count(duplicates=duplicates, rejection_notices=len(applied))

    # The producer

    def _submit_readings(self, clock: nervix_ffi.ClockReading | None) -> None:
        """Submit readings, following the domain into new generations if requested."""
        after = None
        while clock is not None:
            try:
                self._begin(clock.generation, after)
                if self.options.replay:
                    self.options.replay = False
                    self._replay(clock)
                self._plan(clock)
                return
            except GenerationEnded as ended:
                after = ended
            clock = self._next_clock() if self.options.follow_generations else None
        report(f"STOPPING reason={after}")

    def _next_clock(self) -> nervix_ffi.ClockReading | None:
        """Wait for the next START. Return None at the deadline, or if the domain is gone."""
        clock = None

        def started() -> bool:
            nonlocal clock
            clock = self.session.domain_clock()
            return clock is None or (
                clock.pacing is not None and clock.generation != self.generation
            )

        return clock if self._wait(started, self.options.deadline) else None

    def _begin(self, generation: int, after: GenerationEnded | None) -> None:
        """Open the producer after the consumers, since readings complete only once acknowledged."""
        self.generation = generation

        def consumers_opened() -> bool:
            return all(opened >= generation for opened in self.consumers.values())

        deadline = time.monotonic() + self.request_timeout
        while not self._wait(consumers_opened, SLEEP_SLICE_S):
            self._reread_clock()  # The generation may end before they open.
            if time.monotonic() > deadline:
                raise nervix_ffi.DeadlineError("the consumers did not open within the deadline")
        self._open_producer(f"after={after}" if after else "")
        grant = self.producer.grant
        report(
            f"PRODUCER opened ingestor={self.producer.name} {format_credit(self.producer)} "
            f"max_batch_rows={grant.max_batch_rows} max_batch_bytes={grant.max_batch_bytes}"
        )
        self._count(generations=1)
        self.ledger.record_generation(generation)
        report(f"READY generation={generation}")

    def _open_producer(self, reopen_detail: str) -> None:
        options = self.options
        self.producer = self._open(
            lambda: self.session.open_producer(
                options.ingestor,
                credit_batches=options.credit_batches,
                credit_bytes=options.credit_bytes,
                retry=False,
                timeout=self.request_timeout,
                cancel=self.cancel,
            ),
            f"PRODUCER unavailable ingestor={options.ingestor}",
        )
        self.batches: nervix_ffi.InFlight[Submitted] = nervix_ffi.InFlight(self.producer)
        for earlier in [batches for batches in self.in_flight if not batches]:
            earlier.close()
            self.in_flight.pop(earlier).join()
        self.in_flight[self.batches] = self._start(self._record_outcomes, self.batches)
        if self.producer.generation != self.generation:
            raise GenerationEnded("generation_changed")
        if reopen_detail:
            report(
                f"REOPENED generation={self.generation} ingestor={options.ingestor} {reopen_detail}"
            )

    def _replay(self, clock: nervix_ffi.ClockReading) -> None:
        """Resubmit the incomplete readings of earlier runs that can still be admitted."""
        for generation, group in groupby(self.ledger.incomplete, attrgetter("generation")):
            if generation != self.generation:
                report(f"REPLAY skipped generation={generation} readings={len(list(group))}")
                continue
            for tick, of_tick in groupby(group, attrgetter("tick")):
                readings = list(of_tick)
                # A reading that is timestamped on arrival cannot expire.
                admissible = [
                    reading
                    for reading in readings
                    if self.options.timestamps == "now" or clock.admits(reading.occurred_at)
                ]
                if len(admissible) < len(readings):
                    report(f"REPLAY expired tick={tick} readings={len(readings) - len(admissible)}")
                if admissible:
                    report(f"REPLAY tick={tick} readings={len(admissible)}")
                    self._submit(clock, tick, admissible)

    def _plan(self, clock: nervix_ffi.ClockReading) -> None:
        """Submit new readings at each upcoming tick center."""
        pacing, (_, latest) = read_pacing(clock)
        center = latest + pacing.period
        while self.planned < self.options.ticks:
            try:
                reached = clock.sleep_until(center, timeout=SLEEP_SLICE_S, cancel=self.cancel)
            except nervix_ffi.DeadlineError:
                reached = False
            if reached:
                self.planned += 1
                self._tick(clock, center)
                center += pacing.period
            else:
                clock = self._reread_clock()

    def _reread_clock(self) -> nervix_ffi.ClockReading:
        """Return this generation's clock after a change or a lost connection."""
        clock = self._await_installed(self.options.deadline)
        if clock is None or clock.pacing is None:
            raise GenerationEnded("domain_stopped")
        if clock.generation != self.generation:
            raise GenerationEnded("generation_changed")
        return clock

    def _tick(self, clock: nervix_ffi.ClockReading, center: Timestamp) -> None:
        """Submit the readings of one tick."""
        options = self.options
        pacing, (earliest, latest) = read_pacing(clock)
        tick = (center - pacing.logical_origin) // pacing.period
        readings = [
            Reading(
                reading_id=f"g{self.generation}-t{tick}-s{sensor}-{burst}",
                generation=self.generation,
                tick=tick,
                sensor=f"sensor-{sensor}",
                occurred_at=center,
                value=self.generation * 1_000_000 + tick * 100 + sensor * 10 + burst,
                ingestor=options.ingestor,
                timestamps=options.timestamps,
                stamp="center",
            )
            for sensor in range(options.sensors)
            for burst in range(options.burst)
        ]
        if options.invalid_every and self.planned % options.invalid_every == 0:
            readings[0] = replace(
                readings[0], occurred_at=earliest - pacing.skew - 1, stamp="before_window"
            )
        report(
            f"SUBMIT tick={tick} occurred_at={center.isoformat()} "
            f"window={earliest.isoformat()}..{latest.isoformat()}"
        )
        self._submit(clock, tick, readings, center)
        due = self.counts["inspections"] + 1
        if options.inspect_every.has_passed(self.planned, self.start, times=due):
            self._inspect()

    def _inspect(self) -> None:
        """Report the server's view of the ingestor and the emitter."""
        ingestor = self.options.ingestor
        emitter = self.options.emitter
        for label, query, keys in (
            (ingestor, f"DESCRIBE INGESTOR {ingestor};", INGESTOR_KEYS),
            (f"emitter={emitter}", f"DESCRIBE EMITTER {emitter};", EMITTER_KEYS),
        ):
            reply = self.session.execute(query, timeout=self.request_timeout, cancel=self.cancel)
            report(f"INSPECT {label} {format_description(reply.message, keys)}")
        self._count(inspections=1)

    def _submit(
        self,
        clock: nervix_ffi.ClockReading,
        tick: int,
        readings: Sequence[Reading],
        center: int | None = None,
    ) -> None:
        """Submit readings as one batch once there is credit for it.

        New readings are skipped if their ``center`` has left the admission window by then.
        Replayed readings have no center.
        """
        try:
            while True:
                batch = self.producer.batch([reading.row() for reading in readings])
                size = len(batch.ipc)
                self._await_credit(size)
                _, (earliest, _) = read_pacing(clock)
                if center is not None and center < earliest:
                    report(f"SKIPPED tick={tick} reason=behind_admission_window")
                    return
                self.ledger.record_readings(readings)
                tag = Submitted(tick, readings, size, self.producer)
                try:
                    self.batches.submit(
                        batch, tag, timeout=self.request_timeout, cancel=self.cancel
                    )
                    break
                except nervix_ffi.ReopenRequiredError as error:
                    if error.reason in GENERATION_REASONS:
                        raise GenerationEnded(format_enum(error.reason)) from error
                    self._open_producer(f"reason={format_enum(error.reason)}")
        except (CreditTimeout, GenerationEnded, nervix_ffi.Error):
            self._count(readings=len(readings))
            self._record_outcome(tick, readings, "not_admitted", "not_sent")
            raise
        report(f"SUBMITTED tick={tick} readings={len(readings)} bytes={size}")
        with self.changed:
            self.outstanding.add(tag)
            held = sum(batch.size for batch in self.outstanding)
            self.counts["peak_outstanding_bytes"] = max(self.counts["peak_outstanding_bytes"], held)
            self._count(readings=len(readings))

    def _await_credit(self, size: int) -> None:
        """Wait for credit before the submit, because the admission window is read in between."""
        grant = self.producer.grant

        def available() -> bool:
            taken = [batch.size for batch in self.outstanding if batch.producer is self.producer]
            return not taken or (len(taken) < grant.batches and sum(taken) + size <= grant.bytes)

        if not self._wait(available, 0):
            self._count(credit_waits=1)
            with self.changed:
                outstanding = [batch.size for batch in self.outstanding]
            report(
                f"WAITING credit outstanding_batches={len(outstanding)} "
                f"outstanding_bytes={sum(outstanding)}"
            )
            if not self._wait(available, self.options.deadline):
                raise CreditTimeout

    def _record_outcomes(self, batches: nervix_ffi.InFlight[Submitted]) -> None:
        """Record the outcomes of one producer's batches, in the order in which they finish."""
        with suppress(nervix_ffi.CancelledError, nervix_ffi.ClosedError):
            while True:
                self._record_batch(*batches.next(cancel=self.stop_recorders))

    def _record_batch(self, batch: Submitted, outcome: nervix_ffi.SubmissionOutcome) -> None:
        with self.changed:  # Its SUBMITTED line comes first.
            self.changed.wait_for(lambda: batch in self.outstanding)
        causes = (outcome.refusal, outcome.defect, outcome.failure, outcome.uncertainty)
        details = (format_enum(cause) for cause in causes if cause is not None)
        self._record_outcome(batch.tick, batch.readings, format_enum(outcome.result), *details)
        with self.changed:
            if outcome.completed and self.options.timestamps == "at":
                self.notices |= {
                    ("rejection", reading.reading_id)
                    for reading in batch.readings
                    if reading.stamp == "before_window"
                }
            self.outstanding.remove(batch)
            self.changed.notify_all()

    def _record_outcome(
        self, tick: int, readings: Sequence[Reading], result: str, *causes: str
    ) -> None:
        self.ledger.record_outcome(readings, result, " ".join(causes))
        report(" ".join([f"OUTCOME tick={tick} readings={len(readings)} {result}", *causes]))
        self._count(**{result: len(readings)})

    # Shutdown

    def _missing_notices(self) -> set[tuple[str, str]]:
        with self.changed:
            return self.notices - self.effects.applied

    def _finish(self, consumers: list[threading.Thread], timeout: float) -> int:
        """Await outcomes and notices, print the summary, and return the exit status."""
        signal.signal(signal.SIGINT, signal.default_int_handler)  # Ctrl-C ends the program now.
        self.cancel = nervix_ffi.CancelToken()
        deadline = time.monotonic() + timeout
        self._wait(lambda: not self.outstanding, timeout)
        outstanding = len(self.outstanding)
        if missing := self._missing_notices():
            report(f"WAITING notices outstanding={len(missing)}")
            self._wait(lambda: not self._missing_notices(), deadline - time.monotonic())
        if missing := self._missing_notices():
            report(f"NOTICES missing={len(missing)}")
        if self.counts["generations"]:
            with suppress(nervix_ffi.Error):
                self.producer.close(timeout=0 if outstanding else TIMEOUT_S)
        self._cancel(self.stop_consumers)
        deadline = time.monotonic() + TIMEOUT_S
        for thread in consumers:
            thread.join(deadline - time.monotonic())
        self._cancel(self.stop_recorders)
        for batches, thread in self.in_flight.items():
            thread.join(TIMEOUT_S)
            batches.close(0)  # The rest is reported as outstanding, and a replay resubmits it.
        if not self.clock_interrupted:
            with suppress(nervix_ffi.Error):
                self.clock.close(timeout=TIMEOUT_S)
        report(" ".join(["SUMMARY", *(f"{name}={self.counts[name]}" for name in SUMMARY.split())]))
        if outstanding or missing:
            overdue = f"{outstanding} outcomes" if outstanding else f"{len(missing)} notices"
            sys.stderr.write(f"error: {overdue} were outstanding at the deadline\n")
            return 1
        return 0 if self.counts["completed"] == self.counts["readings"] else 3


def build_effect(kind: str, row: dict[str, Any], generation: int) -> dict[str, Any]:
    """Return the effect store's record for a consumed row."""
    times = {name: value.isoformat() for name, value in row.items() if isinstance(value, Timestamp)}
    return {"kind": kind, **row, **times, "generation": generation}

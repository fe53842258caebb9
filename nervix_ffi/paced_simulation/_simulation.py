"""One run of the paced simulation.

The main thread submits readings. Other threads follow the clock, await outcomes and consume, all
on one session. Every domain time comes from the library's clock.
"""

from __future__ import annotations

import argparse
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from itertools import groupby
from typing import Any

import nervix_ffi
from nervix_ffi import Pacing
from nervix_ffi.enums import (
    ClockEventKind,
    ClockState,
    OpenRefusal,
    ProcessingFailure,
    ReopenReason,
)
from nervix_ffi.paced_simulation._records import (
    Effects,
    Ledger,
    Reading,
    format_duration,
    format_time,
)

#: The fields expected of each kind of effect. The server refuses an emitter with other fields.
FIELDS = {
    "reading": (
        "reading_id STRING, sensor STRING, tick U64, occurred_at DATETIME, admitted_at DATETIME, "
        "timestamp_source STRING, value I64"
    ),
    "rejection": "reading_id STRING, occurred_at DATETIME, error_code STRING, error_message STRING",
}

#: How long to wait for the first clock, an unavailable endpoint, or a reply.
TIMEOUT_SECONDS = 30.0

#: The pause between attempts to open an unavailable endpoint.
RETRY_SECONDS = 0.2

#: After these, an endpoint can only be reopened at the next START.
GENERATION_REASONS = (ReopenReason.DOMAIN_STOPPED, ReopenReason.GENERATION_CHANGED)

#: The counters of the summary line, in order.
SUMMARY = (
    "readings completed not_admitted processing_failed outcome_unknown effects rejection_notices "
    "duplicates generations ticks_observed inspections credit_waits peak_outstanding_bytes "
    "consumers_joined consumers_left"
)

#: The keys of the INSPECT lines, in order.
INGESTOR_KEYS = (
    "source schema owner status admission producers outstanding_batches outstanding_bytes "
    "admitted_batches"
)
EMITTER_KEYS = "consumers retained_batches"


class SetupError(Exception):
    """The domain or the files cannot be used for this run."""


class CreditTimeout(Exception):
    """No credit became available within the deadline."""


class GenerationEnded(Exception):
    """The generation has ended. The argument is the reason."""


def format_enum(value: Any) -> str:
    """Spell an enum member as the report and the ledger require."""
    if value is ProcessingFailure.ACK_TIMED_OUT:
        return "ack_timeout"
    return str(getattr(value, "name", value)).lower()


def report(line: str) -> None:
    """Write a line in one call, so that threads do not interleave."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def report_clock(clock: nervix_ffi.ClockReading | nervix_ffi.ClockChanged) -> None:
    line = f"CLOCK generation={clock.generation} state={format_enum(clock.state)}"
    if clock.pacing is not None:
        pacing = clock.pacing
        line += (
            f" period={format_duration(pacing.period)} skew={format_duration(pacing.skew)}"
            f" origin={format_time(pacing.logical_origin)}"
            f" anchor={format_time(pacing.utc_anchor)}"
            f" rate={str(pacing.time_rate).removesuffix('.0')}"
        )
    report(line)


def format_credit(endpoint: nervix_ffi.Producer | nervix_ffi.Consumer) -> str:
    grant = endpoint.grant
    return f"generation={endpoint.generation} batches={grant.batches} bytes={grant.bytes}"


def format_description(description: str, keys: str) -> str:
    """Format selected ``key: value`` lines of a DESCRIBE reply, ignoring all other lines."""
    pairs = (line.partition(": ") for line in description.splitlines())
    values = {key.replace(" ", "_"): value.partition(" ")[0] for key, _, value in pairs}
    values.setdefault("source", values.get("from", "unknown"))
    return " ".join(f"{key}={values.get(key, 'unknown')}" for key in keys.split())


def read_pacing(clock: nervix_ffi.ClockReading) -> tuple[Pacing, tuple[int, int]]:
    """Return a paced clock's parameters and its current admission window."""
    window = clock.admission_window()
    assert clock.pacing is not None
    assert window is not None
    return clock.pacing, window


def progress(limit: float, number: int, start: float) -> float:
    """Measure progress in the unit of ``limit``: a count for an int, seconds for a float."""
    return number if isinstance(limit, int) else time.monotonic() - start


class Simulation:
    """One run of the driver."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.start = time.monotonic()
        self.counts: Counter[str] = Counter()
        self.planned = 0
        self.generation = 0
        #: The generation in which each consumer was opened, or 0 until then.
        self.consumers: dict[str, int] = {}
        #: The bytes of each submission whose outcome is awaited.
        self.outstanding: dict[nervix_ffi.Submission, int] = {}
        #: The effect keys of the expected rejection notices.
        self.notices: set[tuple[str, str]] = set()
        #: Guards the attributes above, and is notified when they change.
        self.changed = threading.Condition()
        #: The first exception of a background thread.
        self.thread_error: BaseException | None = None
        #: These cancel the main thread's and the consumers' waits, respectively.
        self.cancel, self.stop_consumers = nervix_ffi.CancelToken(), nervix_ffi.CancelToken()

    def run(self) -> int:
        """Run the simulation and return its exit status."""
        options = self.options
        with (
            closing(Ledger(options.ledger)) as self.ledger,
            closing(Effects(options.effects)) as self.effects,
            nervix_ffi.connect(
                options.server,
                domain=options.domain,
                username=options.username,
                password=options.password,
            ) as self.session,
        ):
            server = self.session.server if "@" in options.server else options.server  # No secrets.
            report(f"CONNECTED server={server} domain={options.domain}")
            self.clock = self.session.attach_clock()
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
            return self._finish(consumers, options.deadline)

    # ---- thread coordination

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

    def _wait(self, ready: Callable[[], bool], timeout: float | None = None) -> bool:
        """Wait for a condition and return its value. Raises on Ctrl-C or a thread's error."""
        with self.changed:
            self.changed.wait_for(
                lambda: self.thread_error or self.cancel.triggered or ready(), timeout
            )
            if self.thread_error is not None:
                raise self.thread_error
            if self.cancel.triggered:
                raise nervix_ffi.CancelledError("interrupted")
            return ready()

    def _count(self, **numbers: int) -> None:
        """Add to the summary's counters, and wake the waiting threads."""
        with self.changed:
            self.counts.update(numbers)
            self.changed.notify_all()

    def _open(self, call: Callable[[], Any], unavailable: str) -> Any:
        """Open an endpoint, retrying while it is unavailable or a START is awaited."""
        deadline, reported = time.monotonic() + TIMEOUT_SECONDS, False
        while True:
            try:
                return call()
            except nervix_ffi.RejectedError as refused:
                if refused.refusal == OpenRefusal.DOMAIN_STOPPED and self.counts["generations"]:
                    if not self.options.follow_generations:
                        raise GenerationEnded("domain_stopped") from refused
                elif (
                    refused.refusal != OpenRefusal.ENDPOINT_UNAVAILABLE
                    or time.monotonic() > deadline
                ):
                    raise
            if not reported:
                report(unavailable)
                reported = True
            time.sleep(RETRY_SECONDS)

    # ---- the clock

    def _await_first_clock(self) -> nervix_ffi.ClockReading:
        """Start following the domain's clock, and return it once it is installed."""
        clock = self.clock.read()
        if clock.state == ClockState.UNINSTALLED:
            report("CLOCK unavailable")
        else:
            report_clock(clock)
        self._start(self._follow_clock)
        installed = self._await_installed(TIMEOUT_SECONDS)
        if installed is None or installed.pacing is None:
            state = "gone" if installed is None else format_enum(installed.state)
            raise SetupError(f"the clock of {clock.domain} is {state}; start a paced domain first")
        return installed

    def _await_installed(self, timeout: float) -> nervix_ffi.ClockReading | None:
        """Read the clock, waiting while it is uninstalled. Return None if the domain is gone."""
        clock = None

        def installed() -> bool:
            nonlocal clock
            clock = self.session.domain_clock()
            return clock is None or clock.state != ClockState.UNINSTALLED

        if not self._wait(installed, timeout):
            raise SetupError(f"the domain's clock was not installed within {timeout:g} seconds")
        return clock

    def _follow_clock(self) -> None:
        for event in self.clock:
            if isinstance(event, nervix_ffi.ClockChanged):
                report_clock(event)
            elif (
                isinstance(event, nervix_ffi.ClockGap) and event.kind == ClockEventKind.INTERRUPTED
            ):
                report(f"INTERRUPTED clock domain={event.domain}")
            elif isinstance(event, nervix_ffi.ClockGap):
                report(f"CLOCK {format_enum(event.kind)}")
            elif isinstance(event, nervix_ffi.ClockEnded):
                report("CLOCK ended")
            self._count(ticks_observed=int(isinstance(event, nervix_ffi.ClockTick)))

    # ---- consumers

    def _start_consumers(self) -> list[threading.Thread]:
        options = self.options
        names = [f"output-{number + 1}" for number in range(options.consumers)]
        self.consumers = dict.fromkeys(
            ["rejections"] if options.consumer_delay else ["rejections", *names], 0
        )
        threads = [
            self._start(self._consume, "rejections", "rejection", options.rejections, 0.0, None)
        ]
        for name in names:
            leave_after = options.consumer_leave_after if name == names[-1] else None
            threads.append(
                self._start(
                    self._consume,
                    name,
                    "reading",
                    options.emitter,
                    options.consumer_delay,
                    leave_after,
                )
            )
        return threads

    def _consume(
        self, name: str, kind: str, emitter: str, delay: float, leave_after: float | None
    ) -> None:
        """Run a consumer, reopening it as needed. ``kind`` is a key of ``FIELDS``."""
        if delay:
            report(
                f"CONSUMER delayed consumer={name} delay={format_duration(round(delay * 10**9))}"
            )
            self._sleep(delay)
        consumer, opened, taken, start = None, "opened", 0, time.monotonic()
        while leave_after is None or progress(leave_after, taken, start) < leave_after:
            try:
                if consumer is None:
                    consumer = self._open_consumer(name, kind, emitter, opened)
                delivery = consumer.next(cancel=self.stop_consumers)
            except nervix_ffi.InterruptedReadError:
                report(f"INTERRUPTED consumer={name}")
            except nervix_ffi.ReopenRequiredError as error:
                report(
                    f"CONSUMER reopen_required consumer={name} reason={format_enum(error.reason)}"
                )
                if error.reason in GENERATION_REASONS and not self.options.follow_generations:
                    return
                consumer, opened = None, "reopened"
            except (nervix_ffi.CancelledError, GenerationEnded):
                break
            else:
                with delivery:  # Acknowledges the delivery at its end.
                    self._apply(name, kind, delivery)
                report(
                    f"ACK consumer={name} identity={delivery.identity.hex()} "
                    f"{format_enum(delivery.settlement or 'uncertain')}"
                )
                taken += 1
        else:
            report(f"CONSUMER left consumer={name}")
            with self.changed:
                del self.consumers[name]
                self._count(consumers_left=1)
        if consumer is not None:
            consumer.close()

    def _open_consumer(
        self, name: str, kind: str, emitter: str, opened: str
    ) -> nervix_ffi.Consumer:
        credit = self.options.credit_batches
        consumer: nervix_ffi.Consumer = self._open(
            lambda: self.session.open_consumer(
                emitter, FIELDS[kind], credit_batches=credit, cancel=self.stop_consumers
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
        identity, rows = delivery.identity.hex(), delivery.rows()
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
            shown = (
                f"{key}={effect[key]}"
                for key in ("reading_id", "occurred_at", "error_code", "error_message")
            )
            report(" ".join(["REJECTED", *shown]))
        self._count(duplicates=duplicates, rejection_notices=len(applied))

    # ---- the producer

    def _submit_readings(self, clock: nervix_ffi.ClockReading | None) -> None:
        """Submit readings, following the domain into new generations if requested."""
        after = None
        while clock is not None:
            try:
                self._begin(clock.generation, after)
                if self.options.replay:
                    self.options.replay = False
                    self._replay(clock)
                return self._plan(clock)
            except GenerationEnded as ended:
                after = ended
            clock = self._next_clock() if self.options.follow_generations else None
        return report(f"STOPPING reason={after}")

    def _next_clock(self) -> nervix_ffi.ClockReading | None:
        """Wait for the next START. Return None at the deadline, or if the domain is gone."""

        def started() -> bool:
            clock = self.session.domain_clock()
            return clock is None or (
                clock.pacing is not None and clock.generation != self.generation
            )

        return self.session.domain_clock() if self._wait(started, self.options.deadline) else None

    def _begin(self, generation: int, after: GenerationEnded | None) -> None:
        """Open the producer after the consumers, since readings complete only once acknowledged."""
        self.generation = generation
        self._wait(lambda: all(opened >= generation for opened in self.consumers.values()))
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
                cancel=self.cancel,
            ),
            f"PRODUCER unavailable ingestor={options.ingestor}",
        )
        if self.producer.generation != self.generation:
            raise GenerationEnded("generation_changed")
        if reopen_detail:
            report(
                f"REOPENED generation={self.generation} ingestor={options.ingestor} {reopen_detail}"
            )

    def _replay(self, clock: nervix_ffi.ClockReading) -> None:
        """Resubmit the incomplete readings of earlier runs that can still be admitted."""
        for generation, of_generation in groupby(
            self.ledger.incomplete, lambda reading: reading.generation
        ):
            if generation != self.generation:
                report(
                    f"REPLAY skipped generation={generation} readings={len(list(of_generation))}"
                )
                continue
            for tick, of_tick in groupby(of_generation, lambda reading: reading.tick):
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
        pacing, window = read_pacing(clock)
        center = window[1] + pacing.period
        while self.planned < self.options.ticks:
            if clock.sleep_until(center, cancel=self.cancel):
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

    def _tick(self, clock: nervix_ffi.ClockReading, center: int) -> None:
        """Submit the readings of one tick."""
        options, (pacing, window) = self.options, read_pacing(clock)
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
                readings[0], occurred_at=window[0] - pacing.skew - 1, stamp="before_window"
            )
        report(
            f"SUBMIT tick={tick} occurred_at={format_time(center)} "
            f"window={format_time(window[0])}..{format_time(window[1])}"
        )
        self._submit(clock, tick, readings, center)
        every = options.inspect_every
        if every and progress(every, self.planned, self.start) >= every * (
            self.counts["inspections"] + 1
        ):
            ingestor = self.session.execute(f"DESCRIBE INGESTOR {options.ingestor};").message
            emitter = self.session.execute(f"DESCRIBE EMITTER {options.emitter};").message
            report(f"INSPECT {options.ingestor} {format_description(ingestor, INGESTOR_KEYS)}")
            report(f"INSPECT emitter={options.emitter} {format_description(emitter, EMITTER_KEYS)}")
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
        submission = None
        try:
            while submission is None:
                batch = self.producer.batch([reading.row() for reading in readings])
                size = len(batch.ipc)
                self._await_credit(size)
                if center is not None and center < read_pacing(clock)[1][0]:
                    report(f"SKIPPED tick={tick} reason=behind_admission_window")
                    return
                self.ledger.record_readings(readings)
                try:
                    submission = self.producer.submit(batch, cancel=self.cancel)
                except nervix_ffi.ReopenRequiredError as error:
                    if error.reason in GENERATION_REASONS:
                        raise GenerationEnded(format_enum(error.reason)) from error
                    self._open_producer(f"reason={format_enum(error.reason)}")
        except (CreditTimeout, GenerationEnded, nervix_ffi.CancelledError):
            self._count(readings=len(readings))
            self._record_outcome(tick, readings, "not_admitted", "not_sent")
            raise
        report(f"SUBMITTED tick={tick} readings={len(readings)} bytes={size}")
        with self.changed:
            self.outstanding[submission] = size
            peak = max(self.counts["peak_outstanding_bytes"], sum(self.outstanding.values()))
            self.counts["peak_outstanding_bytes"] = peak
            self.counts["readings"] += len(readings)
        self._start(self._await_outcome, tick, readings, submission)

    def _await_credit(self, size: int) -> None:
        grant = self.producer.grant

        def available() -> bool:
            taken = [
                submitted_bytes
                for submission, submitted_bytes in self.outstanding.items()
                if submission.producer is self.producer
            ]
            return not taken or (len(taken) < grant.batches and sum(taken) + size <= grant.bytes)

        if not self._wait(available, 0):
            self._count(credit_waits=1)
            outstanding = list(self.outstanding.values())
            report(
                f"WAITING credit outstanding_batches={len(outstanding)} "
                f"outstanding_bytes={sum(outstanding)}"
            )
            if not self._wait(available, self.options.deadline):
                raise CreditTimeout

    def _await_outcome(
        self, tick: int, readings: Sequence[Reading], submission: nervix_ffi.Submission
    ) -> None:
        outcome = submission.result(check=False)
        causes = (outcome.refusal, outcome.defect, outcome.failure, outcome.uncertainty)
        self._record_outcome(
            tick,
            readings,
            format_enum(outcome.result),
            *(format_enum(cause) for cause in causes if cause is not None),
        )
        with self.changed:
            if outcome.completed and self.options.timestamps == "at":
                self.notices |= {
                    ("rejection", reading.reading_id)
                    for reading in readings
                    if reading.stamp == "before_window"
                }
            del self.outstanding[submission]
            self.changed.notify_all()

    def _record_outcome(
        self, tick: int, readings: Sequence[Reading], result: str, *causes: str
    ) -> None:
        self.ledger.record_outcome(readings, result, " ".join(causes))
        report(" ".join([f"OUTCOME tick={tick} readings={len(readings)} {result}", *causes]))
        self._count(**{result: len(readings)})

    # ---- shutdown

    def _finish(self, consumers: list[threading.Thread], timeout: float) -> int:
        """Await outcomes and notices, print the summary, and return the exit status."""
        signal.signal(signal.SIGINT, signal.default_int_handler)  # Ctrl-C ends the program now.
        self.cancel, deadline = nervix_ffi.CancelToken(), time.monotonic() + timeout
        self._wait(lambda: not self.outstanding, timeout)
        outstanding, missing = len(self.outstanding), self.notices - self.effects.applied
        if missing:
            report(f"WAITING notices outstanding={len(missing)}")
            self._wait(lambda: self.notices <= self.effects.applied, deadline - time.monotonic())
            missing = self.notices - self.effects.applied
        if missing:
            report(f"NOTICES missing={len(missing)}")
        if self.counts["generations"]:
            with suppress(nervix_ffi.Error):
                self.producer.close(timeout=0 if outstanding else TIMEOUT_SECONDS)
        self._cancel(self.stop_consumers)
        for thread in consumers:
            thread.join(TIMEOUT_SECONDS)
        with suppress(nervix_ffi.Error):
            self.clock.close()
        report(" ".join(["SUMMARY", *(f"{name}={self.counts[name]}" for name in SUMMARY.split())]))
        if outstanding or missing:
            overdue = f"{outstanding} outcomes" if outstanding else f"{len(missing)} notices"
            sys.stderr.write(f"error: {overdue} were outstanding at the deadline\n")
            return 1
        return 0 if self.counts["completed"] == self.counts["readings"] else 3


def build_effect(kind: str, row: dict[str, Any], generation: int) -> dict[str, Any]:
    """Return the effect store's record for a consumed row."""
    times: dict[str, Any] = {
        name: format_time(row[name]) for name in ("occurred_at", "admitted_at") if name in row
    }
    return {"kind": kind, **row, **times, "generation": generation}

"""A run of the simulation: submits readings at the centers of the domain's clock, and consumes them after the graph.

The main thread submits. Other threads follow the clock, wait for outcomes and run the consumers. All threads share one session.
The library's clock computes all domain times.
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

from records import Effects, Ledger, Reading, duration_text, time_text

import nervix_ffi
from nervix_ffi.clock_events import Pacing
from nervix_ffi.enums import ClockEventKind, ClockState, OpenRefusal, ReopenReason

#: What an effect is made of, for each kind. The server refuses to open an emitter that has other fields.
FIELDS = {
    "reading": (
        "reading_id STRING, sensor STRING, tick U64, occurred_at DATETIME, admitted_at DATETIME, timestamp_source STRING, value I64"
    ),
    "rejection": "reading_id STRING, occurred_at DATETIME, error_code STRING, error_message STRING",
}

#: Seconds to wait for a clock to be installed, an endpoint to become available, or one answer.
PATIENCE = 30.0

#: Seconds between two attempts to open an endpoint that is unavailable.
AGAIN = 0.2

#: The reasons after which an endpoint is opened again only at the next START.
GENERATION_REASONS = (ReopenReason.DOMAIN_STOPPED, ReopenReason.GENERATION_CHANGED)

#: The counts of the summary, in its order.
SUMMARY = (
    "readings completed not_admitted processing_failed outcome_unknown effects rejection_notices duplicates generations "
    "ticks_observed inspections credit_waits peak_outstanding_bytes consumers_joined consumers_left"
)

#: What an inspection shows of an ingestor.
SHOWN = "source schema owner status admission producers outstanding_batches outstanding_bytes admitted_batches"


class Unusable(nervix_ffi.Error):
    """The domain cannot be used."""


class GenerationOver(Exception):
    """The generation has ended. The argument is the reason."""


def word(value: Any) -> str:
    """A member of an enumeration as the report spells it."""
    return str(getattr(value, "name", value)).lower()


def say(line: str) -> None:
    """One line of the report."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def say_clock(clock: nervix_ffi.ClockReading | nervix_ffi.ClockChanged) -> None:
    """Reports a clock. A clock that is not paced has only a generation and a state."""
    line = f"CLOCK generation={clock.generation} state={word(clock.state)}"
    if clock.pacing is not None:
        pacing = clock.pacing
        line += (
            f" period={duration_text(pacing.period)} skew={duration_text(pacing.skew)} origin={time_text(pacing.logical_origin)}"
            f" anchor={time_text(pacing.utc_anchor)} rate={str(pacing.time_rate).removesuffix('.0')}"
        )
    say(line)


def credit_of(endpoint: nervix_ffi.Producer | nervix_ffi.Consumer) -> str:
    return f"generation={endpoint.generation} batches={endpoint.grant.batches} bytes={endpoint.grant.bytes}"


def paced(clock: nervix_ffi.ClockReading) -> tuple[Pacing, tuple[int, int]]:
    """How a paced clock runs, and the earliest and the latest center that it admits now."""
    window = clock.admission_window()
    assert clock.pacing is not None
    assert window is not None
    return clock.pacing, window


def progress(limit: float, number: int, start: float) -> float:
    """How far something came towards a limit, which is a number of times (an int), or of seconds (a float)."""
    return number if isinstance(limit, int) else time.monotonic() - start


class Simulation:
    """One run of the driver."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.start = time.monotonic()
        self.counts: Counter[str] = Counter()
        self.planned = 0
        self.generation = 0
        #: The generation in which each consumer is open, 0 before it is. The planning waits for these.
        self.consumers: dict[str, int] = {}
        #: The bytes of each submission whose outcome is awaited.
        self.outstanding: dict[nervix_ffi.Submission, int] = {}
        #: The effects that the notices of refused readings have.
        self.notices: set[tuple[str, str]] = set()
        #: Guards the attributes before it, and is notified when one changed.
        self.changed = threading.Condition()
        #: What a thread failed with.
        self.failure: BaseException | None = None
        #: These end what the main thread waits for, and the consumers.
        self.cancel, self.over = nervix_ffi.Cancel(), nervix_ffi.Cancel()

    def run(self) -> int:
        """Runs the simulation and returns its exit status."""
        options = self.options
        try:
            with (
                closing(Ledger(options.ledger)) as self.ledger,
                closing(Effects(options.effects)) as self.effects,
                nervix_ffi.connect(
                    options.server,
                    domain=options.domain,
                    username=options.username,
                    password=options.password,
                    retry_timeout=PATIENCE,
                ) as self.session,
            ):
                say(f"CONNECTED server={options.server} domain={options.domain}")
                self.clock = self.session.attach_clock()
                clock = self._usable_clock()
                consumers = self._start_consumers()
                # So that Ctrl-C never comes between the submission of a batch and its report.
                signal.signal(signal.SIGINT, lambda *_: self._end(self.cancel))
                try:
                    self._submit_readings(clock)
                except nervix_ffi.CancelledError:
                    if self.failure is None:
                        say("STOPPING reason=interrupted")
                return self._finish(consumers)
        except nervix_ffi.Error as failure:
            sys.stderr.write(f"error: {' '.join(str(failure).split())}\n")
            return 2

    # ---- what threads share

    def _start(self, work: Callable[..., object], *arguments: object) -> threading.Thread:
        """Calls a function in a thread. Its failure ends the run."""

        def guarded() -> None:
            try:
                work(*arguments)
            except BaseException as failure:
                self.failure = self.failure or failure
                self._end(self.cancel)

        thread = threading.Thread(target=guarded, daemon=True)
        thread.start()
        return thread

    def _end(self, waiting: nervix_ffi.Cancel) -> None:
        """Ends what the main thread waits for, or the consumers."""
        with self.changed:
            waiting.trigger()
            self.changed.notify_all()

    def _wait(self, ready: Callable[[], bool], timeout: float | None = None) -> bool:
        """Waits until something is ready, and returns whether it is. Raises CancelledError, or what a thread failed with."""
        with self.changed:
            self.changed.wait_for(lambda: self.failure or self.cancel.triggered or ready(), timeout)
            if self.failure is not None:
                raise self.failure
            if self.cancel.triggered:
                raise nervix_ffi.CancelledError("interrupted")
            return ready()

    def _count(self, **numbers: int) -> None:
        """Adds to the counts of the summary."""
        with self.changed:
            self.counts.update(numbers)
            self.changed.notify_all()

    def _open(self, call: Callable[[], Any], unavailable: str) -> Any:
        """Opens an endpoint, and tries again while it is unavailable. After a STOP that is until the next START, if at all."""
        deadline, reported = time.monotonic() + PATIENCE, False
        while True:
            try:
                return call()
            except nervix_ffi.RejectedError as refused:
                if refused.refusal == OpenRefusal.DOMAIN_STOPPED and self.counts["generations"]:
                    if not self.options.follow_generations:
                        raise GenerationOver("domain_stopped") from refused
                elif (
                    refused.refusal != OpenRefusal.ENDPOINT_UNAVAILABLE
                    or time.monotonic() > deadline
                ):
                    raise
            if not reported:
                say(unavailable)
                reported = True
            time.sleep(AGAIN)

    # ---- the clock

    def _usable_clock(self) -> nervix_ffi.ClockReading:
        """Follows the clock of the domain, and returns it once it is installed."""
        clock = self.clock.read()
        if clock.state == ClockState.UNINSTALLED:
            say("CLOCK unavailable")
        else:
            say_clock(clock)
        self._start(self._follow_clock)
        self._wait(lambda: self.clock.read().state != ClockState.UNINSTALLED, PATIENCE)
        clock = self.clock.read()
        if clock.pacing is None:
            raise Unusable(
                f"the clock of the domain {clock.domain} is {word(clock.state)}. Start a paced domain, then try again."
            )
        return clock

    def _follow_clock(self) -> None:
        """Reports what happens to the clock."""
        for event in self.clock:
            if isinstance(event, nervix_ffi.ClockChanged):
                say_clock(event)
            elif (
                isinstance(event, nervix_ffi.ClockGap) and event.kind == ClockEventKind.INTERRUPTED
            ):
                say(f"INTERRUPTED clock domain={event.domain}")
            elif isinstance(event, nervix_ffi.ClockGap):
                say(f"CLOCK {word(event.kind)}")
            elif isinstance(event, nervix_ffi.ClockEnded):
                say("CLOCK ended")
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
        """Runs a consumer, and opens it again when it has ended. ``kind`` is that of its effects: "reading" or "rejection"."""
        if delay:
            say(f"CONSUMER delayed consumer={name} delay={duration_text(round(delay * 10**9))}")
            self._sleep(delay)
        consumer, opened, taken, start = None, "opened", 0, time.monotonic()
        while leave_after is None or progress(leave_after, taken, start) < leave_after:
            try:
                if consumer is None:
                    consumer = self._open_consumer(name, kind, emitter, opened)
                delivery = consumer.next(cancel=self.over)
            except nervix_ffi.InterruptedReadError:
                say(f"INTERRUPTED consumer={name}")
            except nervix_ffi.ReopenRequiredError as failure:
                say(f"CONSUMER reopen_required consumer={name} reason={word(failure.reason)}")
                if failure.reason in GENERATION_REASONS and not self.options.follow_generations:
                    return
                consumer, opened = None, "reopened"
            except (nervix_ffi.CancelledError, GenerationOver):
                break
            else:
                with delivery:  # Acknowledges the delivery at its end.
                    self._apply(name, kind, delivery)
                say(
                    f"ACK consumer={name} identity={delivery.identity.hex()} {word(delivery.settlement or 'uncertain')}"
                )
                taken += 1
        else:
            say(f"CONSUMER left consumer={name}")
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
                emitter, FIELDS[kind], credit_batches=credit, cancel=self.over
            ),
            f"CONSUMER unavailable consumer={name} emitter={emitter}",
        )
        say(f"CONSUMER {opened} consumer={name} emitter={emitter} {credit_of(consumer)}")
        with self.changed:
            self.consumers[name] = consumer.generation
            self._count(consumers_joined=int(kind == "reading" and opened == "opened"))
        return consumer

    def _sleep(self, duration: float) -> None:
        """Sleeps, but not longer than the consumers run."""
        with self.changed:
            self.changed.wait_for(lambda: self.over.triggered, duration)

    def _apply(self, name: str, kind: str, delivery: nervix_ffi.Delivery) -> None:
        """Applies the effect of each row once."""
        identity, rows = delivery.identity.hex(), delivery.rows()
        if self.options.processing_time:
            say(f"PROCESSING consumer={name} identity={identity}")
            self._sleep(self.options.processing_time)
        applied = self.effects.apply(
            effect_line(kind, row, delivery.consumer.generation) for row in rows
        )
        duplicates = len(rows) - len(applied)
        say(
            f"DELIVERY consumer={name} identity={identity} rows={len(rows)} applied={len(applied)} duplicates={duplicates}"
        )
        if kind == "reading":
            self._count(duplicates=duplicates, effects=len(applied))
            return
        for effect in applied:
            shown = (
                f"{key}={effect[key]}"
                for key in ("reading_id", "occurred_at", "error_code", "error_message")
            )
            say(" ".join(["REJECTED", *shown]))
        self._count(duplicates=duplicates, rejection_notices=len(applied))

    # ---- the producer

    def _submit_readings(self, clock: nervix_ffi.ClockReading | None) -> None:
        """Submits readings at the centers of the clock, and goes on with the next START if asked to."""
        after = None
        while clock is not None:
            try:
                self._begin(clock.generation, after)
                if self.options.replay:
                    self.options.replay = False
                    self._replay(clock)
                return self._plan(clock)
            except GenerationOver as over:
                after = over
            clock = self._next_clock() if self.options.follow_generations else None
        return say(f"STOPPING reason={after}")

    def _next_clock(self) -> nervix_ffi.ClockReading | None:
        """Waits for the next START. None when the domain was removed, or at the deadline."""

        def started() -> bool:
            clock = self.session.domain_clock()
            return clock is None or (
                clock.pacing is not None and clock.generation != self.generation
            )

        return self.session.domain_clock() if self._wait(started, self.options.deadline) else None

    def _begin(self, generation: int, after: GenerationOver | None) -> None:
        """Opens the producer, once the consumers are open: a reading completes only when one acknowledges it."""
        self.generation = generation
        self._wait(lambda: all(opened >= generation for opened in self.consumers.values()))
        self._open_producer(f"after={after}" if after else "")
        grant = self.producer.grant
        say(
            f"PRODUCER opened ingestor={self.producer.name} {credit_of(self.producer)} max_batch_rows={grant.max_batch_rows} "
            f"max_batch_bytes={grant.max_batch_bytes}"
        )
        self._count(generations=1)
        self.ledger.begin(generation)
        say(f"READY generation={generation}")

    def _open_producer(self, why: str) -> None:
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
            raise GenerationOver("generation_changed")
        if why:
            say(f"REOPENED generation={self.generation} ingestor={options.ingestor} {why}")

    def _replay(self, clock: nervix_ffi.ClockReading) -> None:
        """Submits the readings of earlier runs again that did not complete, if the window still admits their time."""
        for generation, of_generation in groupby(
            self.ledger.incomplete, lambda reading: reading.generation
        ):
            if generation != self.generation:
                say(f"REPLAY skipped generation={generation} readings={len(list(of_generation))}")
                continue
            for tick, of_tick in groupby(of_generation, lambda reading: reading.tick):
                readings = list(of_tick)
                admissible = [reading for reading in readings if clock.admits(reading.occurred_at)]
                if len(admissible) < len(readings):
                    say(f"REPLAY expired tick={tick} readings={len(readings) - len(admissible)}")
                if admissible:
                    say(f"REPLAY tick={tick} readings={len(admissible)}")
                    self._submit(clock, tick, admissible)

    def _plan(self, clock: nervix_ffi.ClockReading) -> None:
        """Submits new readings at the next centers of the clock."""
        pacing, window = paced(clock)
        center = window[1] + pacing.period
        while self.planned < self.options.ticks:
            if clock.sleep_until(center, cancel=self.cancel):
                self.planned += 1
                self._tick(clock, center)
                center += pacing.period
                continue
            # The clock changed, or the connection was lost. Then the next sleep begins when the clock is known again.
            now = self.session.domain_clock()
            if now is None or now.pacing is None:
                raise GenerationOver("domain_stopped")
            if now.generation != self.generation:
                raise GenerationOver("generation_changed")
            clock = now

    def _tick(self, clock: nervix_ffi.ClockReading, center: int) -> None:
        """Submits the readings of one center."""
        options, (pacing, window) = self.options, paced(clock)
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
        say(
            f"SUBMIT tick={tick} occurred_at={time_text(center)} window={time_text(window[0])}..{time_text(window[1])}"
        )
        self._submit(clock, tick, readings, center)
        every = options.inspect_every
        if every and progress(every, self.planned, self.start) >= every * (
            self.counts["inspections"] + 1
        ):
            self._inspect("INGESTOR", options.ingestor, options.ingestor, SHOWN)
            self._inspect(
                "EMITTER",
                options.emitter,
                f"emitter={options.emitter}",
                "consumers retained_batches",
            )
            self._count(inspections=1)

    def _inspect(self, kind: str, name: str, title: str, shown: str) -> None:
        """Prints what the server says about an endpoint."""
        lines = (
            self.session.execute(f"DESCRIBE {kind} {name};").message.replace(" ", "_").splitlines()
        )
        described = dict(line.split(":_", 1) for line in lines)
        say(
            " ".join(
                [f"INSPECT {title}", *(f"{key}={described.get(key)}" for key in shown.split())]
            )
        )

    def _submit(
        self,
        clock: nervix_ffi.ClockReading,
        tick: int,
        readings: Sequence[Reading],
        center: int | None = None,
    ) -> None:
        """Submits readings as one batch, once there is credit for it.

        New readings have a center. They are skipped if the window has lost it meanwhile. Readings without one are a replay.
        """
        submission = None
        try:
            while submission is None:
                batch = self.producer.batch([reading.row() for reading in readings])
                size = len(batch.ipc)
                self._await_credit(size)
                if center is not None and center < paced(clock)[1][0]:
                    say(f"SKIPPED tick={tick} reason=behind_admission_window")
                    return
                self.ledger.submitting(readings)
                try:
                    submission = self.producer.submit(batch, cancel=self.cancel)
                except nervix_ffi.ReopenRequiredError as failure:
                    if failure.reason in GENERATION_REASONS:
                        raise GenerationOver(word(failure.reason)) from failure
                    self._open_producer(f"reason={word(failure.reason)}")
        except (GenerationOver, nervix_ffi.CancelledError):
            self._count(readings=len(readings))
            self._ended(tick, readings, "not_admitted", "not_sent")
            raise
        say(f"SUBMITTED tick={tick} readings={len(readings)} bytes={size}")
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
                one
                for submission, one in self.outstanding.items()
                if submission.producer is self.producer
            ]
            return not taken or (len(taken) < grant.batches and sum(taken) + size <= grant.bytes)

        if not self._wait(available, 0):
            self._count(credit_waits=1)
            outstanding = list(self.outstanding.values())
            say(
                f"WAITING credit outstanding_batches={len(outstanding)} outstanding_bytes={sum(outstanding)}"
            )
            self._wait(available)

    def _await_outcome(
        self, tick: int, readings: Sequence[Reading], submission: nervix_ffi.Submission
    ) -> None:
        outcome = submission.result(check=False)
        causes = (outcome.refusal, outcome.defect, outcome.failure, outcome.uncertainty)
        self._ended(
            tick,
            readings,
            word(outcome.result),
            *(word(cause) for cause in causes if cause is not None),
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

    def _ended(self, tick: int, readings: Sequence[Reading], result: str, *causes: str) -> None:
        self.ledger.ended(readings, result, " ".join(causes))
        say(" ".join([f"OUTCOME tick={tick} readings={len(readings)} {result}", *causes]))
        self._count(**{result: len(readings)})

    # ---- the end

    def _finish(self, consumers: list[threading.Thread]) -> int:
        """Waits for outcomes and notices, closes everything, prints the summary, and returns the exit status."""
        signal.signal(signal.SIGINT, signal.default_int_handler)  # Ctrl-C ends the program now.
        self.cancel, deadline = nervix_ffi.Cancel(), time.monotonic() + self.options.deadline
        self._wait(lambda: not self.outstanding, self.options.deadline)
        outstanding, missing = len(self.outstanding), self.notices - self.effects.applied
        if missing:
            say(f"WAITING notices outstanding={len(missing)}")
            self._wait(lambda: self.notices <= self.effects.applied, deadline - time.monotonic())
            missing = self.notices - self.effects.applied
        if missing:
            say(f"NOTICES missing={len(missing)}")
        if self.counts["generations"]:
            with suppress(nervix_ffi.Error):
                self.producer.close(timeout=0 if outstanding else PATIENCE)
        self._end(self.over)
        for thread in consumers:
            thread.join(PATIENCE)
        with suppress(nervix_ffi.Error):
            self.clock.close()
        say(" ".join(["SUMMARY", *(f"{name}={self.counts[name]}" for name in SUMMARY.split())]))
        if outstanding or missing:
            what = f"{outstanding} outcomes" if outstanding else f"{len(missing)} notices"
            sys.stderr.write(f"error: {what} were outstanding at the deadline\n")
            return 1
        return 0 if self.counts["completed"] == self.counts["readings"] else 3


def effect_line(kind: str, row: dict[str, Any], generation: int) -> dict[str, Any]:
    """The line of the effect store for a row that was consumed."""
    times: dict[str, Any] = {
        name: time_text(row[name]) for name in ("occurred_at", "admitted_at") if name in row
    }
    return {"kind": kind, **row, **times, "generation": generation}

"""Sending a source batch by batch. ``Producer.load`` documents the arguments."""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from nervix_ffi._load.aio_reader import BatchReader
from nervix_ffi._load.batches import Splitter, collect_errors, count_rows, is_single_pass
from nervix_ffi._load.exit_report import ExitReport
from nervix_ffi._load.options import ReadOptions
from nervix_ffi._load.result import LoadRecord, LoadResult, Resend, attach_result, unstarted_result
from nervix_ffi._native import shutdown
from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.log import logger
from nervix_ffi._native.uncertainty import mark_uncertain
from nervix_ffi._results.submission import batch_error, least_certain
from nervix_ffi._util.text import printable_name
from nervix_ffi.aio._concurrency import call_back, check_callback, to_thread
from nervix_ffi.aio._in_flight import InFlight
from nervix_ffi.enums import EndpointState
from nervix_ffi.errors import Error, InvalidArgumentError

if TYPE_CHECKING:
    from nervix_ffi.aio._producer import Producer

#: The shortest time between two warnings that a load continues after failures.
LOAD_WARNING_INTERVAL_S = 10.0


async def load(
    producer: Producer,
    source: object,
    *,
    skip: int,
    resume: LoadResult | None,
    resend: Resend,
    ordered: bool,
    cast: bool,
    check: bool,
    progress: Callable[[int, int | None], object] | None,
    timeout: float | None,
    cancel: CancelToken | None,
    options: ReadOptions,
) -> LoadResult:
    """Send all rows of a source, and wait for their outcomes."""
    try:
        deadline = Deadline(timeout, cancel)
        record = LoadRecord(skip, resume, resend)
        batches: InFlight[range] = InFlight(producer)
        warn_at = time.monotonic() + LOAD_WARNING_INTERVAL_S
        splitter = Splitter(producer.schema, producer.grant, options, cast, record)
        exit_report = ExitReport(printable_name(f"{producer.domain}.{producer.name}"))
        shutdown.exit_flush.track(batches, exit_report)
        reader = BatchReader(source, splitter, deadline)
    except BaseException as error:
        # Without the earlier outcomes, a retry from this error would send their rows again.
        attach_result(error, unstarted_result(skip, resume))
        raise
    token = reader.deadline.cancel
    has_new_failures = False
    reported: float = record.done

    async def report() -> None:
        nonlocal reported
        if progress is not None:
            reported = math.inf  # If it raises, it is not called again.
            await call_back(progress, record.done, total)
            reported = record.done

    async def report_rest() -> None:
        """Let a checkpoint cover the rows that were completed while the load was ending."""
        try:
            if record.done > reported:
                await report()
        except Exception:
            logger.exception("%r: progress raised after the load was interrupted", producer)

    async def collect(*, wait: bool) -> None:
        nonlocal warn_at, has_new_failures
        finished = [await batches._next(reader.deadline)] if wait else batches.poll()
        record.resolve(finished)
        if finished:
            await report()
        has_new_failures |= not all(outcome.completed for _, outcome in finished)
        if has_new_failures and time.monotonic() >= warn_at:
            warn_at = time.monotonic() + LOAD_WARNING_INTERVAL_S
            has_new_failures = False
            logger.warning("%r: the load continues after failures: %s", producer, batches.counts)

    try:
        exit_report.is_loading = True
        with reader:
            if is_single_pass(source):
                record.source.add_iterator(source)
            total = await _progress_total(progress, source, options)
            while (item := await reader.read()) is not None:
                first, batch = item
                rows = range(first, first + len(batch))
                before = len(batches)
                try:
                    record.add(rows)
                    await batches.submit(batch, rows, timeout=deadline.remaining(), cancel=token)
                except BaseException:
                    if len(batches) == before:
                        record.remove(rows)
                    raise
                await collect(wait=ordered)
            while batches:
                await collect(wait=True)
        await batches.close()
        record.check_end(splitter.position)
        result = record.result(reader.position)
        if not (check and (failures := record.failures())):
            return result
        failure = batch_error(least_certain(failures), count=len(failures))
        failure.load_result = result
    except BaseException as error:
        await _interrupt_load(producer, error, record, batches, reader, deadline, report_rest)
        raise
    finally:
        exit_report.is_loading = False
    raise failure


async def validate(
    producer: Producer,
    source: object,
    skip: int,
    cast: bool,
    progress: Callable[[int, int | None], object] | None,
    timeout: float | None,
    cancel: CancelToken | None,
    options: ReadOptions,
) -> int:
    """Convert all rows of a source, and return their number."""
    deadline = Deadline(timeout, cancel)
    rows = 0
    record = LoadRecord(skip, None, ())
    total = await _progress_total(progress, source, options)
    with collect_errors() as errors:
        splitter = Splitter(producer.schema, producer.grant, options, cast, record, errors)
        reader = BatchReader(source, splitter, deadline)
        try:
            with reader:
                while (item := await reader.read()) is not None:
                    rows += len(item[1])
                    if progress is not None:
                        await call_back(progress, skip + rows, total)
        finally:
            await reader.close()
    record.check_end(splitter.position)
    return rows


async def _interrupt_load(
    producer: Producer,
    error: BaseException,
    record: LoadRecord,
    batches: InFlight[range],
    reader: BatchReader,
    deadline: Deadline,
    report_rest: Callable[[], Awaitable[None]],
) -> None:
    """Stop reading, wait briefly for the batches in flight, and give the error the result."""
    seconds = shutdown.EXIT_FLUSH_TIMEOUT_S
    if isinstance(error, InvalidArgumentError):
        # The caller will fix the value and resume, which needs every outcome.
        seconds = max(seconds, min(producer.policy.ack_timeout / 1e9, deadline.remaining()))
    cancel = None if deadline.expired else deadline.cancel
    # The source or ``progress`` can raise the same classes, for reasons of their own.
    is_stopped = deadline.expired or producer.state == EndpointState.CLOSED
    raised = [error]
    try:
        try:
            await reader.close()
            with suppress(Error):
                record.resolve(await batches.close(seconds, cancel=cancel))
        except BaseException:
            record.resolve(await batches.close(0))
            raise
        finally:
            await report_rest()
    except BaseException as interruption:
        raised.append(interruption)
        raise
    finally:
        result = record.result(reader.position, interrupted=True)
        if is_stopped and result.counts.unknown:
            mark_uncertain(error)
        while raised:
            attach_result(raised.pop(), result)
        if result.ranges:
            logger.warning("%r: the load was interrupted: %s", producer, result)


async def _progress_total(progress: object, source: object, options: ReadOptions) -> int | None:
    """Check the progress callback, if there is one, and count the source's rows for it."""
    if progress is None:
        return None
    check_callback(progress, "progress")
    total: int | None = await to_thread(count_rows, source, options)
    return total

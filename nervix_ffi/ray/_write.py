"""The part of a write that runs on the driver."""

from __future__ import annotations

import logging
import os
import uuid
from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import replace
from functools import lru_cache
from typing import Any

import ray
from ray.data import Dataset
from ray.exceptions import RayError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from nervix_ffi import Error, InvalidArgumentError, ReadOptions, RowCounts, Schema, connect
from nervix_ffi.ray._ledger import SliceLedger, Summary
from nervix_ffi.ray._sink import RoamingProducer, RowsLeftError, Sink, Target, drain
from nervix_ffi.ray._slices import RowStore

logger = logging.getLogger("nervix_ffi")


class WriteIncomplete(Error):
    """Not every row of a write was completed. An error that stopped it is the `__cause__`.

    Attributes:
        counts: The outcomes of the rows that tasks reached. None if the actor that kept them died:
            every row's outcome is then unknown.
        reason: Why the write ended, or why rows were not completed.
        unreached: Whether the job ended early. Further rows may then exist that were not sent,
            and are neither counted nor saved.
        unprocessed_path: Where the rows that were not completed are saved, or None.
    """

    def __init__(
        self,
        counts: RowCounts | None,
        reason: str,
        unreached: bool = False,
        unprocessed_path: str | None = None,
    ) -> None:
        super().__init__(counts, reason, unreached, unprocessed_path)
        self.counts = counts
        self.reason = reason
        self.unreached = unreached
        self.unprocessed_path = unprocessed_path

    def __str__(self) -> str:
        counts = self.counts
        lines = [f"the write is incomplete: {self.reason}"]
        lines.append("The outcome of every row is unknown." if counts is None else f"{counts}.")
        if self.unreached:
            lines.append(
                "The job ended early: rows that it never reached are not counted or saved."
            )
        if self.unprocessed_path is not None:
            lines.append(f"The saved rows are in {self.unprocessed_path}.")
        if counts is None or counts.failed or counts.unknown:
            lines.append("Failed and unknown rows may have had effects; check before resending.")
        return str(Error("\n".join(lines)))  # Escapes the server's text.


def write(
    dataset: Dataset,
    ingestor: str,
    *,
    server: str | Iterable[str] | None = None,
    fields: str | Schema | type | None = None,
    idempotent: bool = False,
    unprocessed_path: str | os.PathLike[str] | None = None,
    credit_bytes: int = 2 * 1024 * 1024,
    open_timeout: float = 600.0,
    read_options: ReadOptions | None = None,
    concurrency: int | None = None,
    ray_remote_args: dict[str, Any] | None = None,
    **connect_options: Any,
) -> RowCounts:
    """Send all rows of a dataset to an ingestor (guide: "Scaling out").

    A retried task never resends rows that may have been admitted (Client manual, P-5), unless
    the write is `idempotent`. Every exception, KeyboardInterrupt included, has the `counts`.

    Args:
        dataset: The rows. Tensor columns load as lists.
        ingestor: The ingestor's name.
        server: One or several servers, or a URL, as in `connect`. Tasks spread over them.
        fields: The fields that the ingestor must have. By default the driver looks them up.
        idempotent: Resend rows whose outcome is unknown, unless it is `malformed`. The graph must
            tolerate duplicates.
        unprocessed_path: An empty folder or URL that every worker can write to. Rows that were not
            completed are saved as Parquet under `not_admitted/`, `failed/` and `unknown/`. After
            an error, the job then continues without sending, to save the remaining rows.
        credit_bytes: The credit of each task's producer, and the size of a slice. A dead worker
            leaves at most one slice unknown. A node has 128 MiB for all producers.
        open_timeout: Seconds that a task tries one server after another, while they are
            unreachable, starting or out of credit.
        read_options: How columns are matched and converted, as in `Producer.load`.
        concurrency: The most tasks that send at once. By default Ray decides.
        ray_remote_args: Options of those tasks, as in `Dataset.write_datasink`.
        **connect_options: `domain`, `username`, `password` and the other options of `connect`.
            Environment variables are read on the driver. A `ca_file` must exist on every worker.

    Returns:
        The counts, in which every row is completed.

    Raises:
        WriteIncomplete: Some rows were not completed, or the job ended early.
        InvalidArgumentError: `unprocessed_path` has files, or the dataset's context has
            `max_errored_blocks`, Ray Data's own reconstruction, or a checkpoint without
            `idempotent`. Nothing was sent.
        ConnectError: The driver cannot reach a server or log in. Nothing was sent.
        RejectedError: The ingestor cannot be opened. Nothing was sent.
    """
    try:
        checkpointed = _check_context(dataset, idempotent)
        store = None if unprocessed_path is None else RowStore(unprocessed_path)
        if store is not None:
            store.check_empty()
        schema = None if fields is None else Schema(fields)
        with connect(server, **connect_options) as session:
            target = Target(ingestor, schema, credit_bytes, open_timeout, session.connect_options())
        with closing(RoamingProducer(target, 0)) as sender:
            producer = sender.open()
            producer.validate([], **(read_options or {}))
            target = replace(target, fields=producer.schema)
        write_id = uuid.uuid4().hex
        ledger = _open_ledger(write_id)
    except BaseException as error:
        vars(error)["counts"] = RowCounts()
        raise
    sink = Sink(target, ledger, write_id, idempotent, checkpointed, store, read_options or {})
    try:
        dataset.write_datasink(sink, concurrency=concurrency, ray_remote_args=ray_remote_args)
    except BaseException as error:
        return _conclude(sink, error)
    return _conclude(sink, None)


def _check_context(dataset: Dataset, idempotent: bool) -> bool:
    """Refuse settings that would lose or repeat rows. Return whether Ray keeps a checkpoint."""
    if dataset.context.max_errored_blocks:
        raise InvalidArgumentError("set max_errored_blocks to 0, or Ray drops rows unreported")
    if dataset.context.enable_ray_data_reconstruction:
        raise InvalidArgumentError(
            "Ray Data's own reconstruction repeats a lost task as a new one, which would send its "
            "rows again; leave the job's lineage reconstruction enabled"
        )
    checkpointed = dataset.context.checkpoint_config is not None
    if checkpointed and not idempotent:
        raise InvalidArgumentError(
            "Ray's checkpoint records whole tasks, so a rerun would send some rows twice; pass "
            "idempotent=True if the graph tolerates that, or remove checkpoint_config"
        )
    return checkpointed


@lru_cache(maxsize=1)
def _start_ledger(node_id: str, _job_id: str) -> Any:
    """Start the job's ledger beside the driver. A restart would forget claims, so it has none."""
    placement = NodeAffinitySchedulingStrategy(node_id, soft=False)
    return ray.remote(SliceLedger).options(num_cpus=0, scheduling_strategy=placement).remote()


def _open_ledger(write_id: str) -> Any:
    """Register a write, replacing a ledger that has died since the last one."""

    def register() -> Any:
        context = ray.get_runtime_context()
        ledger = _start_ledger(context.get_node_id(), context.get_job_id())
        ray.get(ledger.open.remote(write_id))
        return ledger

    with suppress(RayError):
        return register()
    _start_ledger.cache_clear()
    return register()


def _close_ledger(sink: Sink) -> tuple[Summary | None, BaseException | None]:
    """Return the write's summary, or None if it is lost, and any exception that came meanwhile."""
    interruption = None
    try:
        sink.ledger.stop.remote(sink.write_id)
        drain(sink.ledger, sink.write_id)
    except BaseException as error:  # A further Ctrl-C only ends the wait.
        interruption = error
    try:
        return ray.get(sink.ledger.close.remote(sink.write_id)), interruption
    except BaseException as error:
        return None, error


def _describe(error: BaseException | None) -> str:
    if error is None or isinstance(error, RowsLeftError):
        return ""
    detail = getattr(error, "cause", error)  # Ray's wrapper prints a whole traceback.
    return f"{type(detail).__name__}: {detail}".removesuffix(": ")


def _conclude(sink: Sink, ended_by: BaseException | None) -> RowCounts:
    """Return the counts of a complete write, and raise with them otherwise."""
    summary, late = _close_ledger(sink)
    lost = (None, None, ["the counts could not be fetched from their actor"], 0)
    counts, stopped_by, reasons, unsaved = summary or lost
    cause = stopped_by or ended_by or late
    if cause is None and counts is not None and counts == RowCounts(counts.completed):
        return counts
    # A job that continues after an error, to save the remaining rows, can be ended by another.
    errors = [stopped_by, ended_by] if stopped_by else [cause]
    reasons = [*filter(None, map(_describe, errors)), *reasons]
    path = None if sink.store is None else sink.store.path
    if path is not None and unsaved:
        reasons.append(f"{unsaved} of the rows that were not completed could not be saved")
    incomplete = WriteIncomplete(counts, "; ".join(reasons), ended_by is not None, path)
    for interruption in (ended_by, late):
        if interruption is not None and not isinstance(interruption, Exception):
            vars(interruption)["counts"] = counts
            logger.warning("%s", incomplete)
            raise interruption
    raise incomplete from cause

"""The Ray Data sink."""

from __future__ import annotations

import os
import random
import sys
import threading
import time
import uuid
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import lru_cache
from itertools import count
from typing import Any
from weakref import WeakKeyDictionary

import pyarrow
import pyarrow.fs
import pyarrow.parquet
import ray
from ray.data import DataContext, Dataset, Datasink
from ray.data.block import BlockAccessor
from ray.exceptions import RayError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from nervix_ffi._data.convert import convert_arrow
from nervix_ffi._data.schema import Schema, SchemaLike
from nervix_ffi._files.options import ReadOptions, to_core_options
from nervix_ffi._native.deadline import Deadline
from nervix_ffi._results.load import LoadResult, Resend
from nervix_ffi._sync.producer import Producer
from nervix_ffi._sync.session import _connect, connect
from nervix_ffi.enums import OpenRefusal
from nervix_ffi.errors import Error, InvalidArgumentError, RejectedError
from nervix_ffi.ray._ledger import Attempt, Ledger, WriteResult

#: How often a block's rows are offered while they are safe to send again.
_SEND_ROUNDS = 4
_MIN_BACKOFF_S, _MAX_BACKOFF_S = 0.1, 5.0
_STATUSES = ("not_admitted", "failed", "unknown")

#: The thread that is writing through each sink. It is kept here because sinks are pickled.
_writers: WeakKeyDictionary[NervixDatasink, threading.Thread] = WeakKeyDictionary()
_writers_lock = threading.Lock()


class WriteIncomplete(Error):
    """Not every row of a write was processed. An error that stopped it is the `__cause__`.

    Attributes:
        result: The row counts. If Ray aborted the job, rows that no task reached are not counted.
        counts_lost: The actor that kept the counts died. Every row's outcome is then unknown,
            including rows that `result` does not count.
    """

    def __init__(self, result: WriteResult, counts_lost: bool = False) -> None:
        super().__init__(result, counts_lost)
        self.result = result
        self.counts_lost = counts_lost

    def __str__(self) -> str:
        if self.counts_lost:
            return (
                "the write's ledger actor died, so the outcome of every row is unknown. "
                "Rows were possibly processed; check before resending"
            )
        message = f"the write is incomplete: {self.result}"
        if self.result.failed or self.result.unknown:
            message += ". Failed and unknown rows were possibly processed; check before resending"
        return message


@lru_cache(maxsize=1)
def _start_ledger(node_id: str, _job_id: str) -> Any:
    """Start the job's ledger beside the driver. A restart would forget claims, so it has none."""
    placement = NodeAffinitySchedulingStrategy(node_id, soft=False)
    return ray.remote(Ledger).options(num_cpus=0, scheduling_strategy=placement).remote()


def _open_ledger(write_id: str) -> Any:
    """Register a write, replacing a ledger that has died since the last one."""
    context = ray.get_runtime_context()
    for _ in range(2):
        ledger = _start_ledger(context.get_node_id(), context.get_job_id())
        try:
            ray.get(ledger.open.remote(write_id))
        except RayError as error:
            _start_ledger.cache_clear()
            cause = error
        else:
            return ledger
    raise WriteIncomplete(WriteResult()) from cause


def _check_context(context: DataContext) -> None:
    if context.max_errored_blocks:
        raise InvalidArgumentError("set max_errored_blocks to 0, or Ray drops rows unreported")


class NervixDatasink(Datasink[None]):
    """A destination for `Dataset.write_datasink` that loads an ingestor (guide: "Scaling out").

    The write raises WriteIncomplete unless every row was processed. A retried task never resends
    rows that may have been admitted (Client manual, P-5). A sink runs one write at a time, and
    raises InvalidArgumentError for a second one.

    Args:
        ingestor: The ingestor's name.
        server: One or several servers, or a URL, as in `connect`. Tasks spread over them.
        fields: The fields that the ingestor must have. By default the driver looks them up.
        idempotent: Resend rows whose outcome is unknown. The graph must tolerate duplicates.
        unprocessed_path: A folder or URL that every worker can write to. Rows that are not known
            to be processed are saved as Parquet under `not_admitted/`, `failed/` and `unknown/`.
            Those in the last two were possibly processed.
        credit_bytes: The credit of each task's producer. A node has 128 MiB for all producers.
        credit_timeout: Seconds that a task backs off while the nodes have no credit left.
        read_options: How columns are matched and converted, as in `Producer.load`.
        **connect_options: `domain`, `username`, `password` and the other options of `connect`.
            Environment variables are read on the driver. A `ca_file` must exist on every worker.

    Attributes:
        result: The row counts of the last write.
    """

    def __init__(
        self,
        ingestor: str,
        *,
        server: str | Iterable[str] | None = None,
        fields: SchemaLike | None = None,
        idempotent: bool = False,
        unprocessed_path: str | os.PathLike[str] | None = None,
        credit_bytes: int = 2 * 1024 * 1024,
        credit_timeout: float = 600.0,
        read_options: ReadOptions | None = None,
        **connect_options: Any,
    ) -> None:
        self.result = WriteResult()
        self._ingestor = ingestor
        self._fields = None if fields is None else Schema(fields)
        self._idempotent = idempotent
        self._unprocessed = None if unprocessed_path is None else _RowStore(unprocessed_path)
        self._credit_bytes = credit_bytes
        self._credit_timeout = credit_timeout
        self._read_options = read_options or {}
        self._connect_options = {"server": server, **connect_options}
        self._ledger: Any = None
        to_core_options(self._read_options)  # Validates them.

    def __repr__(self) -> str:
        return f"NervixDatasink({self._ingestor!r})"

    @property
    def min_bytes_per_write(self) -> int:
        """Keep Ray from fusing the write with earlier steps, which would hide the final schema."""
        return 1

    @property
    def supports_distributed_writes(self) -> bool:
        """Reserve the sink for the calling thread's write, and return True.

        `write_datasink` reads this first. `on_write_start` would not do: it runs on another
        thread, and not at all if Ray drops every block.
        """
        dataset = sys._getframe(1).f_locals.get("self")  # Ray passes it to no hook.
        if isinstance(dataset, Dataset):
            _check_context(dataset.context)
        current = threading.current_thread()
        with _writers_lock:
            writer = _writers.get(self, current)  # Ctrl-C leaves an entry behind.
            if writer is not current and writer.is_alive():
                raise InvalidArgumentError("this sink is already writing; use one for each write")
            _writers[self] = current
        self.result, self._ledger = WriteResult(), None
        return True

    def on_write_start(self, schema: pyarrow.Schema | None = None) -> None:
        """Check the credentials, the ingestor and the columns. Ray calls this on the driver."""
        with connect(**self._connect_options) as session:
            self._settings = session._settings
        with self._open_producer(0, self._fields) as producer:
            # With known fields a task runs no command, so it is not redirected to the leader.
            self._schema = producer.schema
        if schema:  # An empty block may have no columns.
            no_rows = pyarrow.RecordBatch.from_pylist([], schema)
            convert_arrow(self._schema, no_rows, to_core_options(self._read_options))
        if self._unprocessed is not None:
            self._unprocessed.create()
        self._write_id = uuid.uuid4().hex
        self._ledger = _open_ledger(self._write_id)

    def write(self, blocks: Iterable[Any], ctx: Any) -> None:
        """Send one task's blocks. Ray calls this on a worker, and again if the worker dies."""
        attempt = Attempt(self._write_id, ctx.task_idx, uuid.uuid4().hex)
        state = ray.get(self._ledger.begin.remote(attempt))
        if state == "finished":
            return
        prefix = f"{attempt.write}-{attempt.task}-"
        if state == "lost" and self._unprocessed is not None:
            self._unprocessed.remove(prefix)
        total, position, producer = WriteResult(), 0, None

        def claim(rows: int) -> bool:
            return bool(ray.get(self._ledger.claim.remote(attempt, rows)))

        with ExitStack() as stack:
            for number, block in enumerate(blocks):
                table, result = BlockAccessor.for_block(block).to_arrow(), LoadResult()
                position += len(table)
                # A retry may read its rows in another order, so all of them are in doubt.
                in_doubt = state == "lost"
                if len(table) and (self._idempotent or not in_doubt):
                    try:
                        _check_context(DataContext.get_current())  # Here it is the dataset's.
                        # Connect before claiming rows, so that a death meanwhile is harmless.
                        if producer is None and claim(0):
                            opening = self._open_producer(attempt.task, self._schema)
                            producer = stack.enter_context(opening)
                        if producer is not None and claim(position):
                            result = self._send(producer, table)
                    except Error as error:
                        result = error.load_result or result
                        ray.get(self._ledger.stop.remote(attempt, error))
                total += self._account(table, result, in_doubt, f"{prefix}{number}")
            ray.get(self._ledger.finish.remote(attempt, total))

    def on_write_complete(self, write_result: Any) -> None:
        """Set `result`, and raise unless every row was processed. Ray calls this on the driver."""
        self._conclude(None, write_result.num_rows)

    def on_write_failed(self, error: Exception) -> None:
        """Set `result` and raise WriteIncomplete after Ray aborted a write that had started."""
        self._conclude(error)

    def _conclude(self, ray_error: Exception | None, rows: int = 0) -> None:
        current = threading.current_thread()
        with _writers_lock:
            # Ray also calls on_write_failed if on_write_complete raises, which freed the sink.
            if _writers.get(self, current) is not current:
                return
            _writers[self] = current
        try:
            self._close_ledger(ray_error, rows)
        finally:
            del _writers[self]

    def _close_ledger(self, ray_error: Exception | None, rows: int) -> None:
        ledger, self._ledger = self._ledger, None
        if ledger is not None:
            try:
                self.result, error, finished = ray.get(ledger.close.remote(self._write_id))
            except RayError as lost:
                self.result = WriteResult(unknown=rows)
                raise WriteIncomplete(self.result, counts_lost=True) from lost
            complete = finished and self.result == WriteResult(self.result.processed)
            if error or ray_error or not complete:
                raise WriteIncomplete(self.result) from error or ray_error

    @contextmanager
    def _open_producer(self, task: int, fields: Schema | None) -> Iterator[Producer]:
        """Open a producer on the task's server, or on the next one that has credit left."""
        deadline, servers = Deadline(self._credit_timeout, None), self._settings.servers
        backoff = _MIN_BACKOFF_S
        for turn in count(task):
            first = turn % len(servers)
            settings = replace(self._settings, servers=servers[first:] + servers[:first])
            try:
                with _connect(settings, Deadline(None, None)) as session:
                    producer = session.open_producer(
                        self._ingestor, fields, credit_bytes=self._credit_bytes
                    )
                break
            except RejectedError as error:
                if error.refusal != OpenRefusal.NODE_CAPACITY_EXHAUSTED or deadline.expired:
                    raise
            time.sleep(min(random.uniform(backoff / 2, backoff), deadline.remaining()))
            backoff = min(2 * backoff, _MAX_BACKOFF_S)
        try:
            yield producer
        finally:
            with suppress(Error):  # Every row is already accounted for.
                producer.close(timeout=_MAX_BACKOFF_S)

    def _send(self, producer: Producer, table: pyarrow.Table) -> LoadResult:
        result = LoadResult()
        resend: Resend = ["unknown"] if self._idempotent else []
        for _ in range(_SEND_ROUNDS):
            result = producer.load(
                table, resume=result, resend=resend, check=False, **self._read_options
            )
            if not (result.not_admitted or (resend and result.unknown)):
                break
        return result

    def _account(
        self, table: pyarrow.Table, result: LoadResult, in_doubt: bool, name: str
    ) -> WriteResult:
        """Count a block's rows by outcome, and save those that were not processed."""
        slices = {
            status: [table[rows.first : rows.stop] for rows in getattr(result, status)]
            for status in _STATUSES
        }
        unread = table[max((rows.stop for rows in result.ranges), default=0) :]
        slices["not_admitted"].append(unread)
        if in_doubt:  # An earlier attempt may have sent what this one could not.
            slices["unknown"] += slices["not_admitted"]
            slices["not_admitted"] = []
        counts = {status: sum(map(len, slices[status])) for status in _STATUSES}
        for status in _STATUSES:
            if counts[status] and self._unprocessed is not None:
                self._unprocessed.save(status, name, pyarrow.concat_tables(slices[status]))
        return WriteResult(result.rows, **counts)


class _RowStore:
    """A folder or URL with a subfolder of Parquet files for each status."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        location = os.fspath(path) if "://" in os.fspath(path) else os.path.abspath(path)
        self._filesystem, self._root = pyarrow.fs.FileSystem.from_uri(location)

    def create(self) -> None:
        for status in _STATUSES:
            self._filesystem.create_dir(f"{self._root}/{status}")

    def save(self, status: str, name: str, table: pyarrow.Table) -> None:
        path = f"{self._root}/{status}/{name}.parquet"
        pyarrow.parquet.write_table(table, path, filesystem=self._filesystem)

    def remove(self, prefix: str) -> None:
        selector = pyarrow.fs.FileSelector(self._root, recursive=True)
        for file in self._filesystem.get_file_info(selector):
            if file.base_name.startswith(prefix):
                self._filesystem.delete_file(file.path)

"""Subscription events: rows, gaps and the end of the subscription."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, NoReturn

from nervix_ffi._data import arrow
from nervix_ffi._data.arrow import ArrowRows
from nervix_ffi._data.batch import Batch
from nervix_ffi._data.column import Cells, Column, read_batch_column, read_column, to_dicts
from nervix_ffi._data.html import rows_to_html
from nervix_ffi._data.model_reader import RowContainer, model_reader
from nervix_ffi._data.schema import Schema, read_schema
from nervix_ffi._native.library import CData, ffi, has_extension, lib
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import call_with_outputs, check, read_restoration, require
from nervix_ffi._native.owner import Owner, borrow
from nervix_ffi._util.enum import enum_or_int
from nervix_ffi._util.pickling import COPY_ROWS, refuse_pickling
from nervix_ffi._util.text import MAX_TEXT_CHARS, printable_name, printable_text, truncate
from nervix_ffi._util.times import Duration
from nervix_ffi.enums import EndReason, EventKind, Part, RestorationCause, SkipCause
from nervix_ffi.errors import SubscriptionEndedError, TypeMismatchError


@dataclass(eq=False, repr=False)
class Event(RowContainer, ArrowRows):
    """The base class of Rows, Gap and SubscriptionEnded (guide: "Subscriptions").

    >>> def lamps(event: nervix_ffi.Event) -> int:
    ...     return sum(row["item"] == "lamp" for row in event.rows())

    Attributes:
        subscription: The subscription's name.
        generation: The server's number for the subscription, counted per connection. It can
            repeat after a reconnect, so only a Gap signals lost rows.
    """

    subscription: str
    generation: int

    def __repr__(self) -> str:
        attributes = ", ".join(
            f"{name}={value!r}"
            for name, value in vars(self).items()
            if value is not None and name[0] != "_"
        )
        return truncate(f"{type(self).__name__}({attributes})", MAX_TEXT_CHARS)


@dataclass(eq=False, repr=False)
class Gap(Event):
    """A point where rows may be missing or repeated. The subscription continues.

    >>> with session.subscribe("sales") as sales:
    ...     event = sales.next()
    ...     if isinstance(event, nervix_ffi.Gap):
    ...         print(f"{event.count} rows are missing: {event.kind}")

    There are five kinds (guide: "Subscriptions"):

    * INTERRUPTED: the connection was lost.
    * RESTORATION_FAILED: the server refused to reopen the subscription. The session retries.
    * DELIVERY_LOST: the server dropped rows because the connection was too slow.
    * ROWS_SKIPPED: the server could not filter or encode some rows.
    * CONSUMER_OVERFLOW: the client's buffer overflowed. Read in a dedicated thread, or reduce
      the volume with ``where`` or ``sample_rate``.

    Attributes:
        kind: The kind of gap.
        message: The explanation from the server or the library, if any.
        count: The number of missing rows, or None if unknown. See ``is_lower_bound``.
        cause: The reason for ROWS_SKIPPED or RESTORATION_FAILED.
        retry_after: For RESTORATION_FAILED, the time until the next attempt.
    """

    kind: EventKind | int
    message: str | None = None
    count: int | None = None
    cause: SkipCause | RestorationCause | int | None = None
    retry_after: Duration | None = None
    _schema: Schema | None = None

    @property
    def is_lower_bound(self) -> bool:
        """Whether more rows than ``count`` may be missing. Only the server's counts are exact."""
        return self.kind not in (EventKind.DELIVERY_LOST, EventKind.ROWS_SKIPPED)

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        if self._schema is None:
            raise TypeMismatchError("a gap from next_event has no columns; check for Rows first")
        return Batch.from_data(self._schema, []).__arrow_c_array__()

    def __str__(self) -> str:
        qualifier = "at least " if self.is_lower_bound else ""
        lost = "" if self.count is None else f", {qualifier}{self.count} rows"
        return printable_text(f"{self.kind}{lost}" + (f": {self.message}" if self.message else ""))


@dataclass(eq=False, repr=False)
class SubscriptionEnded(Event):
    """The final event of a subscription whose relay was dropped or changed.

    >>> with session.subscribe("sales") as sales:
    ...     event = sales.next()
    ...     if isinstance(event, nervix_ffi.SubscriptionEnded):
    ...         print(event.reason, event.message)

    Attributes:
        message: The server's explanation, or None if the library does not report it.
        reason: Why it ended, or None if the library does not report it.
    """

    message: str | None = None
    reason: EndReason | int | None = None

    def rows(self, *_: object, **__: object) -> NoReturn:
        """Raise SubscriptionEndedError, so that the end cannot be mistaken for a quiet relay."""
        raise self._to_error()

    def __arrow_c_array__(self, requested_schema: object = None) -> NoReturn:
        raise self._to_error()

    def _to_error(self) -> SubscriptionEndedError:
        name = printable_name(self.subscription)
        cause = self.message or self.reason or "unknown"
        error = SubscriptionEndedError(f"the server ended subscription {name}: {cause}")
        error.reason = self.reason
        return error


class SchemaCache:
    """Caches the latest schema, because consecutive events usually share one."""

    def __init__(self) -> None:
        self._last: tuple[CData, Schema] | None = None

    @property
    def latest(self) -> Schema | None:
        """The schema that ``read`` returned last."""
        return None if self._last is None else self._last[1]

    def read(self, function: Callable[..., CData], owner: CData) -> Schema:
        """Read the schema of a native event or batch with the accessor ``function``."""
        out = Owner("nx_schema", lib.nx_schema_free)
        check(function(owner, out.address))
        pointer = out.pointer
        last = self._last
        if last is None or last[0] != pointer:
            self._last = last = pointer, read_schema(pointer)
        return last[1]


class Rows(Event):
    """Rows from one branch of a relay (guide: "Subscriptions").

    >>> with session.subscribe("sales") as sales:
    ...     event = sales.next()
    >>> event.rows()
    [{'item': 'lamp', 'cents': 4200}]
    >>> event.to_arrow().num_rows == len(event)
    True

    Arrow consumers such as polars and DuckDB accept it directly: ``polars.DataFrame(event)``.

    Attributes:
        subscription: The subscription's name.
        generation: The server's number for the subscription, as in ``Event``.
    """

    def __init__(
        self, subscription: str, generation: int, count: int, pointer: CData, schemas: SchemaCache
    ) -> None:
        super().__init__(subscription, generation)
        self._count = count
        self._event = pointer
        self._schemas = schemas
        #: Filled on demand by ``_batch``.
        self._batches: dict[Part, CData] = {}

    def __reduce__(self) -> str:
        refuse_pickling("event", COPY_ROWS)

    def __len__(self) -> int:
        return self._count

    def __repr__(self) -> str:
        name = printable_name(self.subscription)
        return f"<{self._count} Rows of {name} generation={self.generation}>"

    def _repr_html_(self) -> str:
        return rows_to_html(self)

    @cached_property
    def schema(self) -> Schema:
        """The fields of these rows."""
        return self._schemas.read(lib.nx_event_schema, self._event)

    @property
    def key(self) -> dict[str, Any] | None:
        """The branch key by field name, or None for an unbranched relay."""
        return self._dicts(Part.BRANCH_KEY)[0] if self.schema.key_fields else None

    def _read_rows(self, model: Any, datetimes: bool) -> list[Any]:
        if model is not None:
            return model_reader(model, self.schema.fields, True).read(self)
        return self._dicts(Part.ROWS, datetimes)

    def column(self, column: int | str, part: Part = Part.ROWS) -> Column:
        """Copy one column.

        Args:
            column: Its position or name.
            part: ``Part.BRANCH_KEY`` selects a field of the branch key.

        Returns:
            One value per row, or a single value for a field of the branch key.

        Raises:
            InvalidArgumentError: There is no such column.
        """
        return self._column(self.schema.index(column, part), part)

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        return arrow.export_capsules(self._batch(Part.ROWS))

    @property
    def frame(self) -> memoryview:
        """The bytes that the server sent, read-only and without a copy."""
        pointer, length = ffi.new("const uint8_t **"), ffi.new("size_t *")
        check(lib.nx_event_frame(self._event, pointer, length))
        return borrow(pointer[0], length[0], self._event)

    def _dicts(self, part: Part, datetimes: bool = False) -> list[dict[str, Any]]:
        columns = [self._column(index, part) for index in range(len(self.schema.part(part)))]
        return to_dicts(columns, self._row_count(part), datetimes)

    def _row_count(self, part: Part) -> int:
        return self._count if part == Part.ROWS else 1

    def _batch(self, part: Part) -> CData:
        """Return the rows or the branch key as a cached native batch."""
        require("nxx_event_batch", "reading lists or Arrow from an event")
        if part not in self._batches:
            out = Owner("nx_batch", lib.nx_batch_release)
            check(lib.nxx_event_batch(self._event, part, out.address))
            self._batches[part] = out.pointer
        return self._batches[part]

    def _column(self, index: int, part: Part) -> Column:
        field = self.schema.part(part)[index]
        event = self._event
        if field.is_list:
            return read_batch_column(self._batch(part), index, field, self._row_count(part))
        cells = Cells(
            states=partial(lib.nx_event_column_states, event, part),
            fixed=lambda column, _, *outputs: lib.nx_event_column_fixed(
                event, part, column, *outputs
            ),
            varlen=lambda column, _, *outputs: lib.nx_event_column_varlen(
                event, part, column, *outputs
            ),
            offsets=lib.nx_batch_offsets,  # Never called: only lists have levels.
        )
        return read_column(cells, index, field, self._row_count(part))


def read_event(event: CData, schemas: SchemaCache, schema: Schema | None = None) -> Event:
    """Wrap a native event, logging gaps and ends (B-7). ``schema`` is the subscription's."""
    subscription, generation = call_with_outputs(
        lib.nx_event_subscription, event, out="text uint64_t"
    )
    kind = enum_or_int(EventKind, lib.nx_event_kind_of(event))
    count = int(lib.nx_event_row_count(event))
    if kind == EventKind.ROWS:
        return Rows(subscription, generation, count, event, schemas)
    extended = has_extension("nxx_event_message")
    message = call_with_outputs(lib.nxx_event_message, event, out="text")[0] if extended else None
    if kind == EventKind.ENDED:
        reason = call_with_outputs(lib.nxx_event_end_reason, event, out="nxx_end_reason")
        ended = SubscriptionEnded(
            subscription, generation, message, reason and enum_or_int(EndReason, *reason)
        )
        logger.warning("%s", ended._to_error())
        return ended
    gap = Gap(subscription, generation, kind, message, _schema=schema)
    if kind in (EventKind.DELIVERY_LOST, EventKind.ROWS_SKIPPED):
        gap.count = count
    if kind == EventKind.ROWS_SKIPPED and extended:
        (cause,) = call_with_outputs(lib.nxx_event_skip_cause, event, out="nxx_skip_cause")
        gap.cause = enum_or_int(SkipCause, cause)
    if kind == EventKind.RESTORATION_FAILED:
        gap.cause, gap.message, gap.retry_after = read_restoration(lib.nxx_event_restoration, event)
    if kind == EventKind.CONSUMER_OVERFLOW and extended:
        (gap.count,) = call_with_outputs(lib.nxx_event_dropped, event, out="uint64_t")
    logger.warning("subscription %s: rows may be missing: %s", printable_name(subscription), gap)
    return gap

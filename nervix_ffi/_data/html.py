"""HTML previews for notebooks."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from nervix_ffi._data.values import REDACTED
from nervix_ffi._native.partial import reported
from nervix_ffi._util.text import escape_html, printable_text, truncate

if TYPE_CHECKING:
    from nervix_ffi._data.batch import Batch
    from nervix_ffi._data.schema import Schema
    from nervix_ffi._results.events import Rows
    from nervix_ffi._results.outcome import Outcome

MAX_ROWS = 10
MAX_FIELDS = 100
MAX_VALUE_CHARS = 100


def rows_to_html(data: Rows | Batch) -> str:
    """Render the first rows and the row count."""
    names = data.schema.names
    columns = [data.column(index).to_list(datetimes=True)[:MAX_ROWS] for index in range(len(names))]
    shown = f"the first {MAX_ROWS} of " if len(data) > MAX_ROWS else ""
    return _table(names, zip(*columns), f"{shown}{len(data)} rows")


def schema_to_html(schema: Schema) -> str:
    """Render the row fields and the branch key fields."""
    rows = [(field.name, str(field)[len(field.name) + 1 :]) for field in schema.fields]
    rows += [
        (field.name, f"{field.type_name}, key of {schema.branch}") for field in schema.key_fields
    ]
    return _table(["field", "type"], rows[:MAX_FIELDS], f"{len(rows)} fields")


def outcome_to_html(outcome: Outcome) -> str:
    """Render the server's message and the outcome's details."""
    rows = []
    for part in ("subscription", "transaction", "upload", "backup", "restore"):
        if (detail := reported(outcome, part)) is not None:
            values = vars(detail).items()
            rows += [(f"{part}.{name}", value) for name, value in values if value is not None]
    details = _table(["detail", ""], rows) if rows else ""
    return f"<pre>{escape_html(str(outcome))}</pre>{details}"


def _table(names: Sequence[str], rows: Iterable[Sequence[object]], caption: str = "") -> str:
    head = "".join(f"<th>{_text(name)}</th>" for name in names)
    body = "".join(f"<tr>{''.join(map(_cell, row))}</tr>" for row in rows)
    caption_tag = f"<caption>{caption}</caption>" if caption else ""
    return f"<table>{caption_tag}<thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>"


def _cell(value: object) -> str:
    # Italics distinguish None and REDACTED from the strings "None" and "REDACTED".
    if value is None or value is REDACTED:
        return f"<td><i>{value}</i></td>"
    return f"<td>{_text(value)}</td>"


def _text(value: object) -> str:
    return escape_html(printable_text(truncate(str(value), MAX_VALUE_CHARS)))

"""Short tables in HTML, which notebooks show instead of a repr."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from html import escape
from typing import TYPE_CHECKING

from nervix_ffi._data.values import Redacted
from nervix_ffi._partial import reported
from nervix_ffi._text import cut, printable_text

if TYPE_CHECKING:
    from nervix_ffi._data.batch import Batch
    from nervix_ffi._data.schema import Schema
    from nervix_ffi._results.events import Rows
    from nervix_ffi._results.outcome import Outcome

#: How many rows, how many fields and how many characters of a value are shown.
ROWS, FIELDS, CHARACTERS = 10, 100, 100


def show_rows(data: Rows | Batch) -> str:
    """The first rows, and how many there are."""
    names = [field.name for field in data.schema.fields]
    columns = [data.column(index).to_list(datetimes=True)[:ROWS] for index in range(len(names))]
    count = f"{len(data)} rows" if len(data) <= ROWS else f"the first {ROWS} of {len(data)} rows"
    return _table(names, zip(*columns), count)


def show_schema(schema: Schema) -> str:
    """A line for each field, and for each field of the branch's key."""
    rows = [(field.name, str(field)[len(field.name) + 1 :]) for field in schema.fields]
    rows += [
        (field.name, f"{field.type_name}, key of {schema.branch}") for field in schema.key_fields
    ]
    return _table(["field", "type"], rows[:FIELDS], f"{len(rows)} fields")


def show_outcome(outcome: Outcome) -> str:
    """What the server said, and a line for each detail."""
    rows = []
    for part in ("subscription", "transaction", "upload", "backup", "restore"):
        detail = reported(outcome, part)
        if detail is not None:
            rows += [
                (f"{part}.{name}", value)
                for name, value in vars(detail).items()
                if value is not None
            ]
    return f"<pre>{escape(str(outcome))}</pre>" + (_table(["detail", ""], rows) if rows else "")


def _table(names: Sequence[str], rows: Iterable[Sequence[object]], caption: str = "") -> str:
    head = "".join(f"<th>{_text(name)}</th>" for name in names)
    body = "".join(f"<tr>{''.join(map(_cell, row))}</tr>" for row in rows)
    said = f"<caption>{caption}</caption>" if caption else ""
    return f"<table>{said}<thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>"


def _cell(value: object) -> str:
    # Italics tell None and REDACTED from texts of the same letters.
    text = _text(value)
    return (
        f"<td><i>{text}</i></td>"
        if value is None or isinstance(value, Redacted)
        else f"<td>{text}</td>"
    )


def _text(value: object) -> str:
    return escape(printable_text(cut(str(value), CHARACTERS)))

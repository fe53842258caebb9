"""The options that control how a source is read."""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Literal, TypeAlias, TypedDict, get_args

from nervix_ffi.errors import InvalidArgumentError

Format: TypeAlias = Literal["csv", "tsv", "jsonl", "parquet", "arrow"]
Unit: TypeAlias = Literal["s", "ms", "us", "ns"]

FORMATS: tuple[str, ...] = get_args(Format)
TEXT_FORMATS = ("csv", "tsv", "jsonl")
#: The delimiters that are detected.
DELIMITERS = ",;\t|"
UNITS: tuple[str, ...] = get_args(Unit)


class ReadOptions(TypedDict, total=False):
    """Keyword arguments of ``Producer.load`` and ``validate`` (guide: "Unusual files").

    Attributes:
        format: The file format. By default it follows from each file's suffix.
        encoding: The encoding of text files. By default UTF-8, or that of a byte order mark.
        skip_lines: The number of lines to ignore at the start of each text file, such as a title.
        columns: The column names of CSV files that have no header. To replace a header, also set
            ``skip_lines``.
        delimiter: The CSV delimiter, one ASCII character. By default the comma, semicolon, tab or
            ``|`` that splits the header.
        quote: The CSV quote, one ASCII character, or None if cells are never quoted. By default
            ``"``.
        null_values: The CSV cells that mean null. By default only the empty cell.
        timezone: The zone of dates and timestamps that have none: a name such as
            ``"Europe/Berlin"`` or an offset such as ``"+02:00"``. By default UTC.
        epoch_unit: The unit of numbers in DATETIME fields: "s", "ms", "us" or "ns". Without it
            they are refused.
        duration_unit: The unit of numbers in DURATION fields. Without it they are refused.
        rename: Field names by column name, exactly as the source spells it.
        ignore_extra: Drop columns that match no field instead of refusing them.
    """

    format: Format | None
    encoding: str | None
    skip_lines: int | None
    columns: Sequence[str] | None
    delimiter: str | None
    quote: str | None
    null_values: Sequence[str] | None
    timezone: str | None
    epoch_unit: Unit | None
    duration_unit: Unit | None
    rename: Mapping[str, str] | None
    ignore_extra: bool


def to_core_options(options: ReadOptions, cast: bool = True) -> dict[str, Any]:
    """Validate the options, and return those that the core applies."""
    if unknown := sorted(options.keys() - ReadOptions.__annotations__.keys()):
        raise TypeError(f"unexpected keyword argument {unknown[0]!r}")
    for name, choices in (("format", FORMATS), ("epoch_unit", UNITS), ("duration_unit", UNITS)):
        if options.get(name) not in (None, *choices):
            raise InvalidArgumentError(f"{name} must be one of {', '.join(choices)}")
    _check_layout(options)
    nulls = options.get("null_values")
    try:
        encoding = codecs.lookup(options.get("encoding") or "ascii").name
        "a".encode(encoding)
    except LookupError:
        raise InvalidArgumentError(f"unknown text encoding {options['encoding']!r}") from None
    return {
        "cast": bool(cast),
        "bytes_are_text": encoding == "utf-8",
        "null_values": [""] if nulls is None else [nulls] if isinstance(nulls, str) else [*nulls],
        "timezone": _read_timezone(str(options.get("timezone") or "UTC")),
        "epoch_unit": options.get("epoch_unit"),
        "duration_unit": options.get("duration_unit"),
        "rename": dict(options.get("rename") or {}),
        "ignore_extra": bool(options.get("ignore_extra")),
    }


def get_quote(options: ReadOptions) -> str:
    """Return the quote character, or an empty string if there is none."""
    return options.get("quote", '"') or ""


def check_applicable(options: ReadOptions, file_format: str | None) -> None:
    """Refuse options that seem to select rows or columns, where they would have no effect."""
    if options.get("columns") is not None and file_format not in ("csv", "tsv"):
        raise InvalidArgumentError("columns applies only to CSV and TSV files; see rename")
    if options.get("skip_lines") and file_format not in TEXT_FORMATS:
        raise InvalidArgumentError("skip_lines applies only to text files; see skip")


def _check_layout(options: ReadOptions) -> None:
    delimiter = options.get("delimiter")
    quote = get_quote(options)
    for name, value in (("delimiter", delimiter), ("quote", quote or None)):
        if value is not None and not re.fullmatch(r"[^\r\n\x80-\U0010ffff]", value):
            raise InvalidArgumentError(f"{name} must be one ASCII character, and not a newline")
    if quote and quote in (delimiter or DELIMITERS):
        raise InvalidArgumentError("quote must differ from the delimiter")
    skip_lines = options.get("skip_lines")
    if skip_lines is not None and (type(skip_lines) is not int or skip_lines < 0):
        raise InvalidArgumentError("skip_lines must be a number of lines, 0 or more")
    columns = options.get("columns")
    if columns is not None:
        names = [] if isinstance(columns, (str, set, frozenset, Iterator)) else list(columns)
        if not names or not all(isinstance(name, str) for name in names):
            raise InvalidArgumentError("columns must be a list of one or more names")


def _read_timezone(name: str) -> int | str | None:
    """Return seconds east of UTC, or in hexadecimal the TZif file that zoneinfo would use."""
    if name == "UTC":
        return None
    if offset := re.fullmatch(r"(?:UTC)?([+-])([01]\d|2[0-3]):([0-5]\d)", name):
        sign, hours, minutes = offset.groups()
        seconds = int(hours) * 3600 + int(minutes) * 60
        return -seconds if sign == "-" else seconds
    import zoneinfo
    from importlib.resources import files
    from pathlib import Path

    try:
        zoneinfo.ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise InvalidArgumentError(
            f"unknown time zone {name!r}; use a name such as Europe/Berlin or an offset such as "
            "+02:00, and install tzdata if the system has no zone database"
        ) from None
    paths = (Path(folder, name) for folder in zoneinfo.TZPATH)
    zone_file = next(filter(Path.is_file, paths), None) or files("tzdata") / "zoneinfo" / name
    return zone_file.read_bytes().hex()

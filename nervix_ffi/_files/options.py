"""The options that control how a source is read."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, TypeAlias, TypedDict, get_args

from nervix_ffi.errors import InvalidArgumentError

Format: TypeAlias = Literal["csv", "tsv", "jsonl", "parquet", "arrow"]
Unit: TypeAlias = Literal["s", "ms", "us", "ns"]

FORMATS: tuple[str, ...] = get_args(Format)
TEXT_FORMATS = ("csv", "tsv", "jsonl")
UNITS: tuple[str, ...] = get_args(Unit)


class ReadOptions(TypedDict, total=False):
    """Keyword arguments of ``Producer.load`` and ``validate`` (guide: "Files and types").

    Attributes:
        format: The file format. By default it follows from each file's suffix.
        encoding: The encoding of text files. By default UTF-8, or that of a byte order mark.
        delimiter: The CSV delimiter, one ASCII character. By default a comma, semicolon or tab.
        null_values: The CSV cells that mean null. By default only the empty cell.
        timezone: The zone of dates and timestamps that have none: a name such as
            ``"Europe/Berlin"`` or an offset such as ``"+02:00"``. By default UTC.
        epoch_unit: The unit of numbers in DATETIME fields. Without it they are refused.
        duration_unit: The unit of numbers in DURATION fields. Without it they are refused.
        rename: Field names by column name, exactly as the source spells it.
        ignore_extra: Drop columns that match no field instead of refusing them.
    """

    format: Format | None
    encoding: str | None
    delimiter: str | None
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
    delimiter, nulls = options.get("delimiter"), options.get("null_values")
    if delimiter is not None and (len(delimiter.encode()) != 1 or delimiter in '"\r\n'):
        raise InvalidArgumentError("delimiter must be one ASCII character, not a quote or newline")
    try:
        "a".encode(options.get("encoding") or "utf-8")
    except LookupError:
        raise InvalidArgumentError(f"unknown text encoding {options['encoding']!r}") from None
    return {
        "cast": bool(cast),
        "delimiter": delimiter,
        "null_values": [""] if nulls is None else [nulls] if isinstance(nulls, str) else [*nulls],
        "timezone": _read_timezone(str(options.get("timezone") or "UTC")),
        "epoch_unit": options.get("epoch_unit"),
        "duration_unit": options.get("duration_unit"),
        "rename": dict(options.get("rename") or {}),
        "ignore_extra": bool(options.get("ignore_extra")),
    }


def _read_timezone(name: str) -> int | str | None:
    """Return seconds east of UTC, or in hexadecimal the TZif file that zoneinfo would use."""
    if name == "UTC":
        return None
    if offset := re.fullmatch(r"(?:UTC)?([+-])([01]\d|2[0-3]):([0-5]\d)", name):
        return int(f"{offset[1]}60") * (int(offset[2]) * 60 + int(offset[3]))
    import zoneinfo
    from importlib.resources import files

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

"""Python values as Plexus literals. A value is written exactly, or refused with ValueError."""

from __future__ import annotations

import math
import re
from decimal import Decimal
from itertools import chain, count

from nervix_ffi._data.rows import plain
from nervix_ffi._util.times import Timestamp, measure_time

_I64 = range(-(2**63), 2**63)


def format_literal(value: object, *, expression: bool = True) -> str:
    """Return the source text for a value.

    Args:
        value: A scalar, or a collection of scalars for IN.
        expression: False in a clause that takes a bare literal, without parentheses or casts.
    """
    value = plain(value)
    if isinstance(value, (list, tuple, set, frozenset)):
        items = [plain(item) for item in value]
        texts = [_format_scalar(item, True) for item in items]
        integers = [item for item in items if type(item) is int and item >= 0]
        if len(integers) == len(items) and max(integers, default=0) not in _I64:
            texts = [f"('{item}' AS U64)" for item in integers]  # IN needs a single type.
        return f"({', '.join(texts)})"
    return _format_scalar(value, expression)


def _format_scalar(value: object, expression: bool) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, bool):
        return "TRUE" if value else "FALSE"
    if isinstance(value, str):
        return _quote(value)
    if isinstance(value, bytes):
        return f"hex_decode('{value.hex()}')"
    if type(value) is int:
        text = _format_integer(value)
    elif isinstance(value, (float, Decimal)):
        text = _format_float(value)
    else:
        text = _format_time(value, expression)
    # AS binds more tightly than a minus sign.
    return f"({text})" if expression and text.startswith("-") else text


def _quote(text: str) -> str:
    """Dollar-quote a string. Plexus has no escapes, so the delimiter must not occur in it."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError("the string contains a lone surrogate") from None
    quotes = chain(["$$"], (f"$t{number}$" for number in count(1)))
    # A tag at the very end counts too: the closing delimiter would complete it.
    taken = {f"${tag}$" for tag in re.findall(r"\$(t[0-9]+|)(?=\$|\Z)", text)}
    quote = next(quote for quote in quotes if quote not in taken)
    return "".join((quote, text, quote))  # Formatting would use the name of an enum member.


def _format_integer(value: int) -> str:
    if not _I64.start <= value < 2**64:
        raise ValueError("the integer fits neither I64 nor U64")
    if value == _I64.start:
        return f"{value + 1} - 1"
    return str(value) if value in _I64 else f"('{value}' AS U64)"


def _format_float(value: float | Decimal) -> str:
    number = float(value)
    if not math.isfinite(number):
        raise ValueError("the number is not a finite F64")
    shortest = Decimal(repr(number))
    if isinstance(value, Decimal) and value not in (shortest, Decimal.from_float(number)):
        raise ValueError("an F64 would round the Decimal; convert it with float() or int()")
    text = f"{shortest:f}"
    return text if "." in text else f"{text}.0"


def _format_time(value: object, expression: bool) -> str:
    match measure_time(value):
        case "timestamp", ns if ns in _I64:
            text = f"'{Timestamp(ns).to_datetime():%Y-%m-%dT%H:%M:%S}.{ns % 10**9:09}Z'"
            return f"({text} AS DATETIME)" if expression else text
        case "duration", ns if abs(ns) in _I64:
            return f"{ns}ns"
        case "timestamp" | "duration" | "out_of_range", _:
            raise ValueError("the value does not fit in 64 bits of nanoseconds")
        case "local_timestamp", _:
            raise ValueError("the datetime has no time zone; set its tzinfo")
    raise ValueError(
        f"a {type(value).__name__} has no literal here; pass a str, number, bool, bytes, "
        "datetime, timedelta, None, or a flat list of these"
    )

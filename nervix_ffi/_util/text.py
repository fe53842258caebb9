"""Truncating and sanitizing untrusted server text for display."""

from __future__ import annotations

import re

MAX_TEXT_CHARS = 4000
MAX_NAME_CHARS = 200

ELLIPSIS = "\N{HORIZONTAL ELLIPSIS}"

#: C0 and C1 controls, and those that reverse the direction of the text.
_CONTROLS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")


def truncate(text: str, length: int) -> str:
    """Truncate to ``length`` characters, marking the truncation with an ellipsis."""
    return text if len(text) <= length else text[: length - 1] + ELLIPSIS


def escape_controls(text: str) -> str:
    """Write control characters other than tabs and line feeds as JSON escapes."""
    return _CONTROLS.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def printable(line: str) -> str:
    """Replace control characters, which a terminal would interpret."""
    return "".join(
        character if character.isprintable() else "\N{REPLACEMENT CHARACTER}" for character in line
    )


def printable_name(name: str) -> str:
    """Truncate and sanitize a name or a list of names."""
    return printable(truncate(name, MAX_NAME_CHARS))


def printable_text(message: str) -> str:
    """Truncate and sanitize a message, keeping its line breaks."""
    return "\n".join(map(printable, truncate(message, MAX_TEXT_CHARS).split("\n")))


def one_line(message: str) -> str:
    """Truncate and sanitize a message, joining its lines."""
    return printable(" ".join(truncate(message, MAX_TEXT_CHARS).splitlines()))


def describe_partial(applied: tuple[str, ...], domain_status: dict[str, str] | None) -> str:
    """Describe what a failed script left behind, as lines to append to a message."""
    lines = [f"Already applied: {', '.join(applied)}."] if applied else []
    lines += [f"Domain {name} is {status}." for name, status in (domain_status or {}).items()]
    return "".join(f"\n{printable(line)}" for line in lines)


def escape_html(text: str) -> str:
    """Escape text for an HTML element or attribute."""
    from html import escape  # Slow to import.

    return escape(text)

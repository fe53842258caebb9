"""Truncating and sanitizing untrusted server text for display."""

from __future__ import annotations

MAX_TEXT_CHARS, MAX_NAME_CHARS = 4000, 200

ELLIPSIS = "\N{HORIZONTAL ELLIPSIS}"


def truncate(text: str, length: int) -> str:
    """Truncate to ``length`` characters, marking the truncation with an ellipsis."""
    return text if len(text) <= length else text[: length - 1] + ELLIPSIS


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

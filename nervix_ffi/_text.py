"""Shows text that a server wrote: short, and without anything that a terminal would obey."""

from __future__ import annotations

#: How many characters are shown of one text, and of a name.
LONGEST_TEXT, LONGEST_NAME = 4000, 200

ELLIPSIS = "\N{HORIZONTAL ELLIPSIS}"


def cut(text: str, length: int) -> str:
    """The text, or its first characters and an ellipsis when it is longer than ``length``."""
    return text if len(text) <= length else text[: length - 1] + ELLIPSIS


def printable(line: str) -> str:
    """A line without control characters."""
    return "".join(
        character if character.isprintable() else "\N{REPLACEMENT CHARACTER}" for character in line
    )


def printable_name(name: str) -> str:
    """A name, or names, within a line."""
    return printable(cut(name, LONGEST_NAME))


def printable_text(message: str) -> str:
    """A text of several lines."""
    return "\n".join(map(printable, cut(message, LONGEST_TEXT).split("\n")))


def one_line(message: str) -> str:
    """A text within a line."""
    return printable(" ".join(cut(message, LONGEST_TEXT).splitlines()))


def describe_partial(applied: tuple[str, ...], domain_status: dict[str, str] | None) -> str:
    """Describe what a failed script left behind, as lines to append to a message."""
    lines = [f"Already applied: {', '.join(applied)}."] if applied else []
    lines += [f"Domain {name} is {status}." for name, status in (domain_status or {}).items()]
    return "".join(f"\n{printable(line)}" for line in lines)

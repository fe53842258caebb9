"""Completions of a command that is being typed."""

from __future__ import annotations

from dataclasses import dataclass

from nervix_ffi._native.library import CData, lib
from nervix_ffi._native.marshal import call_with_outputs
from nervix_ffi._util.enum import enum_or_int
from nervix_ffi.enums import CompletionKind, CompletionStatus


@dataclass(frozen=True)
class Suggestion:
    """One completion.

    Attributes:
        kind: Whether it is text to insert or a request to list a local folder.
        value: The label to display.
        start: The offset of the first character to replace.
        end: The offset after the last character to replace.
        replacement: The text to insert.
    """

    kind: CompletionKind | int
    value: str
    start: int
    end: int
    replacement: str

    def apply(self, text: str) -> str:
        """Insert the completion.

        Args:
            text: The command that was passed to ``Session.suggest``.

        Returns:
            The completed command.
        """
        return text[: self.start] + self.replacement + text[self.end :]


@dataclass(frozen=True)
class Suggestions:
    """A page of completions, returned by ``Session.suggest``.

    Attributes:
        status: Whether the lookup succeeded.
        items: The completions.
        continuation: The token for the next page, or None on the last one.
    """

    status: CompletionStatus | int
    items: tuple[Suggestion, ...]
    continuation: str | None


def read_suggestions(suggestions: CData, text: str) -> Suggestions:
    """Copy a native page of completions for ``text``."""
    data = text.encode("utf-8")
    items = []
    for index in range(lib.nx_suggestions_count(suggestions)):
        out = "nx_completion_kind text uint32_t uint32_t text"
        item = call_with_outputs(lib.nx_suggestions_at, suggestions, index, out=out)
        kind, value, start, end, replacement = item
        # Convert byte offsets to character offsets.
        start, end = (len(data[:offset].decode("utf-8", "ignore")) for offset in (start, end))
        items.append(Suggestion(enum_or_int(CompletionKind, kind), value, start, end, replacement))
    status = enum_or_int(CompletionStatus, lib.nx_suggestions_status(suggestions))
    continuation = call_with_outputs(lib.nx_suggestions_continuation, suggestions, out="text")
    return Suggestions(status, tuple(items), continuation[0] if continuation else None)

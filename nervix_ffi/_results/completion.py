"""Completions of a command that is being typed."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from nervix_ffi._native.library import lib
from nervix_ffi._native.marshal import call_with_outputs
from nervix_ffi.enums import CompletionKind, CompletionStatus, enum_or_int

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData


@dataclass(frozen=True)
class Suggestion:
    """One completion: ``value`` to show, and ``replacement`` for the characters from ``start`` to ``end`` of the text."""

    kind: CompletionKind | int
    value: str
    start: int
    end: int
    replacement: str

    def apply(self, text: str) -> str:
        """The text with the completion in place."""
        return text[: self.start] + self.replacement + text[self.end :]


@dataclass(frozen=True)
class Suggestions:
    """A page of completions. ``continuation`` asks for the next page. None on the last one."""

    status: CompletionStatus | int
    items: tuple[Suggestion, ...]
    continuation: str | None


def read_suggestions(suggestions: CData, text: str) -> Suggestions:
    """A copy of a page of the library."""
    data = text.encode("utf-8")
    items = []
    for index in range(lib.nx_suggestions_count(suggestions)):
        kind, value, start, end, replacement = call_with_outputs(
            lib.nx_suggestions_at,
            suggestions,
            index,
            out="nx_completion_kind text uint32_t uint32_t text",
        )
        # The library counts bytes.
        start, end = (len(data[:offset].decode("utf-8", "ignore")) for offset in (start, end))
        items.append(Suggestion(enum_or_int(CompletionKind, kind), value, start, end, replacement))
    (continuation,) = call_with_outputs(
        lib.nx_suggestions_continuation, suggestions, out="text"
    ) or (None,)
    return Suggestions(
        enum_or_int(CompletionStatus, lib.nx_suggestions_status(suggestions)),
        tuple(items),
        continuation,
    )

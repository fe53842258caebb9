"""The record of a load's source, which lets resuming refuse a different one."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from nervix_ffi.errors import InvalidArgumentError


class FileStart(NamedTuple):
    """Where the rows of a file begin: its path, or None for an open file, and the byte offset."""

    path: str | None
    offset: int


class SourceRecord:
    """The files and iterators of a source, checked against those of the load that is resumed.

    Contents are not compared, because correcting a bad row must not prevent resuming.
    """

    def __init__(self, resumed: SourceRecord | None = None) -> None:
        self._files: list[FileStart] = list(resumed._files) if resumed else []
        #: Whether ``_files`` is complete. An iterable may yield further paths.
        self._is_listed: bool = resumed._is_listed if resumed else False
        self._spent: list[Callable[[], object]] = list(resumed._spent) if resumed else []
        self._resumed_spent = len(self._spent)
        self._next_file = 0

    def to_builtins(self) -> dict[str, Any]:
        """Return what a pickle keeps. It names no private class, so it outlives this layout."""
        return {"files": list(map(tuple, self._files)), "listed": self._is_listed}

    @classmethod
    def from_builtins(cls, state: dict[str, Any]) -> SourceRecord:
        record = cls()
        record._files = [FileStart(*file) for file in state["files"]]
        record._is_listed = state["listed"]
        return record

    def add_files(self, files: Sequence[FileStart], *, is_whole_source: bool) -> None:
        """Record the next files, before any of them is read."""
        expected = self._files[self._next_file : self._next_file + len(files)]
        if is_whole_source and self._is_listed and len(files) != len(self._files):
            raise _other_files(f"there are {len(files)} instead of {len(self._files)}")
        for old, new in zip(expected, files):
            if None not in (old.path, new.path) and old.path != new.path:
                raise _other_files(f"{new.path} is in the place of {old.path}")
            if old.offset != new.offset:
                raise InvalidArgumentError(
                    f"the file is at position {new.offset}, but the resumed load began at "
                    f"{old.offset}; call seek({old.offset}) first"
                )
        self._files += files[len(expected) :]
        self._next_file += len(files)
        self._is_listed |= is_whole_source

    def check_end(self) -> None:
        """Refuse an iterable of paths that has ended before those of the resumed load."""
        if 0 < self._next_file < len(self._files):
            raise _other_files(f"there are {self._next_file} instead of {len(self._files)}")

    def add_iterator(self, source: object) -> None:
        """Record an iterator, cursor or pipe, which cannot repeat what was read from it."""
        if any(spent() is source for spent in self._spent[: self._resumed_spent]):
            raise InvalidArgumentError(
                f"the resumed load has already read from this {type(source).__name__}; "
                "pass a new one that starts at the first row"
            )
        try:
            self._spent.append(weakref.ref(source))
        except TypeError:
            self._spent.append(lambda: source)


def _other_files(difference: str) -> InvalidArgumentError:
    return InvalidArgumentError(
        f"the files differ from those of the resumed load: {difference}; "
        "pass the same files, and load others separately"
    )

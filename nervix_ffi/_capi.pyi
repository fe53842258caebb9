"""The extension module that is built from ``_native/capi.c``."""

from collections.abc import Callable, Iterator
from datetime import datetime, timedelta, tzinfo
from typing import Any, Literal, TypeAlias, TypeVar, final

from nervix_ffi._ffi import CData

_Refusal = TypeVar("_Refusal")

#: A function, and a dict for its results.
_Memo: TypeAlias = tuple[Callable[[Any], object], dict[Any, Any]]

@final
class Owner:
    """The one owner of a native object (B-2); see ``owner.py``. It is false while empty."""

    def __init__(self, c_type: str, release: Callable[[CData], object], /) -> None: ...
    def __bool__(self) -> bool: ...
    @staticmethod
    def abandon_after_fork() -> None:
        """From now on, create owners that release nothing in a forked child."""

    @property
    def address(self) -> CData:
        """The out-parameter that receives the object. Pass it only while the owner is empty."""

    @property
    def pointer(self) -> CData:
        """A new pointer that keeps the owner alive. It equals NULL if the owner is empty."""

def bind(
    new: object,
    gc: object,
    append: int,
    position: int,
    advance: int,
    convert: int,
    free_error: int,
    /,
) -> None:
    """Pass ``ffi.new``, ``ffi.gc`` and the slots of five functions, before any other use."""

def view(address: int, length: int, pointer: CData, /) -> memoryview:
    """Return a read-only view of memory, which keeps ``pointer`` alive."""

def new_arrow_capsules() -> tuple[object, object]:
    """Return an empty "arrow_schema" capsule and an empty "arrow_array" capsule."""

def capsule_address(capsule: object, name: bytes, /) -> int:
    """Return the pointer in a capsule. Raises ValueError unless it is a capsule of that name."""

def new_row_iterator(address: int, pointer: CData, decode: object, /) -> Iterator[Any]:
    """See ``Cursor.iterate``."""

def new_packer(
    fields: tuple[tuple[object, bool, bytes], ...],
    positions: _Memo,
    key_checks: _Memo,
    layouts: _Memo,
    readers: _Memo,
    as_dict: Callable[[Any], dict[Any, Any] | None],
    refuse: Callable[[int, bytes], _Refusal],
    times: tuple[type, type, datetime, timedelta],
    converter_address: int,
    writer_address: int,
    owners: object,
    /,
) -> tuple[
    Callable[[object], bytes | _Refusal | None],
    Callable[[int, object], Literal[True] | bytes | _Refusal | None],
]:
    """Return the functions ``pack`` and ``append`` of a RowPacker.

    Args:
        fields: The usual key of each field, whether it is nullable, and its ``packer_level``s.
        positions: From a key to the position of its field, or -1.
        key_checks: From all keys of a row to True, or their refusal.
        layouts: From the class of a row to its ``_ModelPlan``.
        readers: From the class of a value to the result of ``find_readers``.
        as_dict: Reads a row that has no plan.
        refuse: Returns the refusal of an encoded value, given the position of its field.
        times: Timestamp, Duration, the epoch and ``timedelta()``.
        converter_address: The native converter for values that need the conversion table.
        writer_address: The native writer that ``append`` writes to.
        owners: Keeps both alive.
    """

def split_cells(data: bytes | list[Any], offsets: bytes, decode: bool, /) -> list[Any]:
    """Split bytes or a list at 64-bit offsets, and optionally decode each part as UTF-8."""

def read_datetimes(nanoseconds: bytes, kind: type[datetime], utc: tzinfo, /) -> list[datetime]:
    """Convert 64-bit timestamps, rounding down to microseconds."""

def mask_cells(cells: list[Any], states: bytes, redacted: object, /) -> None:
    """Replace each cell whose CellState is not VALUE with None or ``redacted``."""

def zip_cells(
    names: tuple[str, ...], columns: tuple[list[Any], ...], count: int, /
) -> list[dict[str, Any]]:
    """Return ``count`` dicts with one value from each column."""

"""Ownership of native objects (Client manual, B-2 and B-3).

Every native object has exactly one ``Owner``. The owner exists first, and the library writes the
new object straight into it, so there is no hand-over for Ctrl-C to interrupt::

    batch = Owner("nx_batch", lib.nx_batch_release)
    check(lib.nx_delivery_batch(delivery, batch.address))
    return Batch(schema, batch.pointer)

**Single release (B-2).** Nothing but the owner's deallocator releases the object, and no method
does so early. Closing a handle only drops a reference, so a call that is still running keeps its
object. The cycle collector tracks neither owners nor their pointers. It therefore cannot release
an object while a ``__del__`` method or a suspended generator in the same cycle can still use it.

**Retain while borrowed (B-3).** Each ``Owner.pointer`` keeps its owner alive, and each view from
``borrow`` keeps a pointer alive. A cast or a copy of a pointer, as in a C array, does not.

Arrow's PyCapsule protocol prescribes the owner of exported data. ``new_arrow_capsules`` follows
the same pattern: the capsules exist first, and the library writes into them.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from typing import TYPE_CHECKING, final

from nervix_ffi._native.library import compiled, ffi

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

#: A native destructor. It must not refer to the owner, because that cycle is never collected.
Release = Callable[["CData"], object]


def address_of(pointer: CData) -> int:
    """Return a pointer as a number, which does not keep the native object alive."""
    return int(ffi.cast("uintptr_t", pointer))


_setup = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.py_object)(
    address_of(compiled.nervix_owner_setup())
)

#: Return an empty "arrow_schema" capsule and an empty "arrow_array" capsule.
new_arrow_capsules: Callable[[], tuple[object, object]]
_view: Callable[[int, int, CData], memoryview]
_Owner, _view, new_arrow_capsules = _setup(ffi)

if TYPE_CHECKING:

    @final
    class Owner:
        """The one owner of a native object (B-2), from ``owner.c``. It is false while empty."""

        def __init__(self, c_type: str, release: Release, /) -> None: ...

        def __bool__(self) -> bool: ...

        @property
        def address(self) -> CData:
            """The out-parameter that receives the object. Pass it only while the owner is empty."""

        @property
        def pointer(self) -> CData:
            """A new pointer that keeps the owner alive. It equals NULL if the owner is empty."""

else:
    Owner = _Owner


def adopt(pointer: CData, release: Release) -> CData:
    """Give an owner to an object that a function returned, and return the owner's pointer.

    Prefer an out-parameter: Ctrl-C between the function and this call leaks the object.
    """
    owner = Owner(ffi.typeof(pointer).item.cname, release)
    owner.address[0] = pointer
    return owner.pointer


def borrow(data: CData, length: int, pointer: CData) -> memoryview:
    """Return a read-only view of memory inside the object at ``pointer``, kept alive (B-3)."""
    return _view(address_of(data), length, pointer) if length else memoryview(b"")

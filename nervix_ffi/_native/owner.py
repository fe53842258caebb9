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
The release function must not refer to the owner, because that cycle is never collected.

**Retain while borrowed (B-3).** Each ``Owner.pointer`` keeps its owner alive, and each view from
``borrow`` keeps a pointer alive. A cast or a copy of a pointer, as in a C array, does not.

Arrow's PyCapsule protocol prescribes the owner of exported data. ``new_arrow_capsules`` follows
the same pattern: the capsules exist first, and the library writes into them.
"""

from __future__ import annotations

from collections.abc import Callable

from nervix_ffi._capi import Owner, bind, new_arrow_capsules, view
from nervix_ffi._native.library import CData, compiled, ffi

__all__ = ["Owner", "address_of", "adopt", "borrow", "new_arrow_capsules"]


def address_of(pointer: CData) -> int:
    """Return a pointer as a number, which does not keep the native object alive."""
    return int(ffi.cast("uintptr_t", pointer))


_CALLED = (
    b"nxx_writer_append",
    b"nxx_subscription_position",
    b"nxx_subscription_advance",
    b"nxx_converter_pack",
    b"nx_error_free",
)
bind(ffi.new, ffi.gc, *(address_of(compiled.nervix_slot(name)) for name in _CALLED))


def adopt(pointer: CData, release: Callable[[CData], object]) -> CData:
    """Give an owner to an object that a function returned, and return the owner's pointer.

    Prefer an out-parameter: Ctrl-C between the function and this call leaks the object.
    """
    owner = Owner(ffi.typeof(pointer).item.cname, release)
    owner.address[0] = pointer
    return owner.pointer


def borrow(data: CData, length: int, pointer: CData) -> memoryview:
    """Return a read-only view of memory inside the object at ``pointer``, kept alive (B-3)."""
    return view(address_of(data), length, pointer) if length else memoryview(b"")

"""An owner releases its object once, and only after its last pointer and view are gone."""

from __future__ import annotations

import copy
import ctypes
import gc
import sys

import pyarrow
import pytest

import nervix_ffi
from nervix_ffi._native.library import ffi
from nervix_ffi._native.owner import Owner, address_of, adopt, borrow


def filled(released: list[int]) -> Owner:
    owner = Owner("nx_event", lambda pointer: released.append(address_of(pointer)))
    owner.address[0] = ffi.cast("nx_event *", 8)
    return owner


@pytest.mark.rule("B-2")
def test_last_pointer_releases_once() -> None:
    released: list[int] = []
    owner = filled(released)
    pointers = [owner.pointer, owner.pointer]
    del owner, pointers[0]
    assert released == []
    pointers.clear()
    assert released == [8]


def test_empty_owner_releases_nothing() -> None:
    released: list[object] = []
    owner = Owner("nx_event", released.append)
    assert not owner
    assert owner.pointer == ffi.NULL
    del owner
    assert released == []


@pytest.mark.rule("B-2")
def test_cycle_is_released_after_its_finalizers() -> None:
    history: list[object] = []

    class User:
        def __del__(self) -> None:
            history.append("finalizer")

    cycle = [filled(history).pointer, User()]
    cycle.append(cycle)
    del cycle
    gc.collect()
    assert history == ["finalizer", 8]


def test_release_keeps_the_current_exception() -> None:
    released: list[int] = []
    with pytest.raises(ZeroDivisionError):
        _ = [filled(released), 1 / len(released)]
    assert released == [8]


def test_failed_release_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    reports: list[type] = []
    monkeypatch.setattr(sys, "unraisablehook", lambda report: reports.append(report.exc_type))
    adopt(ffi.cast("nx_event *", 8), lambda _: 1 / 0)
    assert reports == [ZeroDivisionError]


def test_owner_cannot_be_copied() -> None:
    owner = filled([])
    for original in (owner, owner.pointer):
        with pytest.raises(TypeError):
            copy.copy(original)


@pytest.mark.rule("B-3")
def test_view_keeps_its_owner() -> None:
    released: list[int] = []
    data = ffi.new("uint8_t[]", b"lamp")
    view = borrow(data, 4, filled(released).pointer)
    exported = pyarrow.py_buffer(view[1:])
    del view
    assert (exported.to_pybytes(), released) == (b"amp", [])
    del exported
    assert released == [8]


@pytest.mark.rule("B-3")
def test_view_cannot_be_made_writable() -> None:
    view = nervix_ffi.Batch.from_data(nervix_ffi.Schema("item STRING"), [{"item": "lamp"}]).ipc
    assert memoryview(view.obj).readonly
    assert not pyarrow.py_buffer(view.obj).is_mutable
    with pytest.raises(TypeError):
        ctypes.c_char.from_buffer(view.obj)
    with pytest.raises(BufferError):
        ffi.from_buffer(view.obj, require_writable=True)
    with pytest.raises(TypeError):
        type(view.obj)()

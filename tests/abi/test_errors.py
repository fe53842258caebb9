"""The exception class of each error kind."""

from __future__ import annotations

import pickle

import pytest

from nervix_ffi import Outcome
from nervix_ffi._native.marshal import ERROR_CLASSES
from nervix_ffi.enums import Disposition, ErrorKind
from nervix_ffi.errors import CommandFailed, Error, UncertainError


def test_each_kind_has_distinct_class() -> None:
    assert set(ERROR_CLASSES) == set(ErrorKind)
    assert len(set(ERROR_CLASSES.values())) == len(ErrorKind)


@pytest.mark.parametrize(
    ("kind", "builtin"),
    [
        (ErrorKind.CONNECT, ConnectionError),
        (ErrorKind.DEADLINE, TimeoutError),
        (ErrorKind.INVALID_ARGUMENT, ValueError),
        (ErrorKind.TYPE, TypeError),
    ],
)
def test_builtin_base_classes(kind: ErrorKind, builtin: type[Exception]) -> None:
    assert issubclass(ERROR_CLASSES[kind], builtin)
    assert issubclass(ERROR_CLASSES[kind], Error)


def test_errors_survive_pickling() -> None:
    error = UncertainError("message")
    error.reference = "reference-1"
    restored = pickle.loads(pickle.dumps(error))
    assert (type(restored), str(restored), restored.reference) == (
        UncertainError,
        "message",
        "reference-1",
    )
    failed = CommandFailed(Outcome(Disposition.FAILED, "no", "reference-1"))
    assert str(pickle.loads(pickle.dumps(failed))) == str(failed)

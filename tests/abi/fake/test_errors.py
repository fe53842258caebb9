"""Library errors, failed commands and argument validation."""

from __future__ import annotations

import pytest

from nervix_ffi import Session, connect, errors
from nervix_ffi._native.marshal import ERROR_CLASSES
from nervix_ffi.enums import Disposition, ErrorKind, OpenRefusal
from tests.abi.fake.support import REFERENCE, URI, fake, receive_rows


@pytest.mark.parametrize("kind", list(ErrorKind))
def test_error_class_and_attributes(session: Session, kind: ErrorKind) -> None:
    query = f"error {kind.value}"
    with pytest.raises(errors.Error) as caught:
        session.execute(query)
    if kind.name in ("DEADLINE", "CANCELLED", "PROTOCOL", "CLOSED"):
        assert caught.type.__bases__ == (ERROR_CLASSES[kind], errors.UncertainError)
    else:
        assert caught.type is ERROR_CLASSES[kind]
    assert (caught.value.reference, caught.value.execution.query) == (REFERENCE, query)
    assert (caught.value.refusal is OpenRefusal.DOMAIN_STOPPED) == (kind is ErrorKind.REJECTED)


def test_unknown_enum_values(session: Session) -> None:
    with pytest.raises(errors.Error) as caught:
        session.execute("error 200")
    assert caught.type is errors.Error
    assert session.execute("end 77", check=False).disposition == 77


@pytest.mark.rule("B-1", "N-2", "N-3")
@pytest.mark.parametrize("kind", [ErrorKind.UNCERTAIN, ErrorKind.DEADLINE, ErrorKind.CANCELLED])
def test_execution_can_be_rerun_after_error(session: Session, kind: ErrorKind) -> None:
    with pytest.raises(errors.Error) as first:
        session.execute(f"error {kind.value}")
    calls = fake.fake_executed()
    with pytest.raises(first.type) as second:
        first.value.execution.run()
    assert second.value.execution is first.value.execution
    assert fake.fake_executed() == calls + 1


@pytest.mark.parametrize(
    ("disposition", "error_class"),
    [
        (Disposition.OUTCOME_UNKNOWN, errors.UncertainError),
        (Disposition.EXECUTION_REFERENCE_EXPIRED, errors.ReferenceExpired),
    ],
)
def test_uncertain_dispositions(
    session: Session, disposition: Disposition, error_class: type
) -> None:
    with pytest.raises(error_class) as caught:
        session.execute(f"end {disposition.value}")
    error = caught.value
    assert isinstance(error, errors.UncertainError)
    assert not isinstance(error, errors.CommandFailed)
    assert error.reference == REFERENCE
    assert error.outcome.disposition is disposition


def test_unchecked_failure_returns_outcome(session: Session) -> None:
    for disposition in (Disposition.FAILED, Disposition.EXECUTION_REFERENCE_EXPIRED):
        outcome = session.execute(f"end {disposition.value}", check=False)
        assert outcome.disposition is disposition
        assert not outcome.completed


def test_failed_command_renders_diagnostics(session: Session) -> None:
    with pytest.raises(errors.CommandFailed, match="a message") as caught:
        session.execute("fail here")
    assert str(caught.value).endswith("\nunexpected word\n1 | fail here\n  |      ^^^^\nno span")
    assert [diagnostic.span for diagnostic in caught.value.outcome.diagnostics] == [(5, 9), None]


def test_type_error_names_argument(session: Session) -> None:
    for call, name in (
        (lambda: connect(5), "server"),
        (lambda: connect(URI, domain=5), "domain"),
        (lambda: connect(URI, username=5, password="x"), "username"),
        (lambda: session.execute(5), "command|query"),
        (lambda: session.execute(b"x"), "command|query"),
        (lambda: session.execute("x", timeout="5"), "timeout"),
        (lambda: session.subscribe(5), "source"),
        (lambda: session.suggest(5), "text"),
        (lambda: session.suggest("x", continuation=5), "continuation"),
    ):
        with pytest.raises(TypeError, match=name):
            call()


def test_invalid_arguments(session: Session) -> None:
    with pytest.raises(errors.InvalidArgumentError, match="surrogate"):
        session.execute("a\ud800")
    with pytest.raises(errors.InvalidArgumentError, match="cursor"):
        session.suggest("x", 2)
    for column in (3, -1, "none"):
        with pytest.raises(errors.InvalidArgumentError, match="id, name, secret"):
            receive_rows(session).column(column)
    with pytest.raises(errors.UnsupportedError):
        connect([URI, "http://other"])
    with pytest.raises(errors.UnsupportedError):
        connect(URI, retry_timeout=1)
    assert session.execute("x").completed

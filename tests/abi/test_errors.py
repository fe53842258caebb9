"""One exception class an error kind."""

from __future__ import annotations

import pickle
import subprocess
from collections.abc import Callable

import pytest

from nervix_ffi import Outcome
from nervix_ffi.enums import Disposition, ErrorKind
from nervix_ffi.errors import ERROR_CLASSES, CommandFailed, Error, UncertainError

Run = Callable[[str], subprocess.CompletedProcess[str]]


def test_every_kind_has_a_class_of_its_own() -> None:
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
def test_a_kind_that_python_has_a_word_for_is_that_too(
    kind: ErrorKind, builtin: type[Exception]
) -> None:
    assert issubclass(ERROR_CLASSES[kind], builtin)
    assert issubclass(ERROR_CLASSES[kind], Error)


def test_each_kind_is_raised_as_its_class(with_fake: Run) -> None:
    with_fake(
        """
        from nervix_ffi.errors import ERROR_CLASSES
        with connect("http://fake") as session:
            for kind in ErrorKind:
                try:
                    session.execute(f"error {kind.value}")
                except Error as failure:
                    assert type(failure) is ERROR_CLASSES[kind], failure
                    assert failure.reference == "reference-1" and failure.execution.query == f"error {kind.value}"
                    assert (failure.refusal is OpenRefusal.DOMAIN_STOPPED) == (kind is ErrorKind.REJECTED)
                else:
                    raise AssertionError(kind)
            try:
                session.execute("error 200")
            except Error as failure:
                assert type(failure) is Error
        nothing_is_left()
        """
    )


@pytest.mark.rule("B-1", "N-2", "N-3")
def test_an_error_after_which_a_command_may_have_happened_carries_its_execution(
    with_fake: Run,
) -> None:
    with_fake(
        """
        with connect("http://fake") as session:
            for kind in (ErrorKind.UNCERTAIN, ErrorKind.DEADLINE, ErrorKind.CANCELLED):
                try:
                    session.execute(f"error {kind.value}")
                except Error as failure:
                    assert failure.reference == "reference-1"
                    execution = failure.execution
            before = fake.fake_executed()
            try:
                execution.run()
            except CancelledError as again:
                assert again.execution is execution
            assert fake.fake_executed() == before + 1
        """
    )


def test_an_outcome_that_the_server_does_not_know_is_uncertain(with_fake: Run) -> None:
    with_fake(
        """
        with connect("http://fake") as session:
            try:
                session.execute("end 6")
            except UncertainError as failure:
                assert failure.reference == "reference-1" and failure.outcome.disposition is Disposition.OUTCOME_UNKNOWN
            try:
                session.execute("end 8")
            except ReferenceExpired as failure:
                assert failure.reference and failure.outcome.disposition is Disposition.EXECUTION_REFERENCE_EXPIRED
                assert isinstance(failure, UncertainError) and not isinstance(failure, CommandFailed)
            assert session.execute("end 8", check=False).disposition is Disposition.EXECUTION_REFERENCE_EXPIRED
            assert session.execute("end 77", check=False).disposition == 77
        """
    )


def test_a_failed_command_shows_the_diagnostic_under_the_statement(with_fake: Run) -> None:
    with_fake(
        r"""
        with connect("http://fake") as session:
            try:
                session.execute("fail here")
            except CommandFailed as failure:
                assert str(failure) == (
                    "the command ended FAILED: a message\nunexpected word\n1 | fail here\n  |      ^^^^\nno place in particular"
                ), str(failure)
                assert [remark.span for remark in failure.outcome.diagnostics] == [(5, 9), None]
            outcome = session.execute("fail here", check=False)
            assert outcome.disposition is Disposition.FAILED and not outcome.completed
        """
    )


def test_errors_survive_pickling() -> None:
    failure = UncertainError("what happened")
    failure.reference = "reference-1"
    again = pickle.loads(pickle.dumps(failure))
    assert (type(again), str(again), again.reference) == (
        UncertainError,
        "what happened",
        "reference-1",
    )
    failed = CommandFailed(Outcome(Disposition.FAILED, "no", "reference-1"))
    assert str(pickle.loads(pickle.dumps(failed))) == str(failed)

"""Timeouts, cancellation, and several readers of one session."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from typing import Any

import pytest

from nervix_ffi import CancelToken, InvalidArgumentError

Run = Callable[[str], subprocess.CompletedProcess[str]]


@pytest.mark.parametrize("timeout", [-1, float("nan"), float("-inf")])
def test_a_timeout_that_is_no_time_is_refused(timeout: float) -> None:
    with pytest.raises(InvalidArgumentError, match="seconds"):
        CancelToken(timeout)


@pytest.mark.parametrize("timeout", ["5", b"5", [], object()])
def test_a_timeout_that_is_no_number_is_named(timeout: Any) -> None:
    with pytest.raises(TypeError, match="timeout is a number of seconds or None, not "):
        CancelToken(timeout)


def test_arguments_of_a_wrong_type_are_named(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake", domain="lab")
        session.execute("rows s 1 3")
        event = session.next_event()
        for call, words in (
            (lambda: connect(5), "the server is text (str), or several texts, not int"),
            (lambda: connect("http://fake", domain=5), "the domain is text"),
            (lambda: connect("http://fake", username=5, password="x"), "the username is text"),
            (lambda: session.execute(5), "the command is text"),
            (lambda: session.execute("x", timeout="5"), "timeout is a number"),
            (lambda: session.subscribe(5), "source is the name"),
            (lambda: session.suggest(5), "the text to complete is text"),
            (lambda: session.suggest("x", continuation=5), "the continuation is text"),
        ):
            try:
                call()
            except TypeError as failure:
                assert words in str(failure), failure
            else:
                raise AssertionError(words)
        """
    )


def test_a_cancel_ends_every_call_it_was_given_to_and_sticks(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        cancel, ended = CancelToken(), []
        def waits(call):
            try:
                call()
            except CancelledError as failure:
                ended.append(failure.reference)
        calls = [lambda: session.execute("wait", cancel=cancel), lambda: session.next_event(cancel=cancel)]
        threads = [threading.Thread(target=waits, args=(call,)) for call in calls]
        for thread in threads:
            thread.start()
        until(lambda: fake.fake_waiting() == 2)
        cancel.trigger()
        for thread in threads:
            thread.join()
        waits(lambda: connect("http://wait", cancel=cancel))
        assert sorted(ended, key=str) == [None, None, "reference-1"], ended
        assert session.execute("x").completed
        session.close()
        nothing_is_left()
        """
    )


def test_a_command_with_a_triggered_token_ends_cancelled_and_names_its_reference(
    with_fake: Run,
) -> None:
    with_fake(
        """
        cancel = CancelToken()
        cancel.trigger()
        with connect("http://fake") as session:
            try:
                session.execute("x", cancel=cancel)
            except CancelledError as failure:
                assert failure.reference == failure.execution.reference == "reference-1"
                assert failure.execution.run().completed
        """
    )


def test_the_earlier_of_timeout_and_token_ends_a_call(with_fake: Run) -> None:
    with_fake(
        """
        with connect("http://fake") as session:
            for arguments in ({"timeout": 0}, {"timeout": 0.05}, {"cancel": CancelToken(0.05)}, {"timeout": 60, "cancel": CancelToken(0.05)},
                              {"timeout": 0.05, "cancel": CancelToken(60)}):
                for call in (session.next_event, lambda **given: session.execute("wait", **given)):
                    try:
                        call(**arguments)
                    except TimeoutError as failure:
                        assert isinstance(failure, DeadlineError)
                    else:
                        raise AssertionError(arguments)
        """
    )


@pytest.mark.rule("S-5", "B-7")
def test_each_kind_of_event_has_a_class(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        session.execute("CREATE SUBSCRIPTION s TO r;")
        kinds = ("rows", "lost", "skipped", "interrupted", "failed", "unheard", "overflow", "ended")
        for count, kind in enumerate(kinds, 1):
            session.execute(f"{kind} s 1 {count}")
        seen = [session.next_event() for _ in kinds]
        assert [type(event).__name__ for event in seen] == [
            "Rows", "Gap", "Gap", "Gap", "Gap", "Gap", "Gap", "Ended"
        ], seen
        assert [event.kind for event in seen[1:7]] == [
            EventKind.DELIVERY_LOST, EventKind.ROWS_SKIPPED, EventKind.INTERRUPTED, EventKind.RESTORATION_FAILED, 99,
            EventKind.CONSUMER_OVERFLOW,
        ]
        assert [len(event.rows()) for event in seen] == [1, 0, 0, 0, 0, 0, 0, 0], "a loop need not ask for the kind"
        assert [seen[1].count, seen[2].count] == [2, 3]
        assert seen[2].cause is None and seen[6].count is None and seen[7].reason is None, "the fake has no extension"
        """
    )


def test_bad_arguments_are_refused_with_what_to_do(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        session.execute("rows s 1 3")
        event = session.next_event()
        for call, kind, words in (
            (lambda: session.execute("a\\ud800"), InvalidArgumentError, "surrogate"),
            (lambda: session.execute(b"x"), TypeError, "str"),
            (lambda: session.suggest("x", 2), InvalidArgumentError, "cursor"),
            (lambda: event.column(3), InvalidArgumentError, "id, name, secret"),
            (lambda: event.column(-1), InvalidArgumentError, "id, name, secret"),
            (lambda: event.column("none"), InvalidArgumentError, "id, name, secret"),
            (lambda: connect(["http://fake", "http://other"]), UnsupportedError, "bundled library"),
            (lambda: connect("http://fake", retry_timeout=1), UnsupportedError, "bundled library"),
        ):
            try:
                call()
            except kind as failure:
                assert words in str(failure), failure
            else:
                raise AssertionError(words)
        assert session.execute("x").completed
        """
    )


@pytest.mark.rule("R-4", "B-6")
def test_a_column_keeps_value_null_and_redacted_apart(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        session.execute("rows s 1 3")
        event = session.next_event()
        columns = [event.column(name) for name in event.schema.names]
        assert [column.states.tolist() for column in columns] == [[1, 1, 1], [1, 2, 1], [3, 3, 3]]
        assert columns[0].values.format == "I" and columns[0].to_list() == [1, 2, 3]
        assert columns[1].offsets[0].tolist() == [0, 3, 3, 6] and columns[1].values.tobytes() == "h\\u00e9h\\u00e9".encode()
        assert columns[1].to_list() == ["h\\u00e9", None, "h\\u00e9"] and columns[2].to_list() == [REDACTED] * 3
        assert all(column.states.readonly for column in columns)
        assert event.key == {"tenant": "acme"} and event.column("tenant", Part.BRANCH_KEY).to_list() == ["acme"]
        """
    )

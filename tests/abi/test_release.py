"""Every object is released exactly once, in any order of letting go. The names of the tests state the facts."""

from __future__ import annotations

import subprocess
from collections.abc import Callable

import pytest

Run = Callable[[str], subprocess.CompletedProcess[str]]

pytestmark = pytest.mark.rule("B-2", "B-3")


def test_closing_a_session_twice_frees_it_once(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        session.close()
        session.close()
        assert session.closed
        del session
        nothing_is_left()
        """
    )


def test_a_session_that_is_collected_is_freed(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        assert live() == {"session": 1}
        del session
        nothing_is_left()
        """
    )


def test_an_execution_keeps_its_session(with_fake: Run) -> None:
    with_fake(
        """
        execution = connect("http://fake").prepare("x")
        gc.collect()
        assert live() == {"session": 1, "execution": 1}
        assert execution.run().completed
        del execution
        nothing_is_left()
        """
    )


def test_outcomes_schemas_and_suggestions_leave_nothing_in_the_library(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        outcome, page = session.execute("CREATE SUBSCRIPTION s TO r;"), session.suggest("é wo")
        assert live() == {"session": 1}, live()
        session.close()
        nothing_is_left()
        assert outcome.subscription.schema.names == ("id", "name", "secret")
        assert page.items[0].apply("é wo") == "é word " and page.continuation == "more"
        """
    )


def test_what_failed_leaves_nothing_in_the_library(with_fake: Run) -> None:
    with_fake(
        """
        for arguments in ({"username": "half"}, {"password": "half"}):
            try:
                connect("http://fake", **arguments)
            except InvalidArgumentError:
                pass
        session = connect("http://fake")
        for call in (lambda: session.execute("error 9"), lambda: session.prepare(""), lambda: session.next_event(timeout=0)):
            try:
                call()
            except Error:
                pass
        session.close()
        nothing_is_left()
        """
    )


ROWS = """
session = connect("http://fake")
session.execute("rows s 1 3")
event = session.next_event()
"""


def test_rows_outlive_their_session(with_fake: Run) -> None:
    with_fake(
        ROWS
        + """
session.close()
del session
gc.collect()
assert event.rows()[0] == {"id": 1, "name": "h\\u00e9", "secret": REDACTED}
del event
nothing_is_left()
"""
    )


def test_a_frame_outlives_its_event(with_fake: Run) -> None:
    with_fake(
        ROWS
        + """
frame = event.frame
del event
session.close()
gc.collect()
assert live() == {"event": 1}, live()
assert frame.readonly and frame[4:8] == b"NXSM"
part = frame[4:8]
del frame
gc.collect()
assert live() == {"event": 1} and part == b"NXSM"
thread = threading.Thread(target=part.release)
thread.start()
thread.join()
del part, session
nothing_is_left()
"""
    )


def test_columns_outlive_their_event(with_fake: Run) -> None:
    with_fake(
        ROWS
        + """
column = event.column("id")
session.close()
del event, session
nothing_is_left()
assert column.values.tolist() == [1, 2, 3]
"""
    )


def test_using_what_was_closed_raises_closed(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        execution = session.prepare("x")
        calls = [
            execution.run, lambda: session.execute("x"), lambda: session.prepare("x"), session.next_event, lambda: session.suggest("x")
        ]
        session.close()
        for call in calls:
            try:
                call()
            except ClosedError:
                continue
            raise AssertionError(call)
        del execution, calls, call
        nothing_is_left()
        """
    )


def test_a_session_closed_by_another_thread_ends_its_calls_and_the_last_one_out_frees_it(
    with_fake: Run,
) -> None:
    with_fake(
        """
        session = connect("http://fake")
        ended = []
        def waits(call):
            try:
                call()
            except Error as failure:
                ended.append((type(failure), failure.reference))
        threads = [
            threading.Thread(target=waits, args=(call,))
            for call in (lambda: session.execute("wait"), session.next_event, session.next_event, lambda: session.execute("wait"))
        ]
        for thread in threads:
            thread.start()
        until(lambda: fake.fake_waiting() == 4)
        session.close()
        for thread in threads:
            thread.join()
        assert sorted(ended, key=str) == sorted([(ClosedError, "reference-1")] * 2 + [(ClosedError, None)] * 2, key=str), ended
        del session, threads, thread
        nothing_is_left()
        """
    )


def test_many_events_read_and_dropped_leave_nothing(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        for _ in range(500):
            session.execute("rows s 1 3")
            event = session.next_event()
            event.rows(), event.frame
        del event
        assert live() == {"session": 1}, live()
        session.close()
        nothing_is_left()
        """
    )

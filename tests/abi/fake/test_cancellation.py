"""Timeouts and cancellation."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from nervix_ffi import CancelToken, Session, connect, errors
from tests.abi.fake.support import REFERENCE, wait_until_blocked


def test_token_cancels_current_and_later_calls(session: Session) -> None:
    cancel = CancelToken()
    with ThreadPoolExecutor(2) as pool:
        calls = [
            pool.submit(session.execute, "wait", cancel=cancel),
            pool.submit(session.next_event, cancel=cancel),
        ]
        wait_until_blocked(2)
        cancel.trigger()
        calls.append(pool.submit(connect, "http://wait", cancel=cancel))
    assert all(isinstance(call.exception(), errors.CancelledError) for call in calls)
    assert [call.exception().reference for call in calls] == [REFERENCE, None, None]
    assert session.execute("x").completed


def test_cancelled_command_can_be_rerun(session: Session) -> None:
    cancel = CancelToken()
    cancel.trigger()
    with pytest.raises(errors.CancelledError) as caught:
        session.execute("x", cancel=cancel)
    assert caught.value.reference == caught.value.execution.reference == REFERENCE
    assert caught.value.execution.run().completed


@pytest.mark.timeout(30)
@pytest.mark.parametrize(
    ("timeout", "token_timeout"), [(0, None), (0.05, None), (None, 0.05), (60, 0.05), (0.05, 60)]
)
def test_earlier_deadline_wins(
    session: Session, timeout: float | None, token_timeout: float | None
) -> None:
    cancel = None if token_timeout is None else CancelToken(token_timeout)
    for call in (session.next_event, partial(session.execute, "wait")):
        with pytest.raises(errors.DeadlineError):
            call(timeout=timeout, cancel=cancel)

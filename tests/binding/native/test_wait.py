"""Waits end on the event that they wait for. Only the main thread also wakes at intervals."""

from __future__ import annotations

import _thread
import asyncio
import logging
import math
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import aio
from nervix_ffi._native import waker
from nervix_ffi._native.call import Call, Pause
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    endpoints,
    eventually,
    publish,
    row_ids,
    wait,
)
from tests.support.programs import program, run_python


@pytest.fixture
def polls(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Whether each poll of a wait ended it."""
    results: list[bool] = []

    def record(poll: Callable[[Any], bool]) -> Callable[[Any], bool]:
        def recording_poll(state: Any) -> bool:
            results.append(done := poll(state))
            return done

        return recording_poll

    for kind in (Call, Pause):
        monkeypatch.setattr(kind, "poll", record(kind.poll))
    return results


@pytest.fixture
def on_log() -> Iterator[Callable[[Callable[[str], object]], None]]:
    """Calls a function with the message of each warning."""
    handler = logging.Handler(logging.WARNING)

    def install(function: Callable[[str], object]) -> None:
        handler.emit = lambda record: function(record.getMessage())
        logging.getLogger("nervix_ffi").addHandler(handler)

    yield install
    logging.getLogger("nervix_ffi").removeHandler(handler)


def notify(node: LoopbackNode, message: str) -> None:
    node.control("notice", level="Warning", message=message)


@pytest.mark.usefixtures("each_api")
@pytest.mark.parametrize("method", ["next_event", "next_notice"])
class TestIdleWait:
    def start(self, polls: list[bool], call: Callable[[], object]) -> BackgroundCall[object]:
        polls.clear()
        waiting = BackgroundCall(call)
        eventually(lambda: polls)
        return waiting

    def test_does_not_poll(
        self, node: LoopbackNode, polls: list[bool], method: str, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        # On Windows, time.monotonic can lag by 15 ms, which adds short sleeps at the deadline.
        monkeypatch.setattr("nervix_ffi._native.deadline._clock.now", time.perf_counter)
        with connect(node) as session:
            call = partial(getattr(session, method), timeout=0.4, cancel=nervix_ffi.CancelToken())
            polls.clear()
            with pytest.raises(nervix_ffi.DeadlineError):
                BackgroundCall(call).result()
        assert len(polls) <= 4

    def test_ends_on_cancel(self, node: LoopbackNode, polls: list[bool], method: str) -> None:
        cancel = nervix_ffi.CancelToken()
        with connect(node) as session:
            waiting = self.start(polls, lambda: getattr(session, method)(cancel=cancel))
            cancel.trigger()
            with pytest.raises(nervix_ffi.CancelledError):
                waiting.result()
        assert not cancel._waiters

    def test_ends_on_close(self, node: LoopbackNode, polls: list[bool], method: str) -> None:
        with connect(node) as session:
            waiting = self.start(polls, getattr(session, method))
        with pytest.raises(nervix_ffi.ClosedError):
            waiting.result()
        wait(node, sessions={"exactly": 0})


@pytest.mark.usefixtures("each_api")
def test_waiting_call_logs_records(node: LoopbackNode, polls: list[bool], on_log: Any) -> None:
    messages: SimpleQueue[str] = SimpleQueue()
    on_log(messages.put)
    with connect(node) as session:
        polls.clear()
        BackgroundCall(session.next_event)
        eventually(lambda: polls)
        for text in ("first", "second"):
            notify(node, text)
            assert messages.get(timeout=TIMEOUT_S) == f"server notice: {text}"


@pytest.mark.parametrize("method", ["send", "flush"])
def test_pending_batch_is_logged_while_its_caller_waits(on_log: Any, method: str) -> None:
    cancel = nervix_ffi.CancelToken()
    on_log(lambda message: "has been pending" in message and cancel.trigger())
    graph = endpoints.GRAPH.replace("ACK TIMEOUT 60s", "ACK TIMEOUT 100ms")
    with LoopbackNode(load=graph) as node, connect(node) as session:
        gated = endpoints.producer(session, "gated")
        call = partial(gated.send, endpoints.rows(1))
        if method == "flush":
            gated.submit(endpoints.rows(1))
            call = partial(gated.flush)
        with pytest.raises(nervix_ffi.CancelledError):
            call(timeout=TIMEOUT_S, cancel=cancel)
        with endpoints.consumer(session) as out:
            out.next(timeout=TIMEOUT_S).ack()
        gated.close()


def test_progress_is_reported_during_the_wait(node: LoopbackNode, tmp_path: Path) -> None:
    def cancel_when_sent(done: int, total: int) -> None:
        if done == total:
            cancel.trigger()

    cancel = nervix_ffi.CancelToken()
    (tmp_path / "prices.csv").write_text("a")
    with connect(node) as session:
        session.execute("CREATE RESOURCE prices;")
        node.control("call", kind="UploadResource", hold=True, execute=True)
        upload = session.prepare("UPLOAD RESOURCE prices VERSION $1;", [str(tmp_path)])
        with pytest.raises(nervix_ffi.CancelledError):
            upload.run(progress=cancel_when_sent, timeout=TIMEOUT_S, cancel=cancel)


def fail(_: str) -> None:
    raise ZeroDivisionError


@pytest.mark.parametrize(
    "read",
    [
        lambda session: session.next_event(timeout=TIMEOUT_S),
        lambda session: session.next_notice(timeout=TIMEOUT_S),
        lambda session: eventually(lambda: not session.stats()),
    ],
    ids=["next_event", "next_notice", "stats"],
)
def test_exception_while_logging_does_not_keep_the_session(
    node: LoopbackNode, on_log: Any, read: Callable[[nervix_ffi.Session], object]
) -> None:
    with connect(node) as session:
        on_log(fail)
        notify(node, "hello")
        with pytest.raises(ZeroDivisionError) as raised:
            read(session)
    wait(node, sessions={"exactly": 0})
    assert raised.value.__traceback__ is not None


@pytest.mark.usefixtures("each_api")
def test_exception_while_logging_does_not_prevent_closing_a_producer(on_log: Any) -> None:
    with LoopbackNode(load=endpoints.GRAPH) as node:
        with connect(node) as session:
            gated = endpoints.producer(session, "gated")
            gated.submit(endpoints.rows(1))
            on_log(fail)
            with pytest.raises(ZeroDivisionError):
                gated.close(timeout=0)
        wait(node, sessions={"exactly": 0})


def test_exception_while_logging_does_not_prevent_closing_a_session(
    node: LoopbackNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    session = connect(node)
    monkeypatch.setattr(session._handle.log, "read", partial(fail, "a record"))
    with pytest.raises(ZeroDivisionError):
        session.close()
    assert session.closed


def test_exception_in_an_idle_loop_does_not_keep_the_session(
    node: LoopbackNode, on_log: Any
) -> None:
    async def main() -> BaseException:
        reports: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, report: reports.put_nowait(report))
        async with aio.connect(node.uri, domain=DOMAIN):
            on_log(fail)
            notify(node, "hello")
            error: BaseException = (await asyncio.wait_for(reports.get(), TIMEOUT_S))["exception"]
        return error

    error = asyncio.run(main())
    wait(node, sessions={"exactly": 0})
    assert isinstance(error, ZeroDivisionError)
    assert error.__traceback__ is not None


@pytest.mark.usefixtures("each_api")
def test_each_notice_wakes_a_reader(node: LoopbackNode) -> None:
    with connect(node) as session:
        BackgroundCall(session.next_event)  # It competes for the records.
        readers = [BackgroundCall(session.next_notice) for _ in range(8)]
        for number in range(8):
            notify(node, str(number))
        assert sorted(int(reader.result().message) for reader in readers) == list(range(8))


def test_idle_loop_logs_records(node: LoopbackNode, on_log: Any) -> None:
    async def main() -> None:
        messages: asyncio.Queue[str] = asyncio.Queue()
        on_log(messages.put_nowait)
        session = await aio.connect(node.uri, domain=DOMAIN)
        for text in ("first", "second"):
            notify(node, text)
            assert await asyncio.wait_for(messages.get(), TIMEOUT_S) == f"server notice: {text}"
        del session
        wait(node, sessions={"exactly": 0})

    asyncio.run(main())


def test_log_handler_can_make_calls(node: LoopbackNode, on_log: Any) -> None:
    with connect(node) as session, session.subscribe("readings") as readings:

        def handle(_: str) -> None:
            publish(node, 1)
            session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)

        on_log(handle)
        notify(node, "hello")
        assert row_ids(readings.next(timeout=TIMEOUT_S)) == [1]


def test_error_in_a_log_handler_is_not_the_error_of_the_call(
    node: LoopbackNode, on_log: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    with connect(node) as session:
        on_log(lambda _: session.next_event(timeout=0))
        notify(node, "hello")
        assert session.next_notice(timeout=TIMEOUT_S).message == "hello"
    assert "DeadlineError" in capsys.readouterr().err


def test_interrupted_log_handler_loses_no_other_record(node: LoopbackNode, on_log: Any) -> None:
    messages = []

    def interrupt(message: str) -> None:
        messages.append(message.removeprefix("server notice: "))
        raise KeyboardInterrupt

    with connect(node) as session:
        on_log(interrupt)
        for text in "abc":
            notify(node, text)
        for _ in "abc":
            with pytest.raises(KeyboardInterrupt):
                session.next_event(timeout=TIMEOUT_S)
        assert messages == [notice.message for notice in session.notices()] == list("abc")


def test_signal_handler_can_wait_during_a_wait(node: LoopbackNode, polls: list[bool]) -> None:
    def handle(*_: object) -> None:
        publish(node, 1)
        with suppress(nervix_ffi.DeadlineError):
            session.next_event(timeout=3 * waker.SIGNAL_DELAY_S)

    def interrupt() -> None:
        eventually(lambda: polls)
        _thread.interrupt_main()  # Like Ctrl-C on Windows, this interrupts no system call.

    previous = signal.signal(signal.SIGINT, handle)
    try:
        with connect(node) as session, session.subscribe("readings") as readings:
            polls.clear()
            BackgroundCall(interrupt)
            assert row_ids(readings.next()) == [1]
    finally:
        signal.signal(signal.SIGINT, previous)


def test_main_thread_sleeps_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(signal, "set_wakeup_fd")
    monkeypatch.delattr(waker.Waker, "descriptor")
    waker.Waker().sleep(math.inf)


@pytest.mark.unix
@pytest.mark.parametrize("way", ["main thread", "thread", "gevent", "asyncio"])
def test_calls_finish_without_descriptors(way: str) -> None:
    result = run_python(program("binding/without_descriptors"), way)
    assert (result.returncode, result.stderr) == (0, "")


def test_calls_reuse_their_token(node: LoopbackNode, monkeypatch: pytest.MonkeyPatch) -> None:
    with connect(node) as session:
        monkeypatch.delattr(waker.Waker, "new_token")
        for _ in range(3):
            session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
        monkeypatch.undo()


def test_timeout_expires_while_time_is_frozen(
    node: LoopbackNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    with connect(node) as session:
        monkeypatch.setattr(time, "monotonic", lambda: 0.0)
        with pytest.raises(nervix_ffi.DeadlineError):
            session.next_event(timeout=0.01)


@pytest.mark.unix
@pytest.mark.parametrize("name", ["gevent_outage", "fork_in_handler"])
def test_program(name: str) -> None:
    result = run_python("-Wignore::DeprecationWarning", program(f"binding/{name}"))
    assert (result.returncode, result.stderr) == (0, "")

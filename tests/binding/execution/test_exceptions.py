"""The attributes that a command adds to the exception that ends it."""

from __future__ import annotations

import asyncio
import copy
import pickle
from dataclasses import dataclass

import pytest

import nervix_ffi
from nervix_ffi import aio
from nervix_ffi._native.call import Call
from nervix_ffi.testing import LoopbackNode

QUERY = "SHOW CLUSTER STATUS;"


@dataclass(frozen=True)
class FrozenError(Exception):
    pass


class OwnExit(SystemExit):
    reference = "order 7"


@pytest.fixture(params=["blocking", "asyncio"])
def interrupt(request: pytest.FixtureRequest, node: LoopbackNode):
    """Raises an exception inside a command's wait, and returns the execution."""

    async def run(error: BaseException):
        def fail(_: Call) -> None:
            raise error

        is_async = request.param == "asyncio" or isinstance(error, asyncio.CancelledError)
        session = await aio.connect(node.uri) if is_async else nervix_ffi.connect(node.uri)
        execution = session.prepare(QUERY)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Call, "poll", fail)
            with pytest.raises(type(error)):
                await execution.run() if is_async else execution.run()
        return execution

    return lambda error: asyncio.run(run(error))


@pytest.mark.rule("B-1")
@pytest.mark.parametrize(
    "kind", [KeyboardInterrupt, SystemExit, asyncio.CancelledError, nervix_ffi.DeadlineError]
)
def test_interruption_carries_the_execution(interrupt, kind: type[BaseException]) -> None:
    error = kind("why")
    error.note = 1
    for _ in range(2):  # An instance can be raised again.
        execution = interrupt(error)
        assert (error.execution, error.reference) == (execution, execution.reference)
    assert isinstance(error, kind)
    for clone in (pickle.loads(pickle.dumps(error)), copy.deepcopy(error)):
        assert (type(clone), clone.args, clone.note) == (type(error), ("why",), 1)
        assert (clone.execution, clone.reference) == (None, execution.reference)


@pytest.mark.parametrize("kind", [TimeoutError, FrozenError, OwnExit])
def test_other_exception_is_unchanged(
    interrupt, kind: type[BaseException], caplog: pytest.LogCaptureFixture
) -> None:
    error = kind()
    execution = interrupt(error)
    assert vars(error) == {}
    assert execution.reference in caplog.text

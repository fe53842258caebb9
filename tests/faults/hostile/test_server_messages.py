"""Server messages are truncated and stripped of terminal control characters."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import Outcome, UncertainError
from nervix_ffi._sync.execution import command_error
from nervix_ffi.enums import Disposition
from nervix_ffi.errors import ReferenceExpired
from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S, connect, endpoints, node_with
from tests.support.endpoints import FIELDS

#: A very long message with a colour code, a bell, a line break and a bidi override.
EVIL = "that is why\x1b[31m\x07\r\nTraceback\u202e" + "x" * 300_000

CREATE = "CREATE SCHEMA made (id U32);"

node = node_with(endpoints.COMBINED_GRAPH)


def execute(session: nervix_ffi.Session) -> object:
    return session.execute(CREATE, timeout=TIMEOUT_S)


def subscribe(session: nervix_ffi.Session) -> object:
    return session.subscribe("readings", timeout=TIMEOUT_S)


def open_producer(session: nervix_ffi.Session) -> object:
    return session.open_producer("quick", FIELDS, timeout=TIMEOUT_S)


def send(session: nervix_ffi.Session) -> object:
    return endpoints.producer(session).send(endpoints.rows(1), timeout=TIMEOUT_S)


def suggest(session: nervix_ffi.Session) -> object:
    return session.suggest("CREATE ", timeout=TIMEOUT_S)


#: (call, control request, expected error)
CASES: dict[
    str, tuple[Callable[[nervix_ffi.Session], object], dict[str, Any], type[nervix_ffi.Error]]
] = {
    "expired": (
        execute,
        {"do": "disposition", "disposition": "ExecutionReferenceExpired"},
        ReferenceExpired,
    ),
    "taken-over": (
        execute,
        {"do": "disposition", "disposition": "TransactionTakenOver", "transaction_id": "t"},
        nervix_ffi.Error,
    ),
    "failed": (subscribe, {"do": "refuse_subscribe"}, nervix_ffi.CommandFailed),
    "rejected": (
        execute,
        {"do": "reject", "kind": "CommandRequest", "reason": "InvalidRequest", "field": EVIL},
        nervix_ffi.RejectedError,
    ),
    "too-large": (
        execute,
        {"do": "reject", "kind": "CommandRequest", "reason": "ReplyTooLarge", "field": EVIL},
        UncertainError,
    ),
    "completions": (
        suggest,
        {"do": "reject", "kind": "SuggestRequest", "reason": "UnsupportedValue", "field": EVIL},
        nervix_ffi.RejectedError,
    ),
    "open": (
        open_producer,
        {"do": "answer", "kind": "OpenIngestorRequest", "with": "IngestorNotFound"},
        nervix_ffi.RejectedError,
    ),
    "batch": (
        send,
        {"do": "answer", "kind": "SubmitBatchRequest", "with": "Rejected"},
        nervix_ffi.errors.ProcessingFailed,
    ),
}


@pytest.mark.rule("B-1", "C-7")
@pytest.mark.parametrize("name", CASES)
def test_server_message_is_sanitized(node: LoopbackNode, name: str) -> None:
    call, control, kind = CASES[name]
    with connect(node) as session:
        arguments = dict(control)
        node.control(arguments.pop("do"), count=1, message=EVIL, **arguments)
        with pytest.raises(kind) as caught:
            call(session)
    text = str(caught.value)
    assert len(text) < 6000
    assert all(line.isprintable() for line in text.split("\n"))
    assert "that is why" in text


@pytest.mark.rule("B-1", "E-4")
@pytest.mark.parametrize(
    "disposition", [Disposition.OUTCOME_UNKNOWN, Disposition.EXECUTION_REFERENCE_EXPIRED]
)
def test_uncertain_error_is_one_line(session: nervix_ffi.Session, disposition: Disposition) -> None:
    error = command_error(Outcome(disposition, EVIL))
    assert isinstance(error, UncertainError)
    assert error.outcome is not None
    assert error.outcome.message == EVIL, "the attribute must keep the full message"
    assert str(error).isprintable()
    assert "that is why" in str(error)
    assert len(str(error)) < 5000

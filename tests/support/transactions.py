"""Statements and helpers shared by the transaction tests."""

from __future__ import annotations

from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackError, LoopbackNode
from tests.support import DOMAIN, TIMEOUT_S, counts, timeouts_paused, was_refused

SCHEMA = "CREATE SCHEMA made (id U32);"
RELAY = "CREATE RELAY made_rows SCHEMA made UNBRANCHED;"
#: A command to run after the transaction block.
LATER = "CREATE SCHEMA later (id U32);"


def exists(node: LoopbackNode, model: str) -> bool:
    """Check through the control endpoint whether a model exists."""
    try:
        node.control("execute", domain=DOMAIN, statement=f"SHOW CREATE {model};")
    except nervix_ffi.testing.LoopbackError:
        return False
    return True


def transactions(node: LoopbackNode) -> list[dict[str, Any]]:
    return node.transactions()


def count_forbidden(node: LoopbackNode) -> dict[str, int]:
    """Count the requests that were not allowed in their session's transaction."""
    counters: dict[str, int] = counts(node)["forbidden_in_transaction"]
    return counters


def count_applied(node: LoopbackNode) -> dict[str, int]:
    """Count the committed statements by execution reference."""
    counters: dict[str, int] = counts(node)["applied"]
    return counters


def leave_unreverted(
    node: LoopbackNode, session: nervix_ffi.Session, domain: str | None = None
) -> nervix_ffi.Transaction:
    """Raise in a transaction block during an outage. The caller must end the outage."""
    with (  # noqa: PT012
        timeouts_paused(until=lambda: was_refused(node)),
        pytest.raises(ZeroDivisionError),
        session.transaction(domain, timeout=1.0) as tx,
    ):
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control("accept", mode="refuse")
        node.control("cut", how="abort")
        _ = 1 / 0
    assert not tx.finished
    return tx


def find_domains(node: LoopbackNode, model: str) -> list[str]:
    """Return the domains that contain a model."""

    def has(domain: str) -> bool:
        try:
            node.control("execute", domain=domain, statement=f"SHOW CREATE {model};")
        except LoopbackError:
            return False
        return True

    return [domain for domain in (DOMAIN, "annex") if has(domain)]


@pytest.fixture
def annex(node: LoopbackNode) -> str:
    """Create a second domain."""
    node.control("execute", statement="CREATE UNPACED DOMAIN annex;")
    return "annex"

"""The steps of a plan, and how they are described to the user."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, TypeAlias

from nervix_ffi._data.schema import Schema
from nervix_ffi._plan.outline import Outline
from nervix_ffi._plexus.statements import Statement
from nervix_ffi._util.text import printable_text
from nervix_ffi.errors import InvalidArgumentError

Action: TypeAlias = Literal["create", "alter", "drop", "run", "unchanged", "skip"]

#: The action for each verb. Any other statement is "run".
ACTIONS: dict[str, Action] = {"create": "create", "alter": "alter", "drop": "drop"}

_SIGNS = {"create": "+", "alter": "~", "drop": "-", "run": ">", "unchanged": "=", "skip": "="}


@dataclass(frozen=True)
class PlanStep:
    """The planned action for one statement.

    Attributes:
        statement: The statement and its line.
        domain: The domain that is selected when it runs.
        action: ``"create"``, ``"alter"``, ``"drop"`` or ``"run"``; ``"unchanged"`` if IF NOT
            EXISTS names something that exists; ``"skip"`` for a redundant START or STOP.
        checked: Whether the server has validated the statement.
        note: Why the statement is unchanged, skipped or not checked.
        warning: How an existing schema differs from the script, if it does.
    """

    statement: Statement
    domain: str | None
    action: Action
    checked: bool = False
    note: str = ""
    warning: str = ""

    def __str__(self) -> str:
        note = f"  ({self.note})" if self.note else ""
        warning = f"\n  warning: {self.warning}" if self.warning else ""
        return printable_text(f"{_SIGNS[self.action]} {self.statement}{note}{warning}")


def compare_fields(script: Outline, server: Outline) -> str:
    """Return a warning if two CREATE SCHEMA statements have different fields, else ""."""
    wanted, actual = _normalize(script.fields()), _normalize(server.fields())
    if wanted == actual:
        return ""
    return (
        f"{script.head.kind} {script.head.name} has the fields ({actual}) on the server, "
        f"but ({wanted}) in the script; use ALTER to change it"
    )


def _normalize(fields: str) -> str:
    try:
        return str(Schema(fields))
    except InvalidArgumentError:  # The types of a wire schema, or of a newer server.
        return " ".join(Outline(fields).all_words).removesuffix(" ,")

"""The cause that the progress bar of ``nervix load`` suggests for a stall."""

from __future__ import annotations

import io
from types import SimpleNamespace

import pytest
from rich.console import Console

from nervix_ffi.cli import _load


@pytest.mark.parametrize(("outcomes", "blamed"), [(False, "emitters"), (True, "not completed")])
def test_stalled_bar(monkeypatch: pytest.MonkeyPatch, outcomes: bool, blamed: str) -> None:
    screen = io.StringIO()
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(_load, "err", Console(file=screen, force_terminal=True, width=200))
    monkeypatch.setattr(_load, "time", clock)
    monkeypatch.setattr(_load._Speed, "max_refresh", None)
    with _load._progress_bar("sales.csv") as progress:
        progress(10, None)
        if outcomes:
            clock.monotonic = lambda: _load.STALL_TIMEOUT_S
            progress(10, None)
        clock.monotonic = lambda: _load.STALL_TIMEOUT_S + 1
        if outcomes:
            progress(10, None)
    assert {word for word in ("emitters", "not completed") if word in screen.getvalue()} == {blamed}

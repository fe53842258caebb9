"""A pytest plugin that prints the files that pytest would collect, without importing them."""

from __future__ import annotations

import pytest


def pytest_make_collect_report(collector: pytest.Collector) -> pytest.CollectReport | None:
    if not isinstance(collector, pytest.Module):
        return None
    return pytest.CollectReport(collector.nodeid, "passed", None, [])


def pytest_collectstart(collector: pytest.Collector) -> None:
    print(collector.nodeid)

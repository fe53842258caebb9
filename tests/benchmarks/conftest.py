"""Benchmark the package against its peers. Each `compare` call adds a row to the final table."""

from __future__ import annotations

from collections.abc import Callable
from statistics import median, quantiles
from typing import Any, NamedTuple

import pytest

from tests.benchmarks.support import Cost, Sample

#: Display scales for each unit, largest first.
UNITS = {
    "s": [(" s", 1.0), (" ms", 1e-3), (" µs", 1e-6), (" ns", 1e-9)],
    "B": [(" MiB", 1024.0**2), (" KiB", 1024.0), (" B", 1.0)],
    "": [("", 1.0)],
}


class Line(NamedTuple):
    """The results of one comparison."""

    label: str
    ours: list[Cost | float]
    peer: str
    theirs: list[Cost | float]
    goal: str
    unit: str

    def cells(self) -> list[str]:
        """Format the table row."""
        ours, our_cpu = split(self.ours)
        theirs, their_cpu = split(self.theirs)
        return [
            self.label,
            spread(ours, self.unit),
            spread(our_cpu, "s"),
            self.peer,
            spread(theirs, self.unit),
            spread(their_cpu, "s"),
            spread([their / our for our, their in zip(ours, theirs)]),
            self.goal,
        ]


LINES: list[Line] = []


def split(samples: list[Cost | float]) -> tuple[list[float], list[float]]:
    """Return the values of the samples, and their CPU times if they have any."""
    values = [sample.wall if isinstance(sample, Cost) else sample for sample in samples]
    return values, [sample.cpu for sample in samples if isinstance(sample, Cost)]


def spread(values: list[float], unit: str = "") -> str:
    """Format the median, with the quartiles in brackets."""
    if not values:
        return ""
    middle = median(values)
    name, size = next((step for step in UNITS[unit] if middle >= step[1]), UNITS[unit][-1])
    texts = [
        f"{value / size:.{2 if not unit else 1 if middle < 100 * size else 0}f}"
        for value in (middle, *quartiles(values))
    ]
    return f"{texts[0]}{name}" + (f" ({texts[1]} to {texts[2]})" if len(texts) > 1 else "")


def quartiles(values: list[float]) -> list[float]:
    """Return the first and third quartiles, if there are enough values."""
    return quantiles(values, n=4, method="inclusive")[::2] if len(values) > 2 else []


@pytest.fixture
def compare(benchmark: Any) -> Callable[..., None]:
    """Sample the package and its peer alternately, and record the results."""

    def run(
        label: str,
        ours: Sample,
        peer: str = "",
        theirs: Sample | None = None,
        *,
        goal: str = "",
        rounds: int = 15,
        unit: str = "s",
    ) -> None:
        line = Line(label, [], peer, [], goal, unit)
        sides = [(ours, line.ours)] + ([(theirs, line.theirs)] if theirs else [])
        for number in range(-1 if rounds > 1 else 0, rounds):
            for sample, samples in sides:
                value = sample()
                if number >= 0:  # The first round only warms up.
                    samples.append(value)
            sides.reverse()
        LINES.append(line)

    # pytest-benchmark only selects: it skips the tests that do not use its fixture.
    return lambda *arguments, **options: benchmark.pedantic(run, arguments, options)


def pytest_configure(config: pytest.Config) -> None:
    """Disable pytest-benchmark's own table, and report skip reasons."""
    config.option.benchmark_quiet = True
    config.option.reportchars += "s"
    config.addinivalue_line("filterwarnings", "ignore:Benchmark fixture was not used")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print the results as a Markdown table."""
    if not LINES:
        return
    terminalreporter.section("benchmarks")
    rows = [
        ["What", "Ours", "CPU", "Peer", "The peer's", "CPU", "Speed", "Goal"],
        *(line.cells() for line in LINES),
    ]
    widths = [max(map(len, column)) for column in zip(*rows)]
    rows.insert(1, ["-" * width for width in widths])
    for row in rows:
        terminalreporter.write_line(
            f"| {' | '.join(cell.ljust(width) for cell, width in zip(row, widths))} |"
        )
    terminalreporter.write_line("")
    terminalreporter.write_line(
        "Medians, and quartiles in brackets. CPU is the client's, in all its threads. "
        "Speed is the peer's wall time divided by ours."
    )

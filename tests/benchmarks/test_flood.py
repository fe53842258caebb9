"""Command latency while the node floods the client with rows that it never reads."""

from __future__ import annotations

import base64
from collections.abc import Callable

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.benchmarks.support import timed
from tests.support import DOMAIN, GRAPH, TIMEOUT_S, connect, counts, reading

#: Frame sizes in bytes.
SIZES = {"64 KiB": 64 << 10, "4 MiB": (4 << 20) - 4096, "tiny": 256}


@pytest.mark.parametrize("percentile", [50, 99])
@pytest.mark.parametrize("size", SIZES)
def test_latency_under_flood(compare: Callable[..., None], size: str, percentile: int) -> None:
    with (
        LoopbackNode(load=GRAPH) as node,
        connect(node) as session,
        session.subscribe("readings") as subscription,
    ):
        node.publish("readings", [reading(1, "x" * (SIZES[size] - 248))], domain=DOMAIN)
        event = subscription.next(timeout=TIMEOUT_S)
        assert isinstance(event, nervix_ffi.Rows)
        frame = base64.b64encode(event.frame).decode("ascii")
        number = counts(node)["sessions"]["list"][0]["id"]
        quiet = timed(
            lambda: session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S),
            calls=200,
            percentile=percentile,
        )

        def flooded() -> float:
            node.control("flood_frames", session=number, frames=[frame])
            try:
                return quiet()
            finally:
                assert node.control("flood_end", session=number)["sent"][0] > 20
                session.execute(
                    "SHOW CLUSTER STATUS;", timeout=TIMEOUT_S
                )  # Behind the last frame of the flood.

        statistic = "median" if percentile == 50 else "99th percentile"
        label = f"a command behind a flood of {size} frames, {statistic}"
        compare(label, flooded, "without the flood", quiet, rounds=5)

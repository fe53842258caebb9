"""Reading a subscription's rows as dicts. Both servers replay bytes that were encoded once."""

from __future__ import annotations

import base64
import json
import socket
import threading
from itertools import islice

import orjson
import pytest

from nervix_ffi.testing import LoopbackNode
from tests.benchmarks.support import graph, timed
from tests.support import TIMEOUT_S, counts


@pytest.mark.parametrize(
    ("event_rows", "events", "parser", "goal"),
    [
        (1, 10_000, json, "speed ≥ 1.1"),
        (1, 10_000, orjson, ""),
        (256, 200, json, "speed ≥ 8"),
        (256, 200, orjson, ""),
    ],
)
def test_rows(compare, event_rows, events, parser, goal):
    rows = [{"id": n, "value": n / 7} for n in range(1, event_rows + 1)]
    text = b"".join(orjson.dumps(row) + b"\n" for row in rows) * events
    count = event_rows * events
    mode = "r" if parser is json else "rb"  # What the parser reads fastest.

    def ours():
        node.control("flood_frames", session=session_id, frames=[frame], rounds=events)
        assert sum(1 for _ in islice(subscription.rows(), count)) == count

    def theirs():
        sending = threading.Thread(target=sender.sendall, args=[text])
        sending.start()
        assert sum(1 for _ in map(parser.loads, islice(lines, count))) == count
        sending.join()

    with (
        LoopbackNode(load=graph("id U32, value F64")) as node,
        node.connect() as session,
        session.subscribe("quiet") as subscription,
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as sender,
        listener.accept()[0] as receiver,
        receiver.makefile(mode) as lines,
    ):
        node.publish("quiet", rows)
        frame = base64.b64encode(subscription.next(timeout=TIMEOUT_S).frame).decode()
        session_id = counts(node)["sessions"]["list"][0]["id"]
        compare(
            f"a row from rows(), {event_rows} in an event",
            timed(ours, parts=count),
            f"JSON lines from a socket, with {parser.__name__}",
            timed(theirs, parts=count),
            goal=goal,
        )

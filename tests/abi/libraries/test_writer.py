"""The buffered writer behaves the same on every library."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support import TIMEOUT_S


@pytest.mark.parametrize("ordered", [False, True])
def test_writer_sends_each_valid_row_once(nervix: Any, session: Any, ordered: bool) -> None:
    rows = [{"item": "é\0" * n, "cents": n} for n in range(100)]
    fields = "item STRING, cents I64"
    with (
        session.open_consumer("ledger", fields) as consumer,
        session.open_producer("till", fields) as producer,
        producer.writer(batch_rows=3, buffer_batches=1, ordered=ordered) as writer,
    ):
        for row in rows:
            writer.write(row, timeout=TIMEOUT_S)
        for bad in ({"item": "\ud800"}, {"cents": 2**64}, {"cents": 1.5}, {"cents": None}):
            with pytest.raises(nervix.DataError):
                writer.write({**rows[0], **bad})
        writer.flush(timeout=TIMEOUT_S)
        received: list[Any] = []
        while len(received) < len(rows):
            delivery = consumer.next(timeout=TIMEOUT_S)
            received += delivery.rows()
            delivery.ack(timeout=TIMEOUT_S)
    assert received == rows
    assert writer.stats().completed == len(rows)

"""Batches in and out are the same through a library that has none of the extensions."""

from __future__ import annotations

from collections.abc import Callable

SCRIPT = """
    from nervix_ffi.testing import LoopbackNode
    class NotOurs:
        def __init__(self, batch):
            self.__arrow_c_array__ = batch.__arrow_c_array__
    GRAPH = '''
    CREATE UNPACED DOMAIN lab; USE lab;
    CREATE SCHEMA wide (id U32, small I8, large U64, f32v F32, f64v F64, flag BOOL, text STRING OPTIONAL, raw BYTES OPTIONAL,
      at DATETIME, tags VEC<STRING>, grid ARRAY<I16, 2, 2> OPTIONAL, spans VEC<ARRAY<DATETIME, 2>> OPTIONAL, flags VEC<BOOL>);
    CREATE RELAY wides SCHEMA wide UNBRANCHED;
    CREATE INGESTOR wide_in FROM CLIENT SCHEMA wide MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 10ms MAX 1s
      ON QUIESCE SUSPEND TIMESTAMP NOW TO wides INHERIT ALL FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
    CREATE EMITTER wide_out FROM wides TO CLIENT SCHEMA wide MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s
      RETRY POLICY BACKOFF 10ms MAX 1s INHERIT ALL BATCH MAX MESSAGES 64 MAX SIZE 1MiB FLUSH IMMEDIATE
      ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
    START;
    '''
    FIELDS = ("id U32, small I8, large U64, f32v F32, f64v F64, flag BOOL, text STRING OPTIONAL, raw BYTES OPTIONAL, at DATETIME, "
              "tags VEC<STRING>, grid ARRAY<I16, 2, 2> OPTIONAL, spans VEC<ARRAY<DATETIME, 2>> OPTIONAL, flags VEC<BOOL>")
    ROWS = [
        dict(id=1, small=-128, large=2**64 - 1, f32v=1.5, f64v=-0.0, flag=True, text=None, raw=b"\\x00\\xff", at=-1,
             tags=["h\\u00e9", ""], grid=[[1, -2], [3, 4]], spans=None, flags=[True, False]),
        dict(id=2, small=127, large=0, f32v=-0.0, f64v=5e-324, flag=False, text="a\\0b", raw=None, at=2**63 - 1, tags=[],
             grid=None, spans=[[1, 2], [3, 4]], flags=[]),
        dict(id=3, small=0, large=1, f32v=0.0, f64v=0.1, flag=True, text="", raw=b"", at=0, tags=["x"],
             grid=[[5, 6], [7, 8]], spans=[], flags=[False]),
    ]
    seen = []
    with LoopbackNode(load=GRAPH) as node, connect(node.uri, domain="lab", timeout=30) as session:
        producer = session.open_producer("wide_in", FIELDS, timeout=30)
        consumer = session.open_consumer("wide_out", FIELDS, timeout=30)
        for rows in (ROWS, []):
            batch = producer.batch(rows)
            assert batch.rows() == rows, batch.rows()
            seen += [bytes(batch.ipc), [batch.column(name).states.tolist() for name in batch.schema.names]]
        submission = producer.submit(ROWS, timeout=30)
        with consumer.next(timeout=30) as delivery:
            assert delivery.rows() == ROWS
            delivery.ack(timeout=30)
        assert submission.result(timeout=30).completed
        batch = producer.batch(ROWS)
        arrow_needs_the_extension(batch.to_arrow, batch.__arrow_c_array__, lambda: producer.batch(NotOurs(batch)))
        column = producer.batch(ROWS).column("spans")
        assert column.offsets[0].tolist() == [0, 0, 2, 2] and column.values.tolist() == [1, 2, 3, 4]
        assert column.to_list() == [None, [[1, 2], [3, 4]], []] and list(column.offsets) == [0]
        tags = producer.batch(ROWS).column("tags")
        assert tags.values.tobytes() == "h\\u00e9x".encode() and tags.offsets[1].tolist() == [0, 3, 3, 4]
    print(seen)
"""


def test_batches_are_the_same_without_extensions(
    same_without_extensions: Callable[[str], None],
) -> None:
    same_without_extensions(SCRIPT)

"""The ``io`` probe: a producer and a consumer across retries and a lost connection."""

from __future__ import annotations

import gc
import struct
import sys
from dataclasses import dataclass
from functools import partial
from typing import Any

from nervix_ffi import Batch, Consumer, Delivery, Producer, Submission, Timestamp
from nervix_ffi.conformance._checks import (
    TIMEOUT_S,
    ProbeSettings,
    Report,
    check,
    expect_cancelled,
    expect_deadline,
    expect_error,
)
from nervix_ffi.conformance._format import format_enum, format_field, format_rows
from nervix_ffi.errors import InterruptedReadError, InvalidArgumentError, RejectedError

INPUT_FIELDS = """
    id U32, tenant STRING, u8v U8, i8v I8, u16v U16, i16v I16, u32v U32, i32v I32, u64v U64,
    i64v I64, f32v F32, f64v F64, flag BOOL, text STRING OPTIONAL, raw BYTES OPTIONAL, at DATETIME,
    maybe I64 OPTIONAL, tags VEC<STRING>, grid ARRAY<I16, 2, 2>,
    spans VEC<ARRAY<DATETIME, 2>> OPTIONAL, secret STRING SENSITIVE"""
OUTPUT_FIELDS = f"{INPUT_FIELDS}, echo U32"
CREDIT_BYTES = 1024 * 1024


def probe_io(settings: ProbeSettings) -> Report:
    ingestor = settings["INGESTOR"]
    emitter = settings["EMITTER"]
    limits: dict[str, Any] = {"credit_bytes": CREDIT_BYTES, "timeout": TIMEOUT_S}
    with settings.connect() as session:
        for kind, call, name, fields in (
            ("producer", session.open_producer, ingestor, INPUT_FIELDS),
            ("consumer", session.open_consumer, emitter, OUTPUT_FIELDS),
        ):
            mismatched = fields.replace(" SENSITIVE", "")
            error = expect_error(RejectedError, call, name, mismatched, **limits)
            yield f"REFUSED {kind} {format_enum(error.refusal).replace('_', ' ')}"

        open_producer = partial(
            session.open_producer, ingestor, INPUT_FIELDS, credit_batches=2, **limits
        )
        consumer = session.open_consumer(emitter, OUTPUT_FIELDS, credit_batches=4, **limits)
        producer = open_producer()
        pair = _Endpoints(producer, consumer)
        yield from pair.report_contracts()
        yield "OPENED"
        expect_deadline(consumer.next)
        yield "NEXT deadline"
        expect_cancelled(consumer.next)
        yield "NEXT cancelled"
        yield from pair.report_wrong_schema()
        yield from pair.report_retry()
        yield from pair.report_rejection()
        yield from pair.report_credit()
        yield from pair.report_round_trip("fifth", 7)
        extra = open_producer()
        yield "PRODUCER extra opened"
        yield from _Endpoints(extra, consumer).report_lost_connection()
        yield from pair.report_round_trip("sixth", 9)
        yield (
            f"STATE producer={format_enum(producer.state)} extra={format_enum(extra.state)} "
            f"consumer={format_enum(consumer.state)}"
        )
        producer.close(timeout=TIMEOUT_S)
        consumer.close(timeout=TIMEOUT_S)
        yield "CLOSED completed"
    gc.collect()
    yield "CHECKS ok"
    yield "PASS"


@dataclass
class _Endpoints:
    """A producer, and the consumer that receives its rows."""

    producer: Producer
    consumer: Consumer

    def submit(self, *rows: dict[str, Any]) -> Submission:
        return self.producer.submit(list(rows), timeout=TIMEOUT_S)

    def next(self) -> Delivery:
        return self.consumer.next(timeout=TIMEOUT_S)

    def report_contracts(self) -> Report:
        consumer = self.consumer
        producer = self.producer
        yield (
            f"CONSUMER generation={consumer.generation} state={format_enum(consumer.state)} "
            f"{_format_policy(consumer)} "
            f"max={consumer.grant.max_batch_rows}/{consumer.grant.max_batch_bytes}"
        )
        for field in consumer.schema.fields:
            yield f"OUTPUT FIELD {format_field(field, field.type_name)}"
        yield (
            f"PRODUCER generation={producer.generation} state={format_enum(producer.state)} "
            f"admission={format_enum(producer.admission)} {_format_policy(producer)}"
        )
        for field in producer.schema.fields:
            yield f"INPUT FIELD {format_field(field, field.type_name)}"

    def report_wrong_schema(self) -> Report:
        batch = Batch.from_data(self.consumer.schema, [_plain_row(9) | {"echo": 9}])
        expect_error(InvalidArgumentError, self.producer.submit, batch, timeout=TIMEOUT_S)
        yield "SUBMIT invalid argument"
        yield _report_outcome(self.producer.submit(batch.ipc, timeout=TIMEOUT_S))

    def report_retry(self) -> Report:
        submission = self.submit(*_extreme_rows())
        yield "SUBMITTED first"
        delivery = self.next()
        branch = "none" if delivery.branch_fingerprint is None else len(delivery.branch_fingerprint)
        yield (
            f"DELIVERY relay={delivery.source_relay} members={len(delivery)} branch={branch} "
            f"identity={len(delivery.identity)} reference={len(delivery.reference)}"
        )
        check(self.producer.pending() == [submission], "the submission is not pending")
        yield f"PENDING first {'resolved' if submission.done() else 'unresolved'}"
        batch = delivery.batch()
        for row in format_rows(batch.column(name) for name in batch.schema.names):
            yield f"ROW {row}"
        yield f"RETRY {format_enum(delivery.retry(timeout=TIMEOUT_S, check=False))}"
        redelivery = self.next()
        check(redelivery.identity == delivery.identity, "a retry changed the identity")
        check(redelivery.reference != delivery.reference, "a retry kept the reference")
        check(redelivery.batch().ipc == batch.ipc, "a retry changed the batch")
        yield "REDELIVERED same identity new reference"
        yield _report_ack(delivery)
        yield _report_ack(redelivery)
        yield _report_outcome(submission)

    def report_rejection(self) -> Report:
        submission = self.submit(_plain_row(4))
        yield "SUBMITTED second"
        settlement = self.next().reject("not wanted", timeout=TIMEOUT_S, check=False)
        yield f"REJECT {format_enum(settlement)}"
        yield _report_outcome(submission)

    def report_credit(self) -> Report:
        third = self.submit(_plain_row(5))
        yield "SUBMITTED third"
        fourth = self.submit(_plain_row(6))
        yield "SUBMITTED fourth"
        expect_deadline(self.producer.submit, [_plain_row(7)])
        yield "SUBMIT deadline"
        yield _report_ack(self.next())
        yield _report_ack(self.next())
        yield _report_outcome(third)
        yield _report_outcome(fourth)

    def report_round_trip(self, label: str, number: int) -> Report:
        submission = self.submit(_plain_row(number))
        yield f"SUBMITTED {label}"
        yield _report_ack(self.next())
        yield _report_outcome(submission)

    def report_lost_connection(self) -> Report:
        submission = self.submit(_plain_row(8))
        delivery = self.next()
        yield "SUBMITTED held"
        yield "HOLDING"  # The harness cuts the connection here.
        expect_error(InterruptedReadError, self.next)
        yield "NEXT interrupted"
        expect_error(RejectedError, delivery.ack, timeout=TIMEOUT_S)
        yield "ACK expired"
        yield _report_outcome(submission)
        self.producer.close(timeout=TIMEOUT_S)
        yield "CLOSED extra producer"
        yield "WAITING restore"
        redelivery = self.next()
        check(redelivery.identity == delivery.identity, "reconnecting changed the identity")
        yield "REDELIVERED held same identity"
        yield _report_ack(redelivery)


def _format_policy(endpoint: Producer | Consumer) -> str:
    policy = endpoint.policy
    grant = endpoint.grant
    return (
        f"window={format_enum(policy.window)}/{policy.outstanding} "
        f"ack_timeout={policy.ack_timeout} credit={grant.batches}/{grant.bytes}"
    )


def _report_ack(delivery: Delivery) -> str:
    return f"ACK {format_enum(delivery.ack(timeout=TIMEOUT_S, check=False))}"


def _report_outcome(submission: Submission) -> str:
    outcome = submission.result(timeout=TIMEOUT_S, check=False)
    causes = (outcome.result, outcome.refusal, outcome.defect, outcome.failure, outcome.uncertainty)
    return "OUTCOME " + " ".join(format_enum(cause) for cause in causes if cause is not None)


def _plain_row(number: int) -> dict[str, Any]:
    return {
        "id": number,
        "tenant": "acme",
        **dict.fromkeys(("u8v", "u16v", "u32v"), 1),
        **dict.fromkeys(("i8v", "i16v", "i32v"), -1),
        "u64v": 2**53 + 1,
        "i64v": -(2**53 + 1),
        "f32v": 1.5,
        "f64v": 0.1,
        "flag": True,
        "text": None,
        "raw": None,
        "at": Timestamp(1),
        "maybe": 2**53,
        "tags": ["x"],
        "grid": [[-1, 1], [2, -2]],
        "spans": [],
        "secret": f"s{number}",
    }


def _extreme_rows() -> list[dict[str, Any]]:
    """Return rows with the boundary values of every type."""
    largest = {
        **{f"u{bits}v": 2**bits - 1 for bits in (8, 16, 32, 64)},
        **{f"i{bits}v": 2 ** (bits - 1) - 1 for bits in (8, 16, 32, 64)},
        "f32v": struct.unpack(">f", bytes.fromhex("7f7fffff"))[0],
        "f64v": sys.float_info.max,
        "text": "h\u00e9llo \u4e16\u754c \U0001f680",
        "raw": bytes.fromhex("00fffe8000"),
        "at": Timestamp(2**63 - 1),
        "maybe": None,
        "tags": ["a", "", "h\u00e9llo"],
        "grid": [[1, -2], [2**15 - 1, -(2**15)]],
        "spans": [[Timestamp(-(2**63)), Timestamp(2**63 - 1)]],
    }
    smallest = {
        **{f"u{bits}v": 0 for bits in (8, 16, 32, 64)},
        **{f"i{bits}v": -(2 ** (bits - 1)) for bits in (8, 16, 32, 64)},
        "f32v": -0.0,
        "f64v": 5e-324,
        "flag": False,
        "text": "a\0b",
        "raw": b"",
        "at": Timestamp(-(2**63)),
        "maybe": 0,
        "tags": [],
        "grid": [[0, 0], [0, 0]],
        "spans": None,
    }
    return [_plain_row(1) | largest, _plain_row(2) | smallest, _plain_row(3)]

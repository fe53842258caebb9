"""Rows as programs have them: with a UUID, a timestamp and a list, as dicts and as models."""

from __future__ import annotations

import dataclasses
import enum
import gc
import uuid
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from functools import partial

import confluent_kafka
import orjson
import pandas as pd
import pydantic
import pytest

from tests.benchmarks.support import script_server, timed
from tests.support import TIMEOUT_S, node_with
from tests.support.endpoints import ingestor

FIELDS = (
    "id STRING, at DATETIME, n I64, score F64, page STRING, who STRING OPTIONAL SENSITIVE, "
    "tags VEC<STRING>"
)
COUNT = 20_000

node = node_with(f"""
    CREATE UNPACED DOMAIN lab; USE lab;
    CREATE SCHEMA row ({FIELDS});
    CREATE RELAY quiet SCHEMA row UNBRANCHED;
    {ingestor("quick", "quiet", window="PARALLEL MAX 128")}
    START;
""")


class Page(enum.Enum):
    HOME = "/"


@dataclasses.dataclass
class Plain:
    id: str
    at: datetime
    n: int
    score: float
    page: str
    who: str | None
    tags: list[str]


class Model(pydantic.BaseModel):
    id: str
    at: datetime
    n: int
    score: float
    page: str
    who: str | None
    tags: list[str]


@pytest.fixture
def rows():
    first = datetime(2026, 1, 1, tzinfo=timezone.utc)
    return [
        {
            "id": str(uuid.UUID(int=n)),
            "at": first + timedelta(milliseconds=n),
            "n": n,
            "score": n / 7,
            "page": f"/p/{n}",
            "who": None if n % 3 else "u1",
            "tags": ["a", "bc"][: n % 3],
        }
        for n in range(COUNT)
    ]


@pytest.fixture
def producer(session):
    with session.open_producer("quick") as producer:
        yield producer


def per_row(call):
    """Return a sampler in which neither side pays for a full collection of the other's data."""
    measure = timed(call, parts=COUNT)

    def sample():
        gc.collect()
        gc.freeze()
        try:
            return measure()
        finally:
            gc.unfreeze()

    return sample


WRITES = {
    "a dict": (dict, 1.5),
    "a dict with a UUID": (lambda **row: row | {"id": uuid.UUID(row["id"])}, 1.0),
    "a dict with an enum": (lambda **row: row | {"page": Page.HOME}, 1.0),
    "a dataclass": (Plain, 1.2),
    "a pydantic model": (Model, 1.5),
}


@pytest.mark.parametrize("form", WRITES)
def test_write(compare, producer, rows, form):
    create, goal = WRITES[form]
    items = [create(**row) for row in rows]
    if create is Model:
        compare_writes(
            compare, producer, form, items, goal, Model.model_dump_json, "model_dump_json"
        )
    else:
        compare_writes(compare, producer, form, items, goal, orjson.dumps)


#: The changed value of row n, how the peer encodes it, and the goal.
CONVERTED = {
    "a Decimal": (lambda n: {"page": Decimal(n).scaleb(-2)}, str, 0.5),
    "a SecretStr": (
        lambda n: {"who": pydantic.SecretStr(str(n))},
        pydantic.SecretStr.get_secret_value,
        0.5,
    ),
    "a date": (lambda n: {"at": date.fromordinal(730_000 + n)}, None, 0.5),
    "a pandas Timestamp": (
        lambda n: {"at": pd.Timestamp(n, unit="s", tz="UTC")},
        pd.Timestamp.isoformat,
        0.5,
    ),
    "a nested dict": (lambda n: {"page": {"name": "lamp", "size": n}}, None, 0.2),
}


@pytest.mark.parametrize("value", CONVERTED)
def test_write_converted(compare, producer, rows, value):
    change, default, goal = CONVERTED[value]
    items = [row | change(row["n"]) for row in rows]
    encode = orjson.dumps if default is None else partial(orjson.dumps, default=default)
    compare_writes(compare, producer, f"a dict with {value}", items, goal, encode, cast=True)


def compare_writes(compare, producer, form, items, goal, encode, encoder="orjson", cast=False):
    def ours():
        for item in items:
            writer.write(item)
        writer.flush(timeout=TIMEOUT_S)

    def theirs():
        for item in items:
            kafka.produce("visits", encode(item))
        assert kafka.flush(TIMEOUT_S) == 0

    with script_server("kafka_mock") as port, producer.writer(cast=cast) as writer:
        kafka = confluent_kafka.Producer(
            {"bootstrap.servers": f"127.0.0.1:{port}", "acks": "all", "log_level": 0}
        )
        compare(
            f"real rows: write {form}",
            per_row(ours),
            f"confluent-kafka with {encoder}",
            per_row(theirs),
            goal=f"speed ≥ {goal}",
        )


def test_batch(compare, producer, rows):
    compare(
        "real rows: a batch from dicts",
        per_row(lambda: producer.batch(rows)),
        "orjson.dumps",
        per_row(lambda: orjson.dumps(rows)),
        goal="speed ≥ 0.6",
    )


def parse_dicts(text):
    parsed = orjson.loads(text)
    for row in parsed:
        row["at"] = datetime.fromisoformat(row["at"])
    return parsed


def parse_dataclasses(text):
    return [Plain(**row) for row in parse_dicts(text)]


READS = {
    "": ({}, "orjson.loads and fromisoformat", parse_dicts, 1.0),
    "datetimes=True": ({"datetimes": True}, "orjson.loads and fromisoformat", parse_dicts, 1.0),
    "dataclass": ({"model": Plain}, "the same, and the constructor", parse_dataclasses, 1.0),
    "pydantic model": (
        {"model": Model},
        "pydantic's validate_json",
        pydantic.TypeAdapter(list[Model]).validate_json,
        0.6,
    ),
}


@pytest.mark.parametrize("form", READS)
def test_read(compare, producer, rows, form):
    options, peer, parse, goal = READS[form]
    batch = producer.batch(rows)
    text = orjson.dumps(rows)
    compare(
        f"real rows: rows({form})",
        per_row(lambda: batch.rows(**options)),
        peer,
        per_row(lambda: parse(text)),
        goal=f"speed ≥ {goal}",
    )

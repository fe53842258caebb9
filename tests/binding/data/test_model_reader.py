"""A model is given every received value, or reading raises. What it does then is its affair."""

from __future__ import annotations

from dataclasses import KW_ONLY, InitVar, dataclass, field
from enum import Enum
from typing import Annotated, Any, TypedDict

import pydantic
import pytest
import sqlmodel
from pydantic import AliasChoices, AliasPath, BaseModel, Field

from nervix_ffi import Batch, DataError, Schema, TypeMismatchError
from tests.features.load.support import read

BATCH = Batch.from_data(Schema("a I64, b I64"), [{"a": 1, "b": 2}])


class OwnInit(BaseModel):
    def __init__(self, **values: Any) -> None:
        super().__init__(**values)


class Wrapped(BaseModel):
    @pydantic.model_validator(mode="wrap")
    @classmethod
    def wrap(cls, data: Any, handler: Any) -> Any:
        return handler(data)


class NoAliases(BaseModel, validate_by_alias=False, validate_by_name=True):
    pass


@pytest.mark.parametrize("base", [BaseModel, OwnInit, Wrapped, NoAliases, sqlmodel.SQLModel])
@pytest.mark.parametrize(
    "aliases",
    [("A", "B"), ("b", "a"), (AliasPath("x", 0), AliasPath("x", 1)), (AliasChoices("y", "z"), "B")],
)
def test_aliases(base: type[BaseModel], aliases: Any) -> None:
    fields: Any = {n: (int, Field(0, validation_alias=alias)) for n, alias in zip("ab", aliases)}
    (row,) = BATCH.rows(pydantic.create_model("Model", __base__=base, **fields))
    assert (row.a, row.b) == (1, 2)


def test_sqlmodel_table() -> None:
    class Record(sqlmodel.SQLModel, table=True):
        a: int = sqlmodel.Field(0, primary_key=True)
        b: int = sqlmodel.Field(0, alias="B")

    assert Batch.from_data(BATCH.schema, BATCH.rows(Record)).rows() == BATCH.rows()


class DropsKey(BaseModel):
    b: int = Field(default_factory=lambda: 7)

    @pydantic.model_validator(mode="before")
    @classmethod
    def drop(cls, _: Any) -> Any:
        return {}


class SharedAlias(BaseModel):
    a: int = Field(0, alias="n")
    b: int = Field(0, alias="n")


@dataclass
class Base:
    a: int


class NotDecorated(Base):
    b: int = 0


@dataclass
class InitOnly:
    _: KW_ONLY
    b: InitVar[int] = 0


@pydantic.dataclasses.dataclass
class PydanticInitOnly:
    b: int = Field(0, init_var=True)


@pytest.mark.parametrize("model", [DropsKey, SharedAlias, NotDecorated, InitOnly, PydanticInitOnly])
def test_default_never_replaces_a_value(model: type) -> None:
    with pytest.raises((DataError, TypeMismatchError), match=r"\bb\b"):
        BATCH.rows(model)


def test_validators_may_change_values() -> None:
    class Doubles(BaseModel):
        a: int = 1
        b: Annotated[int, pydantic.AfterValidator(lambda n: 2 * n)] = 0

    assert [row.model_dump() for row in BATCH.rows(Doubles)] == [{"a": 1, "b": 4}]


class BlankIsNone(BaseModel):
    note: Annotated[str | None, pydantic.BeforeValidator(lambda value: value.strip() or None)] = (
        None
    )


class Stripped(BaseModel, str_strip_whitespace=True):
    note: str = ""


@dataclass
class Normalised:
    note: str = ""

    def __post_init__(self) -> None:
        self.note = self.note.strip()


@pytest.mark.parametrize("model", [BlankIsNone, Stripped, Normalised])
def test_value_may_become_the_default(model: Any) -> None:
    rows = [{"note": "fragile"}, {"note": " "}]
    assert Batch.from_data(Schema("note STRING"), rows).rows(model) == [model(**r) for r in rows]


def test_subclass_of_a_pydantic_dataclass() -> None:
    @pydantic.dataclasses.dataclass
    class Parent:
        a: int = Field(0, alias="A")
        b: int = Field(0, exclude=True)

        @pydantic.computed_field  # type: ignore[prop-decorator]
        @property
        def total(self) -> int:
            return self.a + self.b

    class Child(Parent):
        pass

    assert Batch.from_data(Schema(Child), BATCH.rows(Child)).rows() == [{"a": 1, "total": 3}]


class DefinedFirst(BaseModel):
    a: Lookup


def test_annotation_may_name_a_later_class() -> None:
    assert BATCH.rows(DefinedFirst)[0].a is Lookup.ONE


class Lookup(Enum):
    ONE = 1

    @classmethod
    def _missing_(cls, _: object) -> Any:
        return next(iter(()))


@dataclass
class Codes:
    codes: list[Lookup] = field(default_factory=list)


@pytest.mark.parametrize("error", [StopIteration, StopAsyncIteration])
def test_end_of_iteration_shortens_nothing(error: type[Exception]) -> None:
    @dataclass
    class Reads:
        a: int

        def __post_init__(self) -> None:
            raise error

    class Sends(BaseModel):
        @pydantic.computed_field  # type: ignore[prop-decorator]
        @property
        def n(self) -> int:
            raise error

    with pytest.raises(DataError):
        BATCH.rows(Reads)
    with pytest.raises(DataError):
        Batch.from_data(Schema("codes VEC<I64>"), [{"codes": [1, 2]}]).rows(Codes)
    with pytest.raises(DataError):
        read(iter([{"n": [Sends()]}]), Schema("n VEC<STRING>"))


def test_excluded_fields_are_read_but_not_sent() -> None:
    class Model(BaseModel):
        a: int
        b: int = Field(0, exclude=True)

    assert str(Schema(Model)) == "a I64"
    assert Batch.from_data(Schema(Model), [Model(a=1, b=2)]).rows(Model) == [Model(a=1)]
    assert BATCH.rows(Model) == [Model(a=1, b=2)]
    with pytest.raises(TypeMismatchError):
        BATCH.rows(pydantic.create_model("Required", c=(int, Field(exclude=True))))


class Token(pydantic.SecretStr):
    pass


class Password(str):
    __slots__ = ()
    get_secret_value = str.__str__


@pytest.mark.parametrize(
    "secret", [pydantic.SecretStr("x"), Token("x"), Password("x"), pydantic.Secret[str]("x")]
)
def test_secret_needs_a_sensitive_field(secret: object) -> None:
    assert read(iter([{"n": secret}]), Schema("n STRING SENSITIVE")) == [{"n": "x"}]
    for kind, value in (("STRING", secret), ("VEC<STRING>", [secret]), ("STRING", {"k": secret})):
        with pytest.raises(DataError, match="not SENSITIVE"):
            read(iter([{"n": value}]), Schema(f"n {kind}"))


def test_typed_dict_reads_its_own_schema() -> None:
    class Partial(TypedDict, total=False):
        a: int
        b: int | None

    assert Batch.from_data(Schema(Partial), [{}]).rows(Partial) == [{"b": None}]

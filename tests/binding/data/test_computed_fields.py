"""Sending the computed, extra and excluded fields and the root values of pydantic models."""

import pydantic
import pytest

from nervix_ffi import Batch, Schema


class Sale(pydantic.BaseModel):
    cents: int

    @pydantic.computed_field
    def euros(self) -> float:
        return self.cents / 100


def test_computed_fields_are_sent() -> None:
    batch = Batch.from_data(Schema(Sale), [Sale(cents=150)])
    assert batch.rows() == [{"cents": 150, "euros": 1.5}]
    assert batch.rows(Sale) == [Sale(cents=150)]


class Order(pydantic.BaseModel, extra="allow"):
    price: int = pydantic.Field(alias="Price")
    hidden: int = pydantic.Field(0, alias="Hidden", exclude=True)

    @pydantic.computed_field
    def total(self) -> int:
        return 2 * self.price


@pytest.mark.parametrize("name", ["price", "hidden", "total"])
def test_extra_value_does_not_replace_an_attribute(name: str) -> None:
    schema = Schema("price I64, hidden I64 OPTIONAL, total I64, other I64")
    order = Order.model_validate({"Price": 5, "other": 1, name: 999})
    expected = {"price": 5, "hidden": None, "total": 10, "other": 1}
    assert Batch.from_data(schema, [order]).rows() == [expected]


@pytest.mark.skipif(not hasattr(Order.model_fields["price"], "exclude_if"), reason="old pydantic")
@pytest.mark.parametrize("is_dataclass", [False, True])
def test_exclude_if_leaves_a_value_out(is_dataclass: bool) -> None:
    class Model(pydantic.BaseModel):
        age: int = pydantic.Field(exclude_if=lambda age: age < 18)

    @pydantic.dataclasses.dataclass
    class Checked:
        age: int = pydantic.Field(exclude_if=lambda age: age < 18)

    rows = [Checked(age=age) if is_dataclass else Model(age=age) for age in (17, 18)]
    assert Batch.from_data(Schema("age U8 OPTIONAL"), rows).rows() == [{"age": None}, {"age": 18}]


def test_root_model_in_a_field_stands_for_its_value() -> None:
    tags = pydantic.RootModel[list[int]]([1])
    schema = Schema("tags VEC<U8>, text STRING")
    batch = Batch.from_data(schema, [{"tags": tags, "text": {"tags": tags}}], cast=True)
    assert batch.rows() == [{"tags": [1], "text": '{"tags":[1]}'}]

"""Computed fields of pydantic models."""

import pydantic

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

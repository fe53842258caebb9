"""Notebook rendering: truncated tables, with server text escaped."""

from __future__ import annotations

from typing import Any

import nervix_ffi


def test_rows_table_is_truncated(shop: dict[str, Any]) -> None:
    session = shop["session"]
    with session.open_producer("till", "item STRING, cents I64") as till:
        batch = till.batch([{"item": "<b>lamp</b>", "cents": cents} for cents in range(5000)])
    shown = batch._repr_html_()
    assert "the first 10 of 5000 rows" in shown
    assert shown.count("<tr>") == 11
    assert "<td>&lt;b&gt;lamp&lt;/b&gt;</td><td>9</td>" in shown

    with session.subscribe("sales") as sales:
        assert "<td>lamp</td><td>4200</td>" in sales.next(timeout=10)._repr_html_()
    with (
        session.open_consumer("ledger") as ledger,
        ledger.next(timeout=10) as delivery,
    ):
        assert "<td>lamp</td><td>4200</td>" in delivery._repr_html_()


def test_outcome_html(shop: dict[str, Any]) -> None:
    refused = shop["session"].execute("CREATE RELAY <b>;", check=False)
    assert "CREATE RELAY &lt;b&gt;;" in refused._repr_html_()
    opened = shop["session"].execute("CREATE SUBSCRIPTION seen TO sales;")
    assert "<td>subscription.name</td><td>seen</td>" in opened._repr_html_()


def test_schema_html() -> None:
    schema = nervix_ffi.Schema("item STRING, tags VEC<STRING> OPTIONAL")
    assert "<td>tags</td><td>VEC&lt;STRING&gt; OPTIONAL</td>" in schema._repr_html_()
    keyed = nervix_ffi.Schema(schema.fields, schema.fields[:1], "by_item")
    assert "<td>item</td><td>STRING, key of by_item</td>" in keyed._repr_html_()


def test_missing_values_are_styled() -> None:
    from nervix_ffi._data.html import _table

    shown = _table(["secret"], [("REDACTED",), (nervix_ffi.REDACTED,), (None,)])
    assert (
        "<td>REDACTED</td></tr><tr><td><i>REDACTED</i></td></tr><tr><td><i>None</i></td>" in shown
    )

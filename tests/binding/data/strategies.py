"""Hypothesis strategies for schemas."""

from __future__ import annotations

from hypothesis import strategies as st

from nervix_ffi import Schema
from nervix_ffi._data.fields import Field, Level
from nervix_ffi.enums import Type

SCALARS = [kind for kind in Type if kind not in (Type.LIST, Type.FIXED_LIST)]
LEVELS = st.recursive(
    st.sampled_from(SCALARS).map(lambda kind: (Level(kind),)),
    lambda inner: st.one_of(
        inner.map(lambda levels: (Level(Type.LIST), *levels)),
        st.tuples(st.integers(1, 9), inner).map(
            lambda pair: (Level(Type.FIXED_LIST, pair[0]), *pair[1])
        ),
    ),
    max_leaves=5,
)
NAMES = st.from_regex(r"[a-z_][a-z0-9_]{0,9}", fullmatch=True)


@st.composite
def schemas(draw: st.DrawFn) -> Schema:
    names = draw(st.lists(NAMES, min_size=1, max_size=6, unique=True))
    return Schema(
        tuple(Field(name, draw(LEVELS), draw(st.booleans()), draw(st.booleans())) for name in names)
    )

"""Import a private copy of the package for each library, so that no test needs a subprocess."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode
from tests.abi.libraries.imitation import GENERATIONS, PROTOCOLS
from tests.support import TIMEOUT_S


def _unload() -> dict[str, Any]:
    names = [name for name in sys.modules if name.partition(".")[0] == "nervix_ffi"]
    extensions = ("nervix_ffi._ffi", "nervix_ffi._capi")
    return {name: sys.modules.pop(name) for name in names if name not in extensions}


@contextmanager
def _import_with(library: Path) -> Iterator[Any]:
    original = _unload()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("NERVIX_CLIENT_LIBRARY", str(library))
            package = importlib.import_module("nervix_ffi")
        yield package
    finally:
        _unload()
        sys.modules.update(original)


@pytest.fixture
def import_with() -> Any:
    """A context manager that imports the package with a library."""
    return _import_with


@pytest.fixture(scope="module", params=["bundled", *GENERATIONS])
def nervix(request: pytest.FixtureRequest, imitations: dict[int, Path]) -> Iterator[Any]:
    """The package, on the bundled library and on each imitation."""
    if request.param == "bundled":
        yield nervix_ffi
    else:
        with _import_with(imitations[request.param]) as package:
            assert package.library().generation == request.param
            assert not package.library().bundled
            yield package


@pytest.fixture
def protocol(nervix: Any) -> str | None:
    """The protocol version that the library reads, or None if it reads both."""
    return None if nervix.library().bundled else PROTOCOLS[nervix.library().generation]


@pytest.fixture
def node(protocol: str | None) -> Iterator[LoopbackNode]:
    with LoopbackNode(load=SHOP_GRAPH, protocol=protocol) as started:
        yield started


@pytest.fixture
def session(nervix: Any, node: LoopbackNode) -> Iterator[Any]:
    with nervix.connect(node.uri, domain="shop") as opened:
        yield opened


@pytest.fixture
def patient_clean_up(nervix: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the adapter finish its work in the background, however busy the machine is."""
    if not nervix.library().bundled:
        monkeypatch.setattr(nervix._adapter.sessions, "CLEAN_UP_TIMEOUT_S", TIMEOUT_S)

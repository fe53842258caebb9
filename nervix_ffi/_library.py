"""Opens the client library: the one in this package, or the file that ``NERVIX_CLIENT_LIBRARY`` names."""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass
from functools import cache
from pathlib import Path

try:
    from nervix_ffi._ffi import ffi, lib
except ImportError as missing:  # pragma: no cover - only in a source tree that was never built
    raise ImportError(
        f"nervix_ffi is not compiled ({missing}): run `pip install -e .` in the source tree, or start Python elsewhere if you "
        "installed a wheel"
    ) from missing

__all__ = ["VARIABLE", "Library", "extension", "ffi", "lib", "library"]

#: The environment variable that names another library of the same interface.
VARIABLE = "NERVIX_CLIENT_LIBRARY"


@dataclass(frozen=True)
class Library:
    """The client library that this process uses.

    ``path`` is its file. ``extensions`` names the functions that it has beyond the shared interface. Without one of them, a property
    that needs it is None, and a call that needs it raises UnsupportedError.
    """

    path: str
    extensions: frozenset[str]


def _open() -> Library:
    path = os.environ.get(VARIABLE)
    if not path:
        suffix = "dylib" if sys.platform == "darwin" else "so"
        path = str(Path(__file__).resolve().with_name(f"libnervix_client_ffi.{suffix}"))
    elif os.path.exists(path):
        # Any other name is looked up by the system.
        path = os.path.abspath(path)
    failure = lib.nervix_library_open(os.fsencode(path))
    if failure != ffi.NULL:
        reason = ffi.string(failure).decode("utf-8", "replace")
        raise ImportError(
            f"cannot load the Nervix client library {path}: {reason}. {VARIABLE} can name another",
            path=path,
        )
    missing = lib.nervix_library_missing()
    if missing != ffi.NULL:
        name = ffi.string(missing).decode("ascii")
        raise ImportError(
            f"{path} is no Nervix client library of this version: it has no function {name}",
            path=path,
        )
    found = (
        name
        for name in dir(lib)
        if name.startswith("nxx_") and lib.nervix_library_has(name.encode("ascii"))
    )
    return Library(
        os.path.realpath(os.fsdecode(ffi.string(lib.nervix_library_path()))), frozenset(found)
    )


_LIBRARY = _open()


def library() -> Library:
    """The client library that is loaded."""
    return _LIBRARY


@cache
def extension(name: str) -> bool:
    """Whether the library has a function beyond the shared interface, or all those whose names begin so."""
    return all(
        function in _LIBRARY.extensions for function in dir(lib) if function.startswith(name)
    )

"""Load the bundled client library, and the one that ``NERVIX_CLIENT_LIBRARY`` names."""

from __future__ import annotations

import ctypes
import os
from dataclasses import dataclass
from functools import cache
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

from nervix_ffi._util.platform import LIBRARY_FILE

try:
    from nervix_ffi._ffi import ffi
    from nervix_ffi._ffi import lib as compiled
except ModuleNotFoundError as error:
    if error.name != "nervix_ffi._ffi":
        raise
    raise ImportError(
        f"nervix_ffi is not compiled ({error}): run `pip install -e .` in the source tree, "
        "or start Python elsewhere if you installed a wheel"
    ) from error

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData, Lib
else:
    CData = ffi.CData

__all__ = ["CData", "compiled", "ffi"]

#: The environment variable that selects the library that owns sessions.
VARIABLE = "NERVIX_CLIENT_LIBRARY"

_PACKAGE = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))

#: Every function of our two headers.
FUNCTIONS = [name for name in dir(compiled) if name.startswith(("nx_", "nxx_"))]

#: Functions added or changed in generation 2. The `void *` is an nx_connect_options.
_BYTES = "const uint8_t *, size_t"
_CONNECT_FUNCTIONS = {
    "nx_connect_options_new": "void *(*)(void)",
    "nx_connect_options_free": "void (*)(void *)",
    "nx_connect_options_basic_auth": f"nx_error *(*)(void *, {_BYTES}, {_BYTES})",
    "nx_connect_options_tls_requirement": "nx_error *(*)(void *, int32_t)",
    "nx_connect_options_ca_certificate": f"nx_error *(*)(void *, {_BYTES})",
    "nx_connect_options_add_seed": f"nx_error *(*)(void *, {_BYTES})",
    "nx_connect_options_timeout": "nx_error *(*)(void *, int32_t, uint64_t)",
    "nx_session_connect": f"nx_error *(*)({_BYTES}, {_BYTES}, void *, nx_cancel *, nx_session **)",
}

#: Later additions that are used when present.
_OPTIONAL_FUNCTIONS = {
    "nx_event_end_reason": "nx_error *(*)(nx_event *, nxx_end_reason *)",
    "nx_outcome_upload_failure": "bool (*)(nx_outcome *, nxx_upload_failure *)",
    **{
        f"{event}_restoration_{part}": f"nx_error *(*)({event} *, {out})"
        for event in ("nx_event", "nx_clock_event")
        for part, out in [
            ("cause", "nxx_restoration_cause *"),
            ("message", "const uint8_t **, size_t *"),
            ("retry_after", "uint64_t *"),
        ]
    },
}


@dataclass(frozen=True)
class Library:
    """The client library that owns this process's sessions (guide: "Other libraries").

    >>> nervix_ffi.library().bundled
    True

    Attributes:
        path: Its file, or the name that the system loader resolved.
        generation: The generation of its `nx_` interface: 1, 2 or 3.
        bundled: Whether it is a build of this package's library, with every `nxx_` extension.
    """

    path: str
    generation: int
    bundled: bool


def _load(path: str) -> ctypes.CDLL:
    try:
        return ctypes.CDLL(path)
    except OSError as error:
        raise ImportError(
            f"cannot load the Nervix client library {path}: {error}. Check {VARIABLE}, "
            "or reinstall the package if it is unset",
            path=path,
        ) from None


def _resolve(dll: ctypes.CDLL, name: str, c_type: str) -> Any:
    function = getattr(dll, name, None)
    if function is None:
        raise ImportError(
            f"{dll._name} is not a recognised Nervix client library: it has no function {name}. "
            f"Check {VARIABLE}, or reinstall the package if it is unset",
            path=dll._name,
        )
    return ffi.cast(c_type, ctypes.c_void_p.from_buffer(function).value)


def _bind_official(dll: ctypes.CDLL) -> tuple[int, dict[str, Any]]:
    """Return a library's generation and its `nx_` functions, under the names in our header."""
    types = {name: ffi.typeof(getattr(compiled, name)) for name in FUNCTIONS if name[:3] == "nx_"}
    types |= {name: c_type for name, c_type in _OPTIONAL_FUNCTIONS.items() if hasattr(dll, name)}
    if hasattr(dll, "nx_schema_parametrizer"):
        generation = 3
        renamed = {"nx_schema_branch": "nx_schema_parametrizer"}
    else:
        has_options = any(hasattr(dll, name) for name in _CONNECT_FUNCTIONS if "options" in name)
        generation = 2 if has_options else 1
        renamed = {}
    if generation > 1:
        types |= _CONNECT_FUNCTIONS
    return generation, {name: _resolve(dll, renamed.get(name, name), types[name]) for name in types}


def _open() -> tuple[Library, SimpleNamespace]:
    bundled_path = os.path.join(_PACKAGE, LIBRARY_FILE)
    path = os.environ.get(VARIABLE) or bundled_path
    if os.path.exists(path):  # Otherwise the system loader searches for it.
        path = os.path.realpath(path)
    # Load it first. Both libraries can have the same soname, which resolves to the first one.
    dll = _load(path)
    is_bundled = path == bundled_path or all(hasattr(dll, name) for name in FUNCTIONS)
    generation, functions = (1, {}) if is_bundled else _bind_official(dll)
    bundled_dll = dll if is_bundled else _load(bundled_path)
    for name in FUNCTIONS:
        compiled.nervix_slot(name.encode("ascii"))[0] = _resolve(bundled_dll, name, "void *")
    return Library(path, generation, is_bundled), SimpleNamespace(**functions)


#: ``official`` has the unadapted functions of another library. Only ``adapter`` calls them.
_LIBRARY, official = _open()


def _namespace() -> Lib:
    if _LIBRARY.bundled:
        return compiled
    return cast("Lib", SimpleNamespace(**{name: getattr(compiled, name) for name in dir(compiled)}))


#: The C interface. With another library, ``adapter`` routes each function to where it belongs.
lib = _namespace()

#: The bundled library, for the two types that both libraries create: fields and schemas.
bundled = _namespace()

#: The functions of ``lib`` that raise UnsupportedError.
unsupported: set[str] = set()


def library() -> Library:
    """Return the client library that owns sessions (guide: "Other libraries")."""
    return _LIBRARY


@cache
def has_extension(prefix: str) -> bool:
    """Return whether every function whose name starts with ``prefix`` is available."""
    return not any(name.startswith(prefix) for name in unsupported)


def get_include() -> str:
    """Return the directory that contains ``nervix_client.h`` and ``nervix_client_ext.h``.

    Pass it to a C or C++ compiler with ``-I``, and link against ``library().path``.
    """
    installed = os.path.join(_PACKAGE, "include")
    source = os.path.join(os.path.dirname(_PACKAGE), "include")  # For an editable install.
    return installed if os.path.isdir(installed) else source

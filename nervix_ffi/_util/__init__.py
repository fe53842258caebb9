"""Helpers that do not touch the library. Programs may import these besides public names."""

from __future__ import annotations

import os
import sys
from types import FunctionType
from typing import Any, get_type_hints

from nervix_ffi._util.callbacks import call_handler as call_handler
from nervix_ffi._util.callbacks import check_callback as check_callback
from nervix_ffi._util.platform import make_private as make_private
from nervix_ffi._util.platform import register_at_fork as register_at_fork
from nervix_ffi._util.platform import replace_process
from nervix_ffi._util.platform import try_lock as try_lock
from nervix_ffi._util.platform import use_utf8_pipes as use_utf8_pipes
from nervix_ffi._util.text import escape_controls as escape_controls
from nervix_ffi._util.text import one_line as one_line
from nervix_ffi._util.text import printable_text as printable_text
from nervix_ffi._util.threads import Thread as Thread


def publish(namespace: dict[str, Any]) -> None:
    """Make a module's exports name it in reprs, tracebacks and pickles, which outlive a layout."""
    for name in namespace["__all__"]:
        export = namespace[name]
        if isinstance(export, (type, FunctionType)) and "._" in export.__module__:
            if isinstance(export, type):
                _resolve_annotations(export)
            export.__module__ = namespace["__name__"]


def _resolve_annotations(record: type) -> None:
    """Evaluate a record's annotations, which typing and pydantic look up in its ``__module__``."""
    fields = vars(record).get("__dataclass_fields__", {})
    if fields or issubclass(record, (tuple, dict)):
        hints = get_type_hints(record)
        record.__annotations__.update({name: hints[name] for name in record.__annotations__})
        for name, field in fields.items():
            field.type = hints[name]


def relaunch_with_library(path: str | None) -> None:
    """Restart this program on another client library, unless it already uses that one.

    ``python -m`` imports the package, and with it the library, before any option is parsed.

    Raises:
        ImportError: The library cannot be loaded.
    """
    if path == "":  # Probably an unset shell variable. It would select the bundled library.
        raise ImportError("--library is empty; pass the path of a client library")
    if path is None or os.environ.get("NERVIX_CLIENT_LIBRARY") == path:
        return
    import subprocess  # Slow to import.

    environment = {**os.environ, "NERVIX_CLIENT_LIBRARY": path}
    # After the restart, a failed import could only be reported as a traceback.
    command = [sys.executable, "-c", "import nervix_ffi"]
    trial = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if trial.returncode != 0:
        raise ImportError(trial.stderr.strip().rpartition("\n")[2] or f"cannot load {path}")
    replace_process([sys.executable, *sys.orig_argv[1:]], environment)

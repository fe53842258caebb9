"""The ``nervix`` command line, which needs the ``cli`` extra.

It uses click rather than typer, which takes twice as long to start.
"""

from __future__ import annotations

import io
import sys
from importlib.util import find_spec

from nervix_ffi._util.platform import use_utf8_pipes


def main() -> None:
    """Run the command line."""
    if not all(map(find_spec, ("click", "rich", "prompt_toolkit", "pyarrow"))):
        sys.exit("nervix needs more packages: pip install click prompt_toolkit pyarrow rich")
    if isinstance(sys.stdout, io.TextIOWrapper):  # A pipe may have a legacy code page.
        sys.stdout.reconfigure(errors="backslashreplace")
    from nervix_ffi.cli._app import nervix

    use_utf8_pipes()
    # On Windows, click would expand $1 and * inside statements.
    nervix(prog_name="nervix", windows_expand_args=False)

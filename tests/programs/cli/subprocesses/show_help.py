"""Check that --help lists every command and avoids slow imports."""

import sys

from click.testing import CliRunner

from nervix_ffi.cli._app import COMMANDS, nervix

shown = CliRunner().invoke(nervix, ["--help"]).output
assert all(f"  {name} " in shown for section in COMMANDS.values() for name in section)
slow = {"rich", "prompt_toolkit", "pyarrow", "nervix_ffi.testing"} & set(sys.modules)
assert not slow, slow

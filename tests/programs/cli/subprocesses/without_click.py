"""Run the command as if click were not installed."""

import sys

sys.modules["click"] = None

from nervix_ffi.cli import main  # noqa: E402

main()

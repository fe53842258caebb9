"""Entry point for ``python -m nervix_ffi.cli``."""

from nervix_ffi.cli import main

main()

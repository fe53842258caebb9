"""Run an example that was extracted from a page."""

import logging
import runpy
import sys

# The tests expect an empty stderr.
logging.getLogger("nervix_ffi").addHandler(logging.NullHandler())
runpy.run_path(sys.argv[1], run_name="__main__")

"""Programs that these tests run in a separate interpreter."""

import logging

# The tests expect an empty stderr.
logging.getLogger("nervix_ffi").addHandler(logging.NullHandler())

"""Load a Ray Dataset into an ingestor without sending a row twice. Needs the extra `ray`."""

from nervix_ffi._util import publish as _publish
from nervix_ffi.ray._write import WriteIncomplete, write

__all__ = ["WriteIncomplete", "write"]

_publish(globals())

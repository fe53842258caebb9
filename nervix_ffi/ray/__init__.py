"""A Ray Data sink that sends no row twice when Ray retries a task. Needs the extra `ray`."""

from nervix_ffi.ray._datasink import NervixDatasink, WriteIncomplete
from nervix_ffi.ray._ledger import WriteResult

__all__ = ["NervixDatasink", "WriteIncomplete", "WriteResult"]

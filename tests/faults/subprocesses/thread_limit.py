"""Connect with no thread available, then with one. Needs thread_limit.c."""

import ctypes
import sys

import nervix_ffi

left = ctypes.c_int.in_dll(ctypes.CDLL(None), "threads_left")
left.value = 0
try:
    nervix_ffi.connect(sys.argv[1], timeout=30)
except nervix_ffi.ConnectError as error:
    if "threads" not in str(error):
        raise
else:
    raise AssertionError("there were threads")
left.value = 1
nervix_ffi.connect(sys.argv[1], timeout=30).close()

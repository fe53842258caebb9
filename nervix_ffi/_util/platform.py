"""Operating system differences."""

from __future__ import annotations

import errno
import io
import os
import signal
import stat
import sys
from collections.abc import Callable, Mapping
from typing import IO, Any, NoReturn

# try_lock does not use filelock, because a forked child must be able to close its copy of a lock
# without releasing the parent's.

if sys.platform == "win32":  # pragma: no cover
    import msvcrt
    import subprocess

    LIBRARY_FILE = "nervix_client_ffi.dll"
    NODE_FILE = "nervix-loopback.exe"
    OWN_PROCESS_GROUP: dict[str, Any] = {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP}

    def try_lock(file: IO[str]) -> bool:
        try:
            msvcrt.locking(file.fileno(), msvcrt.LK_NBLCK, 1)
        except PermissionError:
            return False
        return True

    def sync_directory(path: os.PathLike[str]) -> None:
        pass

    def make_private(path: str) -> None:
        pass

    def register_at_fork(**hooks: Callable[[], object]) -> None:
        pass

    def replace_process(command: list[str], environment: Mapping[str, str]) -> NoReturn:
        # os.execve would return to the shell at once. The child handles Ctrl-C itself.
        signal.signal(signal.SIGINT, lambda *_: None)
        sys.exit(subprocess.call(command, env=environment))

else:
    import fcntl

    LIBRARY_FILE = f"libnervix_client_ffi.{'dylib' if sys.platform == 'darwin' else 'so'}"
    NODE_FILE = "nervix-loopback"

    #: Arguments for ``Popen`` that shield the child from the terminal's Ctrl-C.
    OWN_PROCESS_GROUP: dict[str, Any] = {"start_new_session": True}

    def try_lock(file: IO[str]) -> bool:
        """Lock a file until it is closed. Return False if it is already locked."""
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def sync_directory(path: os.PathLike[str]) -> None:
        """Make the renames in a directory durable."""
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def make_private(path: str) -> None:
        """Restrict a file to its owner."""
        if os.stat(path).st_mode & 0o077:
            os.chmod(path, 0o600)

    register_at_fork = os.register_at_fork

    def replace_process(command: list[str], environment: Mapping[str, str]) -> NoReturn:
        """Run a command in place of this process."""
        os.execve(command[0], command, environment)


def is_broken_pipe(error: Exception) -> bool:
    """Return whether a write failed because its reader has exited. Windows reports EINVAL."""
    if os.name == "nt" and isinstance(error, OSError) and error.errno == errno.EINVAL:
        return error.filename is None and stat.S_ISFIFO(os.fstat(1).st_mode)
    return isinstance(error, BrokenPipeError)


def use_utf8_pipes() -> None:
    """Use UTF-8 and LF for redirected standard streams, whatever the platform and locale."""
    for stream, newline in ((sys.stdin, None), (sys.stdout, "\n"), (sys.stderr, "\n")):
        if isinstance(stream, io.TextIOWrapper) and not stream.isatty():
            stream.reconfigure(encoding="utf-8", errors=stream.errors, newline=newline)

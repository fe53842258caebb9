"""Finding and opening the files that a path, folder, glob or URL names."""

from __future__ import annotations

import errno
import glob
import gzip
import io
import os
import re
import sys
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from fnmatch import fnmatchcase
from functools import partial
from itertools import takewhile
from pathlib import PurePath, PurePosixPath
from typing import Any, NamedTuple
from urllib.parse import unquote_to_bytes

from nervix_ffi._data.arrow import import_pyarrow
from nervix_ffi._load.options import FORMATS
from nervix_ffi._load.result import FileStart
from nervix_ffi.errors import DataError, InvalidArgumentError

COMPRESSIONS = {".gz": "gzip", ".zst": "zstd", ".zstd": "zstd"}
_SUFFIXES = {f".{name}": name for name in FORMATS} | {
    ".ndjson": "jsonl",
    ".json": "jsonl",
    ".pq": "parquet",
    ".arrows": "arrow",
    ".feather": "arrow",
    ".ipc": "arrow",
}
_MAGIC_NUMBERS = {
    b"\x1f\x8b": "gzip",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\x50\x2a\x4d\x18": "zstd",  # The skippable frame that pzstd starts with.
}
_DECODING_ERRORS = (EOFError, UnicodeDecodeError, zlib.error, gzip.BadGzipFile)
_HIVE_NULL = "__HIVE_DEFAULT_PARTITION__"


class Partition(NamedTuple):
    """A ``key=value`` folder. It needs a field only if it is below the path that was passed."""

    key: str
    value: str | None
    needs_field: bool


class InputFile(NamedTuple):
    """A file to read.

    Attributes:
        name: The path or URL for messages, without credentials.
        format: One of ``FORMATS``.
        open_raw: Opens the file in binary mode.
        partitions: The Hive folders in its path.
        is_regular: Whether it is a local file that can be opened more than once.
        start: What identifies it to a resumed load.
    """

    name: str
    format: str
    open_raw: Callable[[], AbstractContextManager[Any]]
    partitions: Sequence[Partition] = ()
    is_regular: bool = False
    start: FileStart = FileStart(None, 0)

    @contextmanager
    def open(self) -> Iterator[Any]:
        """Open the file as a decompressed stream, and report damaged content as DataError."""
        with ExitStack() as stack:
            stream = stack.enter_context(self.open_raw())
            stack.enter_context(_blocking(stream))
            try:
                compression = self._detect_compression(stream)
                if compression == "gzip":
                    stream = stack.enter_context(gzip.GzipFile(fileobj=stream, mode="rb"))
                elif compression:
                    stream = import_pyarrow().CompressedInputStream(StreamView(stream), compression)
                yield stream
            except Exception as error:
                if not _is_corruption(error):
                    raise
                raise DataError(f"the file cannot be read: {error}", file=self.name) from error

    def _detect_compression(self, stream: Any) -> str | None:
        head = b""
        if hasattr(stream, "peek"):
            head = stream.peek(4)
        elif stream.seekable():
            position = stream.tell()
            head = stream.read(4)
            stream.seek(position)
        by_suffix = COMPRESSIONS.get(PurePath(self.name).suffix.lower())
        if by_suffix and self.is_regular and not head:
            raise EOFError(f"it is empty, which is not valid {by_suffix}")
        for magic, name in _MAGIC_NUMBERS.items():
            # A pipe may show only a part of the magic number, or nothing.
            if head.startswith(magic) or (name == by_suffix and magic.startswith(head)):
                return name
        return None


@contextmanager
def _blocking(stream: Any) -> Iterator[None]:
    """Make reads wait, because a pause in a non-blocking pipe looks like its end."""
    raw = getattr(stream, "raw", stream)
    if os.name != "posix" or not isinstance(raw, io.FileIO) or os.get_blocking(raw.fileno()):
        yield
        return
    os.set_blocking(raw.fileno(), True)
    try:
        yield
    finally:
        os.set_blocking(raw.fileno(), False)


class StreamView(io.RawIOBase):
    """A view of a stream that pyarrow can close without closing the caller's stream."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self.read_past_end = False

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        data = bytes(self._stream.read(size))
        if size and not data:
            self.read_past_end = True
        return data


def _is_corruption(error: Exception) -> bool:
    pyarrow = sys.modules.get("pyarrow")
    if type(error) is OSError:  # pyarrow reports a bad checksum or page like this.
        return error.errno is None
    arrow_errors = (pyarrow.ArrowException,) if pyarrow else ()
    return isinstance(error, _DECODING_ERRORS + arrow_errors)


def detect_format(name: str) -> str | None:
    """Return the format that a name such as ``sales.csv.gz`` indicates."""
    stem, suffix = os.path.splitext(name.lower())
    return _SUFFIXES.get(os.path.splitext(stem)[1] if suffix in COMPRESSIONS else suffix)


def is_file(source: object) -> bool:
    """Return whether ``find_files`` accepts the source."""
    return isinstance(source, (str, os.PathLike)) or _is_stream(source)


def is_pipe(source: Any) -> bool:
    """Return whether the source is an open file that cannot be rewound."""
    return _is_stream(source) and not (hasattr(source, "seekable") and source.seekable())


def _is_stream(source: object) -> bool:
    # The wrappers in tempfile are not IOBase.
    return isinstance(source, io.IOBase) or callable(getattr(source, "readinto", None))


def find_files(source: Any, file_format: str | None) -> list[InputFile]:
    """List the files of a source, sorted by path. No file is opened."""
    if isinstance(source, io.TextIOBase):
        raise TypeError("open the file in binary mode, or pass its path")
    if _is_stream(source):
        name = str(getattr(source, "name", "<stream>"))
        start = FileStart(None, 0 if is_pipe(source) else source.tell())
        file_format = _choose_format(name, file_format)
        return [InputFile(name, file_format, lambda: nullcontext(source), start=start)]
    if source == "-":
        return [InputFile("-", file_format or "jsonl", partial(open, 0, "rb", closefd=False))]
    return _list_files(os.fsdecode(source), file_format)


def _list_files(location: str, file_format: str | None) -> list[InputFile]:
    url = re.match(r"[A-Za-z][\w+.-]+://", location)
    opener: Callable[[str], Any]
    if url:
        filesystem, location = _connect(location)
        root, paths = _list_remote(filesystem, location)
        prefix = url[0]
        opener = filesystem.open_input_file
    else:
        root, paths = _list_local(location)
        prefix = ""
        opener = partial(open, mode="rb")
    patterns = PurePath(location).parts[len(root.parts) :]
    files = []
    for path in sorted(set(paths)):
        below = path.parts[len(root.parts) :]
        if "_delta_log" in below:
            raise InvalidArgumentError(
                f"{prefix}{location} is a Delta table, whose files include deleted rows; "
                "open it with deltalake and load its pyarrow Dataset"
            )
        if not any(_is_hidden(part, patterns) for part in below):
            name = f"{prefix}{path}"
            files.append(
                InputFile(
                    name,
                    _choose_format(name, file_format),
                    partial(opener, str(path)),
                    list(_partitions(path, root)),
                    is_regular=not url and os.path.isfile(path),
                    start=FileStart(name if url else os.path.abspath(name), 0),
                )
            )
    if not files:
        raise FileNotFoundError(errno.ENOENT, "No such file, or no data files", prefix + location)
    if not url:
        _check_distinct_folders(files)
    return files


def _check_distinct_folders(files: Sequence[InputFile]) -> None:
    """Refuse a link such as ``latest``, through which rows would be loaded twice."""
    seen: dict[str, str] = {}
    for folder in sorted({os.path.dirname(file.name) for file in files}):
        first = seen.setdefault(os.path.realpath(folder), folder)
        if first != folder:
            raise InvalidArgumentError(
                f"{first or '.'} and {folder} are the same folder; pass only one"
            )


def _is_hidden(name: str, patterns: Sequence[str]) -> bool:
    """Return whether a name is like ``_SUCCESS`` or ``.part``, and no pattern asks for it."""
    if not name.startswith((".", "_")) or (name[0] == "_" and "=" in name):
        return False
    return not any(pattern[0] == name[0] and fnmatchcase(name, pattern) for pattern in patterns)


def _choose_format(name: str, file_format: str | None) -> str:
    if found := file_format or detect_format(name):
        return found
    suffixes = ", ".join(f".{name}" for name in FORMATS)
    raise DataError(f"the suffix is none of {suffixes}; set the format", file=name)


def _partitions(path: PurePath, root: PurePath) -> Iterator[Partition]:
    for depth, folder in enumerate(path.parts[:-1]):
        key, equals, value = folder.partition("=")
        if key and equals:
            try:
                key, value = unquote_to_bytes(key).decode(), unquote_to_bytes(value).decode()
            except UnicodeError:
                raise DataError("a partition's name is not valid UTF-8", file=str(path)) from None
            yield Partition(key, None if value == _HIVE_NULL else value, depth >= len(root.parts))


def _glob_root(pattern: PurePath) -> PurePath:
    return type(pattern)(*takewhile(lambda part: not glob.has_magic(part), pattern.parts))


def _list_local(location: str) -> tuple[PurePath, list[PurePath]]:
    location = os.path.expanduser(location)
    if os.path.exists(location):
        return PurePath(location), list(_walk(location))
    matches = glob.glob(location, recursive=True)
    return _glob_root(PurePath(location)), [path for match in matches for path in _walk(match)]


def _walk(path: str) -> Iterator[PurePath]:
    """Yield all files below a path. Unlike ``os.walk``, this raises for an unreadable folder."""
    if not os.path.isdir(path):
        yield PurePath(path)
        return
    for name in os.listdir(path):
        if not name.startswith("."):
            yield from _walk(os.path.join(path, name))


def _connect(url: str) -> tuple[Any, str]:
    import_pyarrow()
    from pyarrow.fs import FileSystem

    try:
        filesystem, path = FileSystem.from_uri(url.replace(" ", "%20"))
    except ValueError:  # Its message repeats the URL, which may hold a secret key.
        raise InvalidArgumentError(
            f"pyarrow.fs cannot open this {url.partition(':')[0]} URL; check its scheme and "
            "parameters, and percent-encode special characters"
        ) from None
    return filesystem, path


def _list_remote(filesystem: Any, location: str) -> tuple[PurePath, list[PurePath]]:
    from pyarrow.fs import FileSelector

    pattern = PurePosixPath(location)
    if filesystem.get_file_info(location).is_file:
        return pattern, [pattern]
    root = _glob_root(pattern)
    selector = FileSelector(str(root), allow_not_found=True, recursive=True)
    entries = filesystem.get_file_info(selector)
    paths = (PurePosixPath(info.path) for info in entries if info.is_file)
    return root, [path for path in paths if _matches(path.parts, pattern.parts)]


def _matches(parts: Sequence[str], pattern: Sequence[str]) -> bool:
    """Return whether a glob matches a path or one of its folders."""
    if not pattern or not parts:
        return not pattern
    if pattern[0] == "**":
        return _matches(parts, pattern[1:]) or _matches(parts[1:], pattern)
    return fnmatchcase(parts[0], pattern[0]) and _matches(parts[1:], pattern[1:])

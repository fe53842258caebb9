"""Feeding a CSV or JSON file to the core, block by block."""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Callable
from typing import Any, TypeVar

from nervix_ffi._data.convert import CoreOptions, Report, infer_columns, relocate
from nervix_ffi._load.options import DELIMITERS, ReadOptions, get_quote
from nervix_ffi._load.paths import InputFile
from nervix_ffi.errors import DataError

T = TypeVar("T")

BLOCK_BYTES = 1 << 20
#: Far above any batch limit. It keeps an open quote from pulling a whole file into memory.
MAX_ROW_BYTES = 64 << 20

#: The first line that Excel accepts as a declaration of the delimiter.
_SEP_LINE = re.compile(rb'("?)sep=(?P<delimiter>[^"\r\n\x80-\xff])\1(\r\n?|\n|\Z)', re.IGNORECASE)
_SEP_LINE_BYTES = len(b'"sep=;"\r\n')

_LINE_END = re.compile(rb"\r\n?|\n")
_NOT_BLANK = re.compile(rb"[^ \t\r\n]")

_BYTE_ORDER_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
    codecs.BOM_UTF8: "utf-8",
}
#: Files that are mistaken for text, by the pattern that they start with.
_BINARY_FORMATS = {
    rb"PK\x03\x04": "a ZIP archive or an Excel workbook; extract or export its data",
    rb"BZh\d1AY&SY": "compressed with bzip2; decompress it",
    rb"\xfd7zXZ\x00": "compressed with xz; decompress it",
    rb"PAR1\x15": "Parquet; set the format",
    rb"ARROW1\x00": "Arrow IPC; set the format",
}


def _mark_undecodable(error: Any) -> tuple[str, int]:
    """Substitute a lone surrogate, which the core then refuses with its row and column."""
    return "\ud800", error.end


codecs.register_error("nervix_ffi.mark", _mark_undecodable)


class TextReader:
    """The unread part of a text file as UTF-8. Call ``parse``, then ``advance``, until ``done``."""

    def __init__(
        self, file: InputFile, stream: Any, options: ReadOptions, core_options: CoreOptions
    ) -> None:
        self._name = file.name
        self._stream = stream
        self._options = {
            **core_options,
            "partitions": file.partitions,
            "partial": True,  # More text may follow the buffer.
        }
        #: The number of rows that were consumed.
        self.row = 0
        self._line = 1
        self._needs_input = False
        self.done = False
        self.delimiter: str | None = None
        head = stream.read(4)
        self._decoder = self._choose_decoder(head, options.get("encoding"))
        self._buffer = memoryview(self._to_utf8(head.removeprefix(codecs.BOM_UTF8)))
        self._fill()
        for pattern, description in _BINARY_FORMATS.items():
            if re.match(pattern, self._buffer[:16].tobytes()):
                raise DataError(f"the file is {description}", file=file.name)
        self._skip_lines(options.get("skip_lines") or 0)
        if file.format == "jsonl":
            self._options["format"] = "json_array" if self._open_array() else "jsonl"
            return
        columns = options.get("columns")
        header = None if columns is None else list(columns)
        self._options["quote"] = get_quote(options)
        declared = self._read_sep_line() or ("\t" if file.format == "tsv" else None)
        self.delimiter = options.get("delimiter") or declared or self._find_delimiter(header)
        self._options |= {"delimiter": self.delimiter, "header": header}

    def parse(self, function: Callable[[memoryview, CoreOptions], T], **options: object) -> T:
        """Apply a core function to the unread text, without consuming it."""
        if self._needs_input:
            self._fill()
        try:
            return function(self._buffer, self._options | options)
        except DataError as error:
            raise relocate(error, self._name, self.row, self._line) from None

    def advance(self, report: Report, max_rows: int | None = None) -> None:
        """Consume the text that a call of ``parse`` reported."""
        self._buffer = self._buffer[report["bytes"] :]
        self.row += report["rows"]
        self._line += report["lines"]
        self._options |= {"header": report["header"], "rows_before": self.row}
        self._needs_input = report["rows"] != max_rows
        self.done = self._needs_input and not self._options["partial"]

    def skip_header(self) -> None:
        self.advance(self.parse(infer_columns, max_rows=0), 0)

    def can_skip_row(self) -> bool:
        """Return whether the end of the next row can be found."""
        try:
            self.parse(infer_columns, max_rows=1, skip=True)
        except DataError:
            return False
        return True

    def error(self, reason: str) -> DataError:
        """Return an error about the next row."""
        return DataError(reason, file=self._name, row=self.row, line=self._line)

    def _fill(self) -> None:
        pending = len(self._buffer)
        stream = self._stream
        if pending > MAX_ROW_BYTES:
            raise self.error(f"the row exceeds {MAX_ROW_BYTES >> 20} MiB; look for an open quote")
        # Take what a pipe has, so that its rows are not delayed. A long row is parsed again after
        # every read, so it gets reads that double in size.
        eager = isinstance(stream, io.BufferedReader) and pending < 4 * BLOCK_BYTES
        data = stream.read1(BLOCK_BYTES) if eager else stream.read(max(BLOCK_BYTES, pending))
        self._options["partial"] = bool(data)
        self._buffer = memoryview(b"".join((self._buffer, self._to_utf8(data))))
        self._needs_input = False

    def _choose_decoder(
        self, head: bytes, encoding: str | None
    ) -> codecs.IncrementalDecoder | None:
        marked = (name for mark, name in _BYTE_ORDER_MARKS.items() if head.startswith(mark))
        encoding = next(marked, encoding)
        if encoding is None and b"\0\0" in (head[::2], head[1::2]):
            reason = "the file looks like UTF-16; set the encoding to utf-16-le or utf-16-be"
            raise DataError(reason, file=self._name)
        codec = codecs.lookup(encoding or "utf-8")
        return None if codec.name == "utf-8" else codec.incrementaldecoder("nervix_ffi.mark")

    def _to_utf8(self, data: bytes) -> bytes:
        if self._decoder is None:
            return data
        try:
            return self._decoder.decode(data, final=not data).encode("utf-8", "surrogatepass")
        except UnicodeError:
            raise self.error("the encoding needs a byte order, as in utf-16-le") from None

    def _skip_lines(self, count: int) -> None:
        while count and (self._buffer or self._options["partial"]):
            end = _LINE_END.search(self._buffer)
            length = end.end() if end else len(self._buffer)
            if length == len(self._buffer) and self._options["partial"]:
                self._buffer = self._buffer[-2:]  # The LF of a CR LF may be in the next block.
                self._fill()
                continue
            self._buffer = self._buffer[length:]
            self._line += 1
            count -= 1

    def _open_array(self) -> bool:
        """Consume the opening bracket, if the file is one JSON array."""
        while (first := _NOT_BLANK.search(self._buffer)) is None and self._options["partial"]:
            self._fill()
        if first is None or first[0] != b"[":
            return False
        self._line += len(_LINE_END.findall(self._buffer[: first.start()]))
        self._buffer = self._buffer[first.end() :]
        return True

    def _read_sep_line(self) -> str | None:
        """Consume a first line such as ``sep=;``, and return its delimiter."""
        while (
            self._options["partial"]
            and len(self._buffer) < _SEP_LINE_BYTES
            and ord("\n") not in self._buffer
        ):
            self._fill()
        line = _SEP_LINE.match(self._buffer[:_SEP_LINE_BYTES].tobytes())
        if line is None or line["delimiter"].decode() == self._options["quote"]:
            return None
        self._buffer = self._buffer[line.end() :]
        self._line += 1
        return line["delimiter"].decode()

    def _split_first_row(self, delimiter: str) -> list[str]:
        """Return the cells of the first row, or none if it is malformed."""
        while True:
            try:
                cells = self.parse(infer_columns, delimiter=delimiter, max_rows=0)["header"]
            except DataError:
                return []
            if cells or not self._options["partial"] or len(self._buffer) > MAX_ROW_BYTES // 4:
                return cells or []
            self._fill()

    def _find_delimiter(self, columns: list[str] | None) -> str:
        """Return the one delimiter that splits the first row, into ``columns`` if given."""
        rows = {delimiter: self._split_first_row(delimiter) for delimiter in DELIMITERS}
        found = [delimiter for delimiter, cells in rows.items() if len(cells) > 1]
        if columns is not None:
            fitting = [delimiter for delimiter in found if len(rows[delimiter]) == len(columns)]
            found = [] if len(columns) == 1 else fitting or found[:1]
        if quote := self._options["quote"]:
            # Splitting inside a quoted cell leaves stray quotes behind.
            found = [char for char in found if quote not in "".join(rows[char])] or found
        if len(found) > 1:
            reason = (
                f"the delimiter could be {' or '.join(map(repr, found))}; set it, "
                "or set skip_lines (--skip-lines) if lines precede the header"
            )
            raise DataError(reason, file=self._name)
        return found[0] if found else ","

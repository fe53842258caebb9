"""Feeding a CSV or JSON Lines file to the core, block by block."""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Callable
from typing import Any, TypeVar

from nervix_ffi._data.convert import CoreOptions, Report, infer_columns, relocate
from nervix_ffi._files.paths import InputFile
from nervix_ffi.errors import DataError

T = TypeVar("T")

BLOCK_BYTES = 1 << 20
#: Far above any batch limit. It keeps an open quote from pulling a whole file into memory.
MAX_ROW_BYTES = 64 << 20
#: The rows that decide between delimiters if the header contains several.
DELIMITER_SAMPLE_ROWS = 100

#: The first line that Excel accepts as a declaration of the delimiter.
_SEP_LINE = re.compile(rb'("?)sep=(?P<delimiter>[^"\r\n\x80-\xff])\1(\r\n?|\n|\Z)', re.IGNORECASE)
_SEP_LINE_BYTES = len(b'"sep=;"\r\n')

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
        self, file: InputFile, stream: Any, encoding: str | None, options: CoreOptions
    ) -> None:
        self._name = file.name
        self._stream = stream
        self._options = {
            **options,
            "format": "jsonl" if file.format == "jsonl" else "csv",
            "partitions": file.partitions,
            "partial": True,  # More text may follow the buffer.
        }
        self._row, self._line = 0, 1
        self._needs_input = False
        self.done = False
        head = stream.read(4)
        self._decoder = self._choose_decoder(head, encoding)
        self._buffer = memoryview(self._to_utf8(head).removeprefix(codecs.BOM_UTF8))
        self._fill()
        for pattern, description in _BINARY_FORMATS.items():
            if re.match(pattern, self._buffer[:16].tobytes()):
                raise DataError(f"the file is {description}", file=file.name)
        if file.format != "jsonl":
            declared = self._read_sep_line() or ("\t" if file.format == "tsv" else None)
            delimiter = options.get("delimiter") or declared or self._find_delimiter()
            self._options["delimiter"] = delimiter

    def parse(self, function: Callable[[memoryview, CoreOptions], T], **options: object) -> T:
        """Apply a core function to the unread text, without consuming it."""
        if self._needs_input:
            self._fill()
        try:
            return function(self._buffer, self._options | options)
        except DataError as error:
            raise relocate(error, self._name, self._row, self._line) from None

    def advance(self, report: Report, max_rows: int | None = None) -> None:
        """Consume the text that a call of ``parse`` reported."""
        self._buffer = self._buffer[report["bytes"] :]
        self._row += report["rows"]
        self._line += report["lines"]
        self._options["header"] = report["header"]
        self._needs_input = report["rows"] != max_rows
        self.done = self._needs_input and not self._options["partial"]

    def error(self, reason: str) -> DataError:
        """Return an error about the next row."""
        return DataError(reason, file=self._name, row=self._row, line=self._line)

    def _fill(self) -> None:
        pending, stream = len(self._buffer), self._stream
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

    def _read_sep_line(self) -> str | None:
        """Consume a first line such as ``sep=;``, and return its delimiter."""
        while (
            self._options["partial"]
            and len(self._buffer) < _SEP_LINE_BYTES
            and ord("\n") not in self._buffer
        ):
            self._fill()
        line = _SEP_LINE.match(self._buffer[:_SEP_LINE_BYTES].tobytes())
        if line is None:
            return None
        self._buffer = self._buffer[line.end() :]
        self._line += 1
        return line["delimiter"].decode()

    def _sample(self, delimiter: str, rows: int) -> Report | None:
        """Parse the header and up to ``rows`` rows. Return None if they are malformed."""
        while True:
            try:
                report = self.parse(infer_columns, delimiter=delimiter, max_rows=rows)
            except DataError:
                return None
            complete = report["header"] and report["rows"] == rows
            if complete or not self._options["partial"] or len(self._buffer) > MAX_ROW_BYTES // 4:
                return report if report["header"] else None
            self._fill()

    def _find_delimiter(self) -> str:
        candidates = [
            delimiter
            for delimiter in ",;\t"
            if (sample := self._sample(delimiter, 0)) and len(sample["header"]) > 1
        ]
        if len(candidates) > 1:
            return self._choose_delimiter(candidates)
        if not candidates or candidates == [","] or self._is_only_in_header(candidates[0]):
            return ","
        return candidates[0]

    def _choose_delimiter(self, candidates: list[str]) -> str:
        """Decide by the first rows between delimiters that all split the header."""
        samples = {
            delimiter: sample
            for delimiter in candidates
            if (sample := self._sample(delimiter, DELIMITER_SAMPLE_ROWS))
        }
        if not samples:  # Reading will report the bad row.
            return next((char for char in candidates if self._sample(char, 1)), candidates[0])
        # Splitting inside a quoted name leaves stray quotes behind.
        clean = [char for char, sample in samples.items() if '"' not in "".join(sample["header"])]
        fitting = clean or list(samples)
        if len(fitting) > 1 and samples[fitting[0]]["rows"]:
            reason = f"the delimiter could be {' or '.join(map(repr, fitting))}; set it"
            raise DataError(reason, file=self._name)
        return fitting[0]

    def _is_only_in_header(self, delimiter: str) -> bool:
        """Return whether the file has a single column whose name contains the delimiter."""
        if self._sample(delimiter, 1):
            return False
        header, sample = self._sample(",", 0), self._sample(",", DELIMITER_SAMPLE_ROWS)
        if header is None or sample is None:
            return False
        return ord(delimiter) not in self._buffer[header["bytes"] : sample["bytes"]]

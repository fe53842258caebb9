//! CSV records, split by csv-core, or faster by simd-csv where the two are known to agree.
//!
//! Both accept any input, so each quoted cell is checked against the bytes it came from.

use std::borrow::Cow;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use simd_csv::{ZeroCopyReader, ZeroCopyReaderBuilder};

use super::{Converted, Options, MAX_CELLS, TOO_MANY_CELLS};

const BAD_QUOTE: &str = "a quote is not closed, or text follows the closing quote; \
                         if quotes are ordinary text, set quote=None (--quote none)";

/// Stands for the quote if there is none. It never occurs in UTF-8.
const NO_QUOTE: u8 = 0xff;

/// The fast reader sees only this much of a block. It indexes every cell of a record before
/// `MAX_CELLS` can be checked, with up to 32 bytes for each.
const FAST_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Cell<'a> {
    pub(super) text: Cow<'a, str>,
    pub(super) quoted: bool,
}

pub(super) struct Splitter<'a> {
    reader: Reader,
    /// Dropped once it has ended a record at another place than `reader`.
    fast_reader: Option<ZeroCopyReader<&'a [u8]>>,
    quote: u8,
    output: Vec<u8>,
    /// The cells of the last record. After an error, the cells before the malformed one.
    pub(super) cells: Vec<Cell<'a>>,
}

impl<'a> Splitter<'a> {
    /// Prepares to split the records of `block`, one after the other.
    pub(super) fn new(block: &'a str, options: &Options) -> Self {
        let delimiter = options.delimiter.unwrap_or(b',');
        let quote = options.quote.0.unwrap_or(NO_QUOTE);
        let block = block.as_bytes();
        let fast_reader = ZeroCopyReaderBuilder::new()
            .delimiter(delimiter)
            .quote(quote)
            .has_headers(false)
            .flexible(true)
            .from_reader(block.get(..FAST_BYTES).unwrap_or(block));
        let mut reader = ReaderBuilder::new()
            .delimiter(delimiter)
            .quote(quote)
            .build();
        // The first read strips U+FEFF, which in the middle of a file is data.
        reader.read_field(b"\n", &mut [0]);
        Self {
            reader,
            fast_reader: Some(fast_reader),
            quote,
            output: vec![0; 1024],
            cells: Vec::new(),
        }
    }

    /// Splits the first record of `text`. A blank line has no cells.
    ///
    /// Returns its length with the line ending, or `None` if the record is incomplete.
    pub(super) fn split(&mut self, text: &'a str, partial: bool) -> Converted<Option<usize>> {
        if text.starts_with(['\r', '\n']) {
            return self.split_any(text, partial); // The fast reader skips blank lines.
        }
        let fast = self.split_fast(text);
        if let Some((length, true)) = fast {
            return Ok(Some(length));
        }
        let length = self.split_any(text, partial)?;
        if length != fast.map(|(length, _)| length) {
            self.fast_reader = None;
        }
        Ok(length)
    }

    /// Returns the length of the fast reader's next record, and whether its cells can be used.
    ///
    /// They can if it has no CR, and no quotes other than a pair around a cell.
    #[inline]
    fn split_fast(&mut self, text: &'a str) -> Option<(usize, bool)> {
        let record = self.fast_reader.as_mut()?.read_byte_record().ok()??;
        let line = record.as_slice();
        let length = match text.as_bytes().strip_prefix(line)? {
            [b'\n', ..] => line.len() + 1,
            [b'\r', b'\n', ..] => line.len() + 2,
            _ => return None,
        };
        if record.len() > MAX_CELLS {
            return None;
        }
        let quote = self.quote;
        let mut start = 0;
        let mut enclosing_quotes = 0;
        self.cells.clear();
        for raw in record.iter() {
            let quoted = matches!(raw, [first, .., last] if *first == quote && *last == quote);
            let margin = usize::from(quoted);
            let text = text.get(start + margin..start + raw.len() - margin)?.into();
            self.cells.push(Cell { text, quoted });
            enclosing_quotes += 2 * margin;
            start += raw.len() + 1;
        }
        Some((length, count_special(line, quote) == enclosing_quotes))
    }

    fn split_any(&mut self, text: &'a str, partial: bool) -> Converted<Option<usize>> {
        self.cells.clear();
        let mut record_end = text.starts_with(['\r', '\n']);
        let mut position = usize::from(record_end);
        let (mut start, mut written) = (0, 0);
        while !record_end {
            let input = text.as_bytes().get(position..).unwrap_or_default();
            if input.is_empty() && partial {
                return Ok(None);
            }
            let output = self.output.get_mut(written..).unwrap_or_default();
            let (result, read, bytes_written) = self.reader.read_field(input, output);
            position += read;
            written += bytes_written;
            match result {
                ReadFieldResult::InputEmpty => {}
                ReadFieldResult::OutputFull => self.output.resize(self.output.len() * 2, 0),
                ReadFieldResult::End => return Ok(None),
                ReadFieldResult::Field { .. } if self.cells.len() == MAX_CELLS => {
                    return Err(TOO_MANY_CELLS)
                }
                ReadFieldResult::Field { record_end: last } => {
                    let raw = text.get(start..position - usize::from(read > 0));
                    self.cells.push(
                        raw.and_then(|raw| self.cell(raw, written))
                            .ok_or(BAD_QUOTE)?,
                    );
                    (start, written, record_end) = (position, 0, last);
                }
            }
        }
        Ok(match text.as_bytes().get(position.saturating_sub(1)..) {
            Some([b'\r', b'\n', ..]) => Some(position + 1),
            Some([b'\r']) if partial => None,
            _ => Some(position),
        })
    }

    #[inline]
    fn cell(&self, raw: &'a str, written: usize) -> Option<Cell<'a>> {
        let quote = self.quote;
        if raw.bytes().next() != Some(quote) {
            return Some(Cell {
                text: raw.into(),
                quoted: false,
            });
        }
        let inner = raw.get(1..)?.strip_suffix(char::from(quote))?;
        let output = self.output.get(..written)?;
        let text = match output.iter().filter(|byte| **byte == quote).count() {
            quotes if written + quotes != inner.len() => return None,
            0 => inner.into(),
            _ => String::from_utf8(output.to_vec()).ok()?.into(),
        };
        Some(Cell { text, quoted: true })
    }
}

/// Counts quotes and CRs. Summing bytes in blocks lets the compiler use vector instructions.
#[inline]
fn count_special(line: &[u8], quote: u8) -> usize {
    let count = |bytes: &[u8]| {
        let flags = bytes.iter().map(|byte| (*byte == quote) | (*byte == b'\r'));
        usize::from(flags.fold(0, |sum: u8, flag| sum.wrapping_add(flag.into())))
    };
    let (blocks, rest) = line.as_chunks::<16>();
    blocks.iter().map(|block| count(block)).sum::<usize>() + count(rest)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Record = (Converted<Option<usize>>, Vec<(String, bool)>);

    fn split_all<'a>(mut splitter: Splitter<'a>, mut text: &'a str, partial: bool) -> Vec<Record> {
        let mut records = Vec::new();
        loop {
            let result = splitter.split(text, partial);
            let cells = splitter.cells.iter();
            let cells = cells.map(|cell| (cell.text.to_string(), cell.quoted));
            records.push((result, cells.collect()));
            match result {
                Ok(Some(length)) => text = text.split_at(length).1,
                _ => return records,
            }
        }
    }

    #[test]
    fn fast_reader_does_not_index_a_huge_record() {
        let text = ",".repeat(2 * FAST_BYTES);
        let mut reader = Splitter::new(&text, &Options::default())
            .fast_reader
            .unwrap();
        assert!(reader.read_byte_record().unwrap().unwrap().len() <= FAST_BYTES + 1);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]

        #[test]
        fn fast_reader_changes_nothing(
            text in r#"(a|,|,|\n|\n|\r\n|"a,\n"|""|a{20}|["'\ré\u{feff}]){0,24}"#,
            options in prop::sample::select(&["", r#"{"quote":""}"#, r#"{"quote":"'"}"#][..]),
            partial: bool,
            // The fast reader refills its buffer after 8 KiB.
            padding in prop_oneof![9 => Just(0), 1 => 8150..8200usize],
            hidden in prop_oneof![Just(0), 0..40usize],
        ) {
            let options = Options::parse(options)?;
            let text = "a".repeat(padding) + &text;
            // As in a block above `FAST_BYTES`, the fast reader's text may end anywhere.
            let visible = text.get(..text.len().saturating_sub(hidden)).unwrap_or(&text);
            let fast = Splitter::new(visible, &options);
            let general = Splitter { fast_reader: None, ..Splitter::new(&text, &options) };
            prop_assert_eq!(split_all(fast, &text, partial), split_all(general, &text, partial));
        }
    }
}

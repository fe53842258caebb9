//! CSV records, split by csv-core.
//!
//! csv-core accepts any input, so each quoted cell is checked against the bytes it came from.

use std::borrow::Cow;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use super::{Converted, Options, MAX_CELLS, TOO_MANY_CELLS};

const BAD_QUOTE: &str = "a quote is not closed, or text follows the closing quote; \
                         if quotes are ordinary text, set quote=None (--quote none)";

#[derive(Default)]
pub(super) struct Cell<'a> {
    pub(super) text: Cow<'a, str>,
    pub(super) quoted: bool,
}

pub(super) struct Splitter<'a> {
    reader: Reader,
    quote: Option<u8>,
    output: Vec<u8>,
    /// The cells of the last record. After an error, the cells before the malformed one.
    pub(super) cells: Vec<Cell<'a>>,
}

impl<'a> Splitter<'a> {
    pub(super) fn new(options: &Options) -> Self {
        let quote = options.quote.0;
        let mut reader = ReaderBuilder::new()
            .delimiter(options.delimiter.unwrap_or(b','))
            .quoting(quote.is_some())
            .quote(quote.unwrap_or_default())
            .build();
        // The first read strips U+FEFF, which in the middle of a file is data.
        reader.read_field(b"\n", &mut [0]);
        Self {
            reader,
            quote,
            output: vec![0; 1024],
            cells: Vec::new(),
        }
    }

    /// Splits the first record of `text`. A blank line has no cells.
    ///
    /// Returns its length with the line ending, or `None` if the record is incomplete.
    pub(super) fn split(&mut self, text: &'a str, partial: bool) -> Converted<Option<usize>> {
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
        let Some(quote) = self
            .quote
            .filter(|quote| raw.bytes().next() == Some(*quote))
        else {
            return Some(Cell {
                text: raw.into(),
                quoted: false,
            });
        };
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

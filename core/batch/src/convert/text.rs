//! Reading a block of CSV or JSON. The host does the I/O and keeps what is left unread.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use arrow_array::make_array;
use nervix_wire::types::RowSchema;

use super::budget::Budget;
use super::column::ColumnBuilder;
use super::csv::{Cell, Splitter};
use super::infer::{Inference, InferredColumn};
use super::names::{collision, KeyMatch, Matcher};
use super::options::Format;
use super::value::Value;
use super::{json, DataError, Options};
use crate::Batch;

const LAYOUT_ADVICE: &str = "if lines precede the header, set skip_lines (--skip-lines); \
                             if the header is missing or wrong, set columns (--columns)";

/// After this many rows that fit, the header is not the reason for one that does not.
const MAX_PREAMBLE_ROWS: usize = 50;

/// How much of a block was read.
#[derive(Debug, Default)]
pub struct Consumed {
    pub rows: usize,
    pub bytes: usize,
    pub lines: usize,
    /// The CSV header, to pass along with the next block.
    pub header: Option<Vec<String>>,
}

/// Receives the rows of a block.
pub(super) trait RowSink {
    fn header(&mut self, names: &[String]) -> Result<(), DataError>;
    fn record(&mut self, cells: &[Cell<'_>]) -> Result<(), DataError>;
    fn object(&mut self, entries: &[(Cow<'_, str>, &str)], row: usize) -> Result<(), DataError>;
}

/// Converts the complete rows at the start of `block`.
///
/// # Errors
/// The first row that is malformed or does not fit.
pub fn read_text(
    schema: &Arc<RowSchema>,
    block: &[u8],
    options: &Options,
) -> Result<(Batch, Consumed), DataError> {
    let matcher = Matcher::new(&schema.fields, options);
    let budget = Budget::new(options);
    let mut sink = BatchSink {
        columns: schema
            .fields
            .iter()
            .map(|field| ColumnBuilder::new(field, options, &budget))
            .collect(),
        defaults: matcher.defaults()?,
        matcher,
        positions: Vec::new(),
        keys: HashMap::new(),
    };
    // A cell takes at least one byte of the block, so this is in proportion to the input.
    let capacity = options
        .max_rows
        .unwrap_or(0)
        .min(block.len() / schema.fields.len().max(1));
    for column in &mut sink.columns {
        column.reserve(capacity);
    }
    let consumed = read(block, options, &mut sink)?;
    let columns = sink
        .columns
        .into_iter()
        .map(|column| column.finish().map(make_array));
    let columns = columns.collect::<Result<_, _>>()?;
    let rows = if options.skip { 0 } else { consumed.rows };
    Ok((Batch::new(Arc::clone(schema), rows, columns), consumed))
}

/// Finds the types that hold every value of the complete rows at the start of `block`.
///
/// # Errors
/// The first malformed row.
pub fn infer_text(
    block: &[u8],
    options: &Options,
) -> Result<(Vec<InferredColumn>, Consumed), DataError> {
    let mut sink = Inference::new(options);
    let consumed = read(block, options, &mut sink)?;
    Ok((sink.finish(), consumed))
}

fn read(block: &[u8], options: &Options, sink: &mut dyn RowSink) -> Result<Consumed, DataError> {
    let (text, invalid) = match std::str::from_utf8(block) {
        Ok(text) => (text, false),
        Err(error) => (
            block.utf8_chunks().next().map_or("", |chunk| chunk.valid()),
            error.error_len().is_some() || !options.partial,
        ),
    };
    let mut reader = BlockReader {
        text,
        partial: options.partial || invalid,
        options,
        sink,
        splitter: Splitter::new(text, options),
        consumed: Consumed {
            header: options.header.clone(),
            ..Consumed::default()
        },
    };
    if let Some(header) = &options.header {
        reader.sink.header(header)?;
    }
    let result = reader.read_rows(invalid);
    let mut consumed = reader.consumed;
    consumed.lines = count_lines(block.get(..consumed.bytes).unwrap_or_default());
    let in_row = options.format != Format::Csv || consumed.header.is_some();
    match result {
        Ok(()) => Ok(consumed),
        Err(error) => Err(DataError {
            row: in_row.then_some(consumed.rows),
            line: Some(consumed.lines),
            ..error
        }),
    }
}

/// Counts LF, CR LF and lone CR.
fn count_lines(text: &[u8]) -> usize {
    let bare_returns =
        memchr::memchr_iter(b'\r', text).filter(|offset| text.get(offset + 1) != Some(&b'\n'));
    memchr::memchr_iter(b'\n', text).count() + bare_returns.count()
}

struct BlockReader<'a> {
    text: &'a str,
    partial: bool,
    options: &'a Options,
    sink: &'a mut dyn RowSink,
    splitter: Splitter<'a>,
    consumed: Consumed,
}

impl<'a> BlockReader<'a> {
    /// Reads until the text or the row limit ends. `invalid` means undecodable bytes follow.
    fn read_rows(&mut self, invalid: bool) -> Result<(), DataError> {
        let csv = self.options.format == Format::Csv;
        while Some(self.consumed.rows) != self.options.max_rows
            || csv && self.consumed.header.is_none()
        {
            let rest = self.text.get(self.consumed.bytes..).unwrap_or_default();
            let length = match self.options.format {
                Format::Csv => self.read_record(rest)?,
                _ => self.read_object(rest)?,
            };
            match length {
                Some(length) => self.consumed.bytes += length,
                None if invalid => {
                    let reason =
                        "the text cannot be decoded; set the encoding, for example to cp1252";
                    return Err(self.cell_error(reason));
                }
                None => break,
            }
        }
        Ok(())
    }

    /// An error in the cell after those that were split.
    fn cell_error(&self, reason: &str) -> DataError {
        let header = self.consumed.header.as_deref().unwrap_or_default();
        DataError {
            column: header.get(self.splitter.cells.len()).cloned(),
            ..DataError::new(reason)
        }
    }

    fn read_record(&mut self, text: &'a str) -> Result<Option<usize>, DataError> {
        let split = self.splitter.split(text, self.partial);
        let Some(length) = split.map_err(|reason| self.cell_error(reason))? else {
            return Ok(None);
        };
        let cells = &mut self.splitter.cells;
        let width = self.consumed.header.as_ref().map(Vec::len);
        if cells.is_empty() && width == Some(1) {
            // With a single column, a blank line is how a null is written.
            cells.push(Cell::default());
        }
        match (width, cells.len()) {
            (_, 0) => {}
            (None, _) => {
                let header: Vec<String> = cells.iter().map(|cell| cell.text.to_string()).collect();
                self.sink.header(&header)?;
                self.consumed.header = Some(header);
            }
            _ if self.options.skip => self.consumed.rows += 1,
            (Some(width), found) if width != found => {
                let mut reason = format!("expected {width} cells, but found {found}");
                if self.options.rows_before.saturating_add(self.consumed.rows) < MAX_PREAMBLE_ROWS {
                    reason = format!("{reason}; {LAYOUT_ADVICE}");
                }
                return Err(self.cell_error(&reason));
            }
            _ => {
                self.sink.record(cells)?;
                self.consumed.rows += 1;
            }
        }
        Ok(Some(length))
    }

    fn read_object(&mut self, text: &str) -> Result<Option<usize>, DataError> {
        let row = if self.options.format == Format::JsonArray {
            json::next_array_row(text, self.partial).map_err(DataError::new)?
        } else {
            let line = text.split_inclusive('\n').next();
            line.filter(|line| !self.partial || line.ends_with('\n'))
                .map(|line| (line.trim_ascii_end(), line.len()))
        };
        let Some((content, length)) = row else {
            return Ok(None);
        };
        if !content.is_empty() {
            if !self.options.skip {
                let entries = json::split_object(content)?;
                self.sink.object(&entries, self.consumed.rows)?;
            }
            self.consumed.rows += 1;
        }
        Ok(Some(length))
    }
}

struct BatchSink<'a> {
    matcher: Matcher<'a>,
    columns: Vec<ColumnBuilder<'a>>,
    defaults: Vec<Value<'a>>,
    /// The CSV column of each field.
    positions: Vec<Option<usize>>,
    /// The field of each JSON key seen so far.
    keys: HashMap<String, KeyMatch>,
}

impl RowSink for BatchSink<'_> {
    fn header(&mut self, names: &[String]) -> Result<(), DataError> {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        self.positions = self.matcher.columns(&names, LAYOUT_ADVICE)?;
        Ok(())
    }

    fn record(&mut self, cells: &[Cell<'_>]) -> Result<(), DataError> {
        let sources = self.positions.iter().zip(&self.defaults);
        for (column, (position, default)) in self.columns.iter_mut().zip(sources) {
            match position.and_then(|position| cells.get(position)) {
                Some(cell) => column.push_cell(&cell.text, cell.quoted)?,
                None => column.push(default)?,
            }
        }
        Ok(())
    }

    fn object(&mut self, entries: &[(Cow<'_, str>, &str)], row: usize) -> Result<(), DataError> {
        let mut matched = false;
        let mut all_keys = None;
        for (key, text) in entries {
            let found = match self.keys.get(&**key) {
                Some(found) => *found,
                None => *self
                    .keys
                    .entry(key.to_string())
                    .or_insert(self.matcher.key(key)?),
            };
            let index = match found {
                KeyMatch::Field(index) => index,
                KeyMatch::Ignored => continue,
                KeyMatch::NearRename => {
                    let keys = all_keys
                        .get_or_insert_with(|| entries.iter().map(|(key, _)| &**key).collect());
                    self.matcher.check_missed_rename(key, keys)?;
                    continue;
                }
            };
            matched = true;
            match self.columns.get_mut(index) {
                Some(column) if column.len() > row => return Err(collision(&column.field.name)),
                Some(column) => column.push(&json::file_value(text))?,
                None => {}
            }
        }
        if let Some((first, _)) = entries.first().filter(|_| !matched) {
            return Err(self.matcher.no_match(first, "check the keys"));
        }
        for (column, default) in self.columns.iter_mut().zip(&self.defaults) {
            if column.len() == row {
                column.push(default)?;
            }
        }
        Ok(())
    }
}

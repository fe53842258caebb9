//! Turns a published batch into frame-sized payloads for each subscription: groups by branch,
//! samples, filters and redacts.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use nervix_wire::types::{CellValue, RowBranch, RowSchema, RowsSkippedCause, SubscriptionHandle};
use nervix_wire::{Dialect, EncodeError, ProtocolVersion};

use super::branch::{self, Group};
use super::catalog::RelayView;
use super::columns::{Column, CELL_BYTES};
use super::eval::{EvalError, Row, Slot, Value};
use super::expr::TypedExpr;
use super::fields::{arrow_schema, wire_fields};
use super::ids::SubscriptionId;
use super::program;
use crate::plexus::ast::Field;

pub(crate) const MAX_FRAME_ROWS: usize = 256;

/// The target size of a frame, by a conservative estimate: half the peer's limit.
const FRAME_BUDGET_BYTES: usize = nervix_wire::FRAME_LIMIT / 2;

/// Per-frame overhead, excluding the subscription name.
const FRAME_BYTES: usize = 512;

/// Per-row overhead.
const ROW_BYTES: usize = 32;

/// The result of publishing a batch.
#[derive(Debug, Default)]
pub(crate) struct Published {
    /// Rows that entered the relay.
    pub rows: u64,
    /// At most one entry per subscription, oldest subscription first.
    pub deliveries: Vec<Delivery>,
}

#[derive(Debug, Clone)]
pub(crate) struct Delivery {
    pub subscription: SubscriptionId,
    /// In relay order within each branch; each payload is one frame.
    pub frames: Vec<RowsPayload>,
    /// Rows skipped because of errors. At most one entry per cause, never with a zero count.
    pub skipped: Vec<(RowsSkippedCause, u64, String)>,
}

/// One frame's rows. Cheap to clone: it shares the batch and builds cells only when encoded.
#[derive(Debug, Clone)]
pub(crate) struct RowsPayload {
    source: Arc<Source>,
    key: Option<Arc<[CellValue]>>,
    rows: Vec<usize>,
}

/// A batch and its declared fields.
#[derive(Debug)]
pub(crate) struct Source {
    pub batch: RecordBatch,
    pub fields: Arc<[Field]>,
}

impl Source {
    /// Returns a reader per column, or `None` if the batch does not have the declared types.
    pub(crate) fn columns(&self) -> Option<Vec<Column<'_>>> {
        program::columns(&self.fields, self.batch.columns())
    }
}

impl RowsPayload {
    pub(crate) fn row_count(&self) -> usize {
        self.rows.len()
    }

    /// The branch key's cells, for a branched relay.
    pub(crate) fn key(&self) -> Option<&[CellValue]> {
        self.key.as_deref()
    }

    /// The rows' cells, sensitive ones redacted.
    pub(crate) fn rows(&self) -> Vec<Vec<CellValue>> {
        let Some(columns) = self.source.columns() else {
            return Vec::new();
        };
        let cells: Vec<(&Field, Column<'_>)> = self.source.fields.iter().zip(columns).collect();
        self.rows
            .iter()
            .map(|row| {
                cells
                    .iter()
                    .map(|(field, column)| {
                        if field.sensitive {
                            CellValue::RedactedCell
                        } else {
                            column.cell(*row)
                        }
                    })
                    .collect()
            })
            .collect()
    }

    /// Splits the payload in two. Returns `None` for a single row.
    pub(crate) fn split_in_half(&self) -> Option<[Self; 2]> {
        let (first, second) = self.rows.split_at(self.rows.len() / 2);
        let half = |rows: &[usize]| Self {
            rows: rows.to_vec(),
            ..self.clone()
        };
        (!first.is_empty()).then(|| [half(first), half(second)])
    }

    /// The finished SubscriptionRows frame for this handle.
    pub(crate) fn encode(
        &self,
        handle: &SubscriptionHandle,
        dialect: &Dialect,
    ) -> Result<Vec<u8>, EncodeError> {
        nervix_wire::encode_rows(handle, dialect, self.key(), &self.rows())
    }
}

/// The parts of a relay's declaration needed for publishing.
#[derive(Debug)]
pub(crate) struct RelayShape {
    pub fields: Arc<[Field]>,
    pub schema: SchemaRef,
    key: Option<Vec<KeyField>>,
}

/// A field of the branch key and the column it is taken from.
#[derive(Debug)]
struct KeyField {
    declared: Field,
    column: usize,
}

impl RelayShape {
    /// Fails unless the relay has a matching field for each field of the branch key.
    pub(crate) fn new(view: &RelayView<'_>) -> Result<Self, String> {
        let key = match view.branch {
            None => None,
            Some((branch, key)) => Some(
                key.iter()
                    .map(|declared| {
                        let column = view.fields.iter().position(|field| {
                            field.name == declared.name
                                && field.field_type == declared.field_type
                                // The key must not leak a value that is redacted in the row.
                                && (declared.sensitive || !field.sensitive)
                        });
                        column.map_or_else(
                            || {
                                Err(format!(
                                    "rows of the relay `{}` have no field `{} {}` as sensitive \
                                     as the key of the branch `{}` to take it from",
                                    view.relay.name.text,
                                    declared.name.text,
                                    declared.field_type,
                                    branch.name.text
                                ))
                            },
                            |column| {
                                Ok(KeyField {
                                    declared: declared.clone(),
                                    column,
                                })
                            },
                        )
                    })
                    .collect::<Result<Vec<_>, String>>()?,
            ),
        };
        Ok(Self {
            fields: view.fields.into(),
            schema: arrow_schema(view.fields),
            key,
        })
    }
}

/// Returns the row schema that subscribers see.
pub(crate) fn row_schema(view: &RelayView<'_>) -> RowSchema {
    RowSchema {
        fields: wire_fields(view.fields),
        branch: view.branch.map(|(branch, key)| RowBranch {
            branch: branch.name.text.clone(),
            fields: wire_fields(key),
        }),
    }
}

/// A subscription to a relay.
#[derive(Debug, Clone)]
pub(crate) struct Reader {
    pub id: SubscriptionId,
    pub name: String,
    pub filter: Option<TypedExpr>,
    sampler: Option<Sampler>,
    /// If false, the subscription applies backpressure to its relay.
    pub has_capacity: bool,
}

/// Draws at random for each row.
#[derive(Debug, Clone)]
struct Sampler {
    rate: f64,
    draws: u64,
    keys: RandomState,
}

impl Reader {
    pub(crate) fn new(
        id: SubscriptionId,
        name: String,
        filter: Option<TypedExpr>,
        sample_rate: Option<f64>,
    ) -> Self {
        Self {
            id,
            name,
            filter,
            sampler: sample_rate.map(|rate| Sampler {
                rate,
                draws: 0,
                keys: RandomState::new(),
            }),
            has_capacity: true,
        }
    }

    /// Returns whether to deliver the next row.
    fn sample_next(&mut self) -> bool {
        let Some(sampler) = &mut self.sampler else {
            return true;
        };
        sampler.draws += 1;
        let draw = u32::try_from(sampler.keys.hash_one(sampler.draws) >> 32).unwrap_or(0);
        f64::from(draw) < sampler.rate * (f64::from(u32::MAX) + 1.0)
    }
}

/// Groups a batch by the relay's key columns, in order of first appearance.
pub(crate) fn groups(
    shape: &RelayShape,
    columns: &[Column<'_>],
    rows: usize,
) -> Result<Vec<Group>, String> {
    let Some(key) = &shape.key else {
        return Ok(vec![Group {
            key: None,
            rows: (0..rows).collect(),
        }]);
    };
    let key: Vec<(&Field, &Column<'_>)> = key
        .iter()
        .filter_map(|field| Some((&field.declared, columns.get(field.column)?)))
        .collect();
    branch::split(&key, 0..rows)
}

struct BatchRow<'a> {
    columns: &'a [Column<'a>],
    row: usize,
}

impl Row for BatchRow<'_> {
    fn value(&self, slot: Slot) -> Value<'_> {
        match slot {
            Slot::Input(column) => self
                .columns
                .get(column)
                .map_or(Value::Null, |column| column.value(self.row)),
            _ => Value::Null,
        }
    }
}

/// The count and first message of skipped rows, per cause.
#[derive(Default)]
struct Skipped(Vec<(RowsSkippedCause, u64, String)>);

impl Skipped {
    fn add(&mut self, cause: RowsSkippedCause, reason: impl std::fmt::Display) {
        match self.0.iter_mut().find(|(known, _, _)| *known == cause) {
            Some((_, count, _)) => *count += 1,
            None => self.0.push((cause, 1, reason.to_string())),
        }
    }
}

/// Returns the rows of a group that pass the filter.
fn filter_rows(
    filter: Option<&TypedExpr>,
    columns: &[Column<'_>],
    rows: &[usize],
    now: Option<i64>,
    skipped: &mut Skipped,
) -> Vec<usize> {
    let Some(filter) = filter else {
        return rows.to_vec();
    };
    let mut filter_rows = Vec::new();
    for row in rows {
        match filter.matches(&BatchRow { columns, row: *row }, now) {
            Ok(true) => filter_rows.push(*row),
            Ok(false) => (),
            Err(error @ EvalError::NoDomainTime) => {
                skipped.add(RowsSkippedCause::DomainTimeUnavailable, error);
            }
            Err(error) => skipped.add(
                RowsSkippedCause::FilterFailed,
                format_args!("row {row}: {error}"),
            ),
        }
    }
    filter_rows
}

/// Cuts rows of one branch into payloads that fit frames.
struct FrameSplitter<'a> {
    source: &'a Arc<Source>,
    columns: &'a [Column<'a>],
    subscription: &'a str,
}

impl FrameSplitter<'_> {
    fn row_bytes(&self, row: usize) -> usize {
        self.source
            .fields
            .iter()
            .zip(self.columns)
            .map(|(field, column)| {
                if field.sensitive {
                    CELL_BYTES
                } else {
                    column.frame_bytes(row)
                }
            })
            .fold(ROW_BYTES, usize::saturating_add)
    }

    fn payload(&self, group: &Group, rows: Vec<usize>) -> RowsPayload {
        RowsPayload {
            source: Arc::clone(self.source),
            key: group.key.as_ref().map(|key| Arc::clone(&key.cells)),
            rows,
        }
    }

    /// Checks whether a row fits in a frame although its estimated size does not.
    fn fits_alone(&self, payload: &RowsPayload) -> Result<(), EncodeError> {
        let widest = SubscriptionHandle {
            name: self.subscription.to_string(),
            generation: u64::MAX,
        };
        payload
            .encode(&widest, &Dialect::new(ProtocolVersion::Nxel))
            .map(|_| ())
    }

    fn cut(
        &self,
        group: &Group,
        rows: &[usize],
        frames: &mut Vec<RowsPayload>,
        skipped: &mut Skipped,
    ) {
        let budget = FRAME_BUDGET_BYTES
            .saturating_sub(FRAME_BYTES)
            .saturating_sub(self.subscription.len())
            .saturating_sub(key_bytes(group.key.as_ref().map(|key| key.cells.as_ref())));
        let mut open = Vec::new();
        let mut bytes = 0_usize;
        for row in rows {
            let of_row = self.row_bytes(*row);
            if open.len() == MAX_FRAME_ROWS || bytes.saturating_add(of_row) > budget {
                if !open.is_empty() {
                    frames.push(self.payload(group, std::mem::take(&mut open)));
                }
                bytes = 0;
            }
            if of_row > budget {
                let single_row = self.payload(group, vec![*row]);
                match self.fits_alone(&single_row) {
                    Ok(()) => frames.push(single_row),
                    Err(error) => skipped.add(
                        RowsSkippedCause::EncodingFailed,
                        format_args!("row {row}: {error}"),
                    ),
                }
                continue;
            }
            bytes = bytes.saturating_add(of_row);
            open.push(*row);
        }
        if !open.is_empty() {
            frames.push(self.payload(group, open));
        }
    }
}

fn key_bytes(key: Option<&[CellValue]>) -> usize {
    key.unwrap_or_default()
        .iter()
        .map(|cell| match cell {
            CellValue::StringCell(cell) => cell.value.len(),
            CellValue::BytesCell(cell) => cell.value.len(),
            _ => 0,
        })
        .fold(0, |sum: usize, bytes| {
            sum.saturating_add(bytes).saturating_add(CELL_BYTES)
        })
}

/// Hands a batch to the readers of its relay; `now` is the domain's time.
pub(crate) fn publish<'r>(
    source: &Arc<Source>,
    columns: &[Column<'_>],
    groups: &[Group],
    now: Option<i64>,
    readers: impl Iterator<Item = &'r mut Reader>,
) -> Vec<Delivery> {
    let mut deliveries = Vec::new();
    for reader in readers {
        let mut frames = Vec::new();
        let mut skipped = Skipped::default();
        for group in groups.iter().filter(|group| !group.rows.is_empty()) {
            let mut rows = filter_rows(
                reader.filter.as_ref(),
                columns,
                &group.rows,
                now,
                &mut skipped,
            );
            rows.retain(|_| reader.sample_next());
            let splitter = FrameSplitter {
                source,
                columns,
                subscription: &reader.name,
            };
            splitter.cut(group, &rows, &mut frames, &mut skipped);
        }
        if !frames.is_empty() || !skipped.0.is_empty() {
            deliveries.push(Delivery {
                subscription: reader.id,
                frames,
                skipped: skipped.0,
            });
        }
    }
    deliveries
}

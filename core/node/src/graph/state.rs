//! Materialized relay state: stores and reports the latest row of each branch.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use nervix_wire::types::{
    BranchKey as WireKey, Cell, CellValue, DatetimeCell, DomainNodeInspectionEntity, FieldType,
    FieldTypeShape, ModelKind, NodeRef, PlacementUnit, Row, RowBatch, RowField, RowSchema,
    ScalarFieldType, ScalarType, StateInspection, StateInspectionCounts, StateInspectionEntity,
    StateInspectionOrigin, StateInspectionPage, StateInspectionRefused, StateInspectionRejection,
    StateInspectionResult, StateInspectionSection, StateInspectionStage, StateInspectionUnit,
    StateRowFrame, StateWatermarkColumns,
};
use nervix_wire::{Dialect, ProtocolVersion};
use serde_json::{json, Map, Value};

use super::arrays::ScalarBuilder;
use super::branch::BranchKey;
use super::catalog::RelayView;
use super::columns::Column;
use super::delivery::{row_schema, Source};
use super::describe::owner;
use super::domain::Domain;
use super::eval::{Row as ExprRow, Slot, Value as Evaluated};
use super::expr::check_key_literal;
use super::ClusterStatus;
use crate::plexus::ast::{Assignment, Branches, Field, FieldType as Declared, ShowState};
use crate::plexus::units;

/// The maximum and default page sizes.
const MAX_ROWS: u64 = 1_024;
const DEFAULT_ROWS: u64 = 1_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct Materialized {
    /// By the identity of the branch, which is empty for an unbranched relay.
    branches: BTreeMap<Vec<u8>, StoredRow>,
    /// Changes with every row.
    revision: u64,
}

#[derive(Debug, Clone)]
struct StoredRow {
    key: Option<Arc<BranchKey>>,
    source: Arc<Source>,
    row: usize,
    /// The event time.
    time: i64,
}

impl Materialized {
    /// Keeps this row of a batch, unless its branch has a row with a later event time.
    pub(crate) fn store(
        &mut self,
        source: &Arc<Source>,
        key: Option<&Arc<BranchKey>>,
        row: usize,
        time: i64,
    ) {
        let branch = key.map_or_else(Vec::new, |key| key.identity.clone());
        if self
            .branches
            .get(&branch)
            .is_some_and(|kept| kept.time > time)
        {
            return;
        }
        let stored = StoredRow {
            key: key.cloned(),
            source: Arc::clone(source),
            row,
            time,
        };
        self.branches.insert(branch, stored);
        self.revision += 1;
    }
}

/// The result of SHOW RELAY … MATERIALIZED STATE.
pub(crate) struct StateReport {
    pub message: String,
    pub refused: bool,
    pub state: StateInspection,
}

/// A row as an encoded frame and as text.
struct RenderedRow {
    frame: Vec<u8>,
    text: String,
}

pub(crate) fn show(domain: &Domain, cluster: &ClusterStatus, show: &ShowState) -> StateReport {
    let page = page(domain, cluster, show);
    let counts = |counts: &StateInspectionCounts| {
        json!({
            "branches": counts.branches,
            "rows": counts.rows,
            "bytes": counts.bytes
        })
    };
    let entity = json!({ "name": show.relay.text });
    let (message, result) = match page {
        Ok((page, rows)) => {
            let message = if show.json {
                json!({ "entity": entity, "counts": counts(&page.counts), "outcome": "page" })
                    .to_string()
            } else {
                let owner = format!("owner: {}", owner(cluster));
                let rows = rows.into_iter().map(|row| row.text);
                std::iter::once(owner)
                    .chain(rows)
                    .collect::<Vec<_>>()
                    .join("\n")
            };
            (message, StateInspectionResult::StateInspectionPage(page))
        }
        Err(reason) => {
            let rejection = snake_case(&format!("{reason:?}"));
            let zero_counts = StateInspectionCounts {
                branches: 0,
                rows: 0,
                bytes: 0,
            };
            let message = if show.json {
                json!({
                    "entity": entity,
                    "counts": counts(&zero_counts),
                    "outcome": "rejected",
                    "rejection": rejection
                })
                .to_string()
            } else {
                format!(
                    "the state of the relay `{}` is not shown: {rejection}",
                    show.relay
                )
            };
            let refusal = StateInspectionRefused { reason };
            (
                message,
                StateInspectionResult::StateInspectionRefused(refusal),
            )
        }
    };
    StateReport {
        message,
        refused: matches!(result, StateInspectionResult::StateInspectionRefused(_)),
        state: StateInspection {
            entity: StateInspectionEntity::DomainNodeInspectionEntity(DomainNodeInspectionEntity {
                domain: domain.name.clone(),
                node: NodeRef {
                    kind: ModelKind::Relay,
                    name: show.relay.text.clone(),
                },
            }),
            result,
        },
    }
}

fn snake_case(name: &str) -> String {
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push('_');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}

fn page(
    domain: &Domain,
    cluster: &ClusterStatus,
    show: &ShowState,
) -> Result<(StateInspectionPage, Vec<RenderedRow>), StateInspectionRejection> {
    use StateInspectionRejection as Rejection;
    let view = domain.catalog.relay_view(&show.relay.text);
    let view = view.ok_or(Rejection::UnknownEntity)?;
    if !view.relay.materialized {
        return Err(Rejection::NotMaterialized);
    }
    let requested = selection(&view, &show.branches).ok_or(Rejection::InvalidSelection)?;
    let limit = show.limit.unwrap_or(DEFAULT_ROWS);
    if limit > MAX_ROWS {
        return Err(Rejection::InvalidLimit);
    }
    let empty = Materialized::default();
    let state = domain.states.get(&show.relay.text).unwrap_or(&empty);
    let start = match &show.after {
        None => 0,
        Some(token) => {
            let offset = token.split_once('-').and_then(|(revision, offset)| {
                (revision.parse() == Ok(state.revision)).then(|| offset.parse().ok())?
            });
            offset.ok_or(Rejection::StaleContinuation)?
        }
    };
    let selected = state
        .branches
        .values()
        .filter(|stored| match (&requested, &stored.key) {
            (Some(requested), Some(key)) => *requested == key.cells.as_ref(),
            _ => true,
        });
    let rows: Vec<RenderedRow> = selected
        .map(|stored| render_row(&view, stored).ok_or(Rejection::NotReady))
        .collect::<Result<_, _>>()?;
    let number = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    let counts = StateInspectionCounts {
        branches: if view.branch.is_some() {
            number(rows.len())
        } else {
            0
        },
        rows: number(rows.len()),
        bytes: number(rows.iter().map(|row| row.frame.len()).sum()),
    };
    let end = start + usize::try_from(limit).unwrap_or(usize::MAX);
    let continuation = (end < rows.len()).then(|| format!("{}-{end}", state.revision));
    let rows: Vec<RenderedRow> = rows
        .into_iter()
        .skip(start)
        .take(end.saturating_sub(start))
        .collect();
    let frames = rows.iter().map(|row| StateRowFrame {
        data: Bytes::copy_from_slice(&row.frame),
    });
    let (schema, watermarks) = schema(&view);
    let section = StateInspectionSection {
        name: show.relay.text.clone(),
        schema,
        frames: frames.collect(),
        omitted_rows: 0,
        watermarks: Some(watermarks),
    };
    let owner = owner(cluster).to_owned();
    let contract = blake3::hash(view.relay.to_string().as_bytes());
    let unit = StateInspectionUnit {
        unit: PlacementUnit::SingleUnit,
        owner: owner.clone(),
        replicas: Vec::new(),
        origin: StateInspectionOrigin {
            node: owner,
            incarnation: 1,
            fingerprint: Bytes::copy_from_slice(contract.as_bytes()),
            generation: domain.start_version,
            revision: state.revision,
            stage: if domain.is_running() {
                StateInspectionStage::Live
            } else {
                StateInspectionStage::Stored
            },
        },
        counts: counts.clone(),
        sections: vec![section],
    };
    let page = StateInspectionPage {
        counts,
        unit_count: 1,
        units: vec![unit],
        continuation,
    };
    Ok((page, rows))
}

/// Returns the relay's schema with the watermark columns added.
fn schema(view: &RelayView<'_>) -> (RowSchema, StateWatermarkColumns) {
    let mut schema = row_schema(view);
    let low = u32::try_from(schema.fields.len()).unwrap_or(u32::MAX);
    for base in ["ingested_at_low_watermark", "ingested_at_high_watermark"] {
        let mut name = base.to_owned();
        let mut suffix = 0;
        while schema.fields.iter().any(|field| field.name == name) {
            suffix += 1;
            name = format!("{base}_{suffix}");
        }
        schema.fields.push(RowField {
            name,
            field_type: FieldType {
                shape: FieldTypeShape::ScalarFieldType(ScalarFieldType {
                    scalar: ScalarType::Datetime,
                }),
            },
            nullable: false,
            sensitive: false,
        });
    }
    let high = low.saturating_add(1);
    (schema, StateWatermarkColumns { low, high })
}

struct NoRow;

impl ExprRow for NoRow {
    fn value(&self, _: Slot) -> Evaluated<'_> {
        Evaluated::Null
    }
}

/// Returns the requested branch key, if any. The outer `None` means the selection is invalid for
/// this relay.
#[allow(clippy::option_option)]
fn selection(view: &RelayView<'_>, branches: &Branches) -> Option<Option<Vec<CellValue>>> {
    let requested = match (branches, view.branch) {
        (Branches::All, _) | (Branches::Unbranched, None) => return Some(None),
        (Branches::Unbranched, Some(_)) | (Branches::Key(_), None) => return None,
        (Branches::Key(requested), Some((_, key))) => (requested, key),
    };
    let (requested, key) = requested;
    if requested.len() != key.len() {
        return None;
    }
    let cell = |field: &Field| {
        let is_target = |assignment: &&Assignment| assignment.target == field.name;
        let value = &requested.iter().find(is_target)?.value;
        let value = check_key_literal(value, &field.field_type)?;
        let Declared::Scalar(scalar) = field.field_type else {
            return None;
        };
        let mut builder = ScalarBuilder::new(scalar, 1);
        builder
            .append(&value.evaluate(&NoRow, None).ok()?)
            .then(|| builder.finish())
            .and_then(|array| Some(Column::new(array.as_ref(), &field.field_type)?.cell(0)))
    };
    key.iter().map(cell).collect::<Option<_>>().map(Some)
}

fn render_row(view: &RelayView<'_>, stored: &StoredRow) -> Option<RenderedRow> {
    let columns = stored.source.columns()?;
    let cells = view.fields.iter().zip(&columns).map(|(field, column)| {
        if field.sensitive {
            CellValue::RedactedCell
        } else {
            column.cell(stored.row)
        }
    });
    let cells: Vec<CellValue> = cells.collect();
    let fields = row_to_json(view.fields, &cells);
    let key = stored.key.as_ref().zip(view.branch);
    let branch = key.map_or(Value::Null, |(key, (_, fields))| {
        row_to_json(fields, &key.cells)
    });
    let time = CellValue::DatetimeCell(DatetimeCell {
        unix_nanos: stored.time,
    });
    let to_cells =
        |cells: &mut dyn Iterator<Item = CellValue>| cells.map(|value| Cell { value }).collect();
    let batch = RowBatch {
        branch_key: stored.key.as_ref().map(|key| WireKey {
            cells: to_cells(&mut key.cells.iter().cloned()),
        }),
        rows: vec![Row {
            cells: to_cells(&mut cells.into_iter().chain([time.clone(), time])),
        }],
    };
    let frame =
        nervix_wire::encode_state_rows_in(&batch, &Dialect::new(ProtocolVersion::Nxel)).ok()?;
    let text = json!({ "branch": branch, "fields": fields }).to_string();
    Some(RenderedRow { frame, text })
}

fn row_to_json(fields: &[Field], cells: &[CellValue]) -> Value {
    let entries = fields.iter().zip(cells);
    let entries = entries.map(|(field, cell)| (field.name.text.clone(), cell_to_json(cell)));
    Value::Object(entries.collect::<Map<_, _>>())
}

fn cell_to_json(cell: &CellValue) -> Value {
    // NaN and infinities become null.
    let float = |text: String| serde_json::from_str(&text).unwrap_or(Value::Null);
    match cell {
        CellValue::NullCell => Value::Null,
        CellValue::RedactedCell => json!("<masked>"),
        CellValue::U8Cell(cell) => json!(cell.value),
        CellValue::I8Cell(cell) => json!(cell.value),
        CellValue::U16Cell(cell) => json!(cell.value),
        CellValue::I16Cell(cell) => json!(cell.value),
        CellValue::U32Cell(cell) => json!(cell.value),
        CellValue::I32Cell(cell) => json!(cell.value),
        CellValue::U64Cell(cell) => json!(cell.value),
        CellValue::I64Cell(cell) => json!(cell.value),
        CellValue::F32Cell(cell) => float(cell.value.to_string()),
        CellValue::F64Cell(cell) => float(cell.value.to_string()),
        CellValue::BoolCell(cell) => json!(cell.value),
        CellValue::StringCell(cell) => json!(cell.value),
        CellValue::DatetimeCell(cell) => json!(units::print_timestamp(cell.unix_nanos)),
        CellValue::DurationCell(cell) => json!(units::duration_text(cell.nanoseconds)),
        CellValue::BytesCell(cell) => {
            json!(cell
                .value
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>())
        }
        CellValue::ListCell(cell) => {
            let elements = cell
                .elements
                .iter()
                .map(|element| cell_to_json(&element.value));
            Value::Array(elements.collect())
        }
    }
}

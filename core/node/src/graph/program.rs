//! Compiled row constructions. Errors are tracked per row, and pass-through columns are not copied.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;

use super::arrays::{self, ScalarBuilder};
use super::columns::Column;
use super::eval::{Row, Slot, Value};
use super::expr::TypedExpr;
use super::fields::arrow_schema;
use crate::plexus::ast::{Field, FieldType};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RowFailure {
    pub code: &'static str,
    /// The clause that failed, as `error.operation` reads it.
    pub operation: &'static str,
    pub message: String,
}

/// The first failure of each row, by row index.
pub(crate) type Failures = BTreeMap<usize, RowFailure>;

/// The error code for a failed expression.
pub(crate) const EVALUATION: &str = "evaluation";

#[derive(Debug, Clone)]
pub(crate) struct Program {
    fields: Arc<[Field]>,
    schema: SchemaRef,
    /// Assignments in order. The last one to a column wins.
    steps: Vec<(usize, TypedExpr)>,
}

/// The rows a construction reads.
#[derive(Clone, Copy)]
pub(crate) struct Reads<'a> {
    pub input: &'a RecordBatch,
    pub input_columns: &'a [Column<'a>],
    /// The route's finished rows, while their branch keys are computed.
    pub message: Option<&'a [Column<'a>]>,
    /// The `error.` values of each row.
    pub errors: &'a [RowFailure],
    /// The domain's time.
    pub now: Option<i64>,
}

/// One row of [`Reads`].
pub(crate) struct ReadRow<'a> {
    pub input: &'a [Column<'a>],
    pub target: &'a [Column<'a>],
    pub message: &'a [Column<'a>],
    pub error: Option<&'a RowFailure>,
    pub row: usize,
}

impl<'a> Row for ReadRow<'a> {
    fn value(&self, slot: Slot) -> Value<'_> {
        let cell = |column: Option<&Column<'a>>| column.map(|column| column.value(self.row));
        let text = |text: &'a str| Value::Text(text.into());
        let value = match slot {
            Slot::Input(column) => cell(self.input.get(column)),
            Slot::Target(column) => cell(self.target.get(column)),
            Slot::Message(column) => cell(self.message.get(column)),
            Slot::ErrorCode => self.error.map(|error| text(error.code)),
            Slot::ErrorMessage => self.error.map(|error| text(&error.message)),
            Slot::ErrorOperation => self.error.map(|error| text(error.operation)),
        };
        value.unwrap_or(Value::Null)
    }
}

/// Returns a batch's typed columns, or `None` on a type mismatch.
pub(crate) fn columns<'a>(fields: &[Field], arrays: &'a [ArrayRef]) -> Option<Vec<Column<'a>>> {
    fields
        .iter()
        .zip(arrays)
        .map(|(field, array)| Column::new(array.as_ref(), &field.field_type))
        .collect()
}

impl Program {
    pub(crate) fn new(target: &[Field], steps: Vec<(usize, TypedExpr)>) -> Self {
        Self {
            fields: target.into(),
            schema: arrow_schema(target),
            steps,
        }
    }

    pub(crate) fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    pub(crate) fn fields(&self) -> &Arc<[Field]> {
        &self.fields
    }

    /// Builds one output row per input row. The values of rows in `failures` are unspecified.
    pub(crate) fn run(
        &self,
        reads: &Reads<'_>,
        failures: &mut Failures,
    ) -> Result<Vec<ArrayRef>, String> {
        let rows = reads.input.num_rows();
        let mut output = self
            .fields
            .iter()
            .enumerate()
            .map(|(column, field)| {
                let first = self.steps.iter().find(|(target, _)| *target == column);
                if let Some(Slot::Input(input)) = first.and_then(|(_, value)| value.slot()) {
                    return Ok(Arc::clone(reads.input.column(input)));
                }
                arrays::nulls(&field.field_type, rows).map_err(|error| error.to_string())
            })
            .collect::<Result<Vec<ArrayRef>, String>>()?;
        for (column, value) in &self.steps {
            let Some(field) = self.fields.get(*column) else {
                continue;
            };
            let array = self.evaluate(field, value, reads, &output, failures)?;
            if let Some(destination) = output.get_mut(*column) {
                *destination = array;
            }
        }
        Ok(output)
    }

    fn evaluate(
        &self,
        field: &Field,
        value: &TypedExpr,
        reads: &Reads<'_>,
        output: &[ArrayRef],
        failures: &mut Failures,
    ) -> Result<ArrayRef, String> {
        let rows = reads.input.num_rows();
        match value.slot() {
            Some(Slot::Input(column)) => return Ok(Arc::clone(reads.input.column(column))),
            Some(Slot::Target(column)) => {
                if let Some(array) = output.get(column) {
                    return Ok(Arc::clone(array));
                }
            }
            _ => (),
        }
        let FieldType::Scalar(scalar) = field.field_type else {
            // A list expression that is not a field reference can only be NULL.
            return arrays::nulls(&field.field_type, rows).map_err(|error| error.to_string());
        };
        let target = columns(&self.fields, output).ok_or("a column has the wrong type")?;
        let mut builder = ScalarBuilder::new(scalar, rows);
        for row in 0..rows {
            if failures.contains_key(&row) {
                builder.append_default();
                continue;
            }
            let read = ReadRow {
                input: reads.input_columns,
                target: &target,
                message: reads.message.unwrap_or_default(),
                error: reads.errors.get(row),
                row,
            };
            let failure = match value.evaluate(&read, reads.now) {
                Ok(Value::Null) if !field.optional => "it is NULL, and required".to_string(),
                Ok(value) if builder.append(&value) => continue,
                Ok(_) => "it does not fit".to_string(),
                Err(error) => error.to_string(),
            };
            builder.append_default();
            failures.insert(
                row,
                RowFailure {
                    code: EVALUATION,
                    operation: "set",
                    message: format!("the field `{}`: {failure}", field.name.text),
                },
            );
        }
        Ok(builder.finish())
    }
}

/// Returns the rows that pass the filter, excluding failed ones.
pub(crate) fn filter_rows(
    filter: Option<&TypedExpr>,
    reads: &Reads<'_>,
    message: &[Column<'_>],
    failures: &mut Failures,
) -> Vec<usize> {
    if filter.is_none() && failures.is_empty() {
        return (0..reads.input.num_rows()).collect();
    }
    let mut selected = Vec::with_capacity(reads.input.num_rows());
    for row in 0..reads.input.num_rows() {
        if failures.contains_key(&row) {
            continue;
        }
        let Some(filter) = filter else {
            selected.push(row);
            continue;
        };
        let read = ReadRow {
            input: reads.input_columns,
            target: &[],
            message,
            error: None,
            row,
        };
        match filter.matches(&read, reads.now) {
            Ok(true) => selected.push(row),
            Ok(false) => (),
            Err(error) => {
                failures.insert(
                    row,
                    RowFailure {
                        code: EVALUATION,
                        operation: "where",
                        message: format!("WHERE: {error}"),
                    },
                );
            }
        }
    }
    selected
}

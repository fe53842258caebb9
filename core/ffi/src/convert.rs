//! Reading CSV, JSON Lines and host rows, and the JSON reports of all conversions.

use std::sync::Arc;

use nervix_batch::{infer_text, read_text, Batch, Consumed, DataError, InferredColumn, Options};
use nervix_client::batch_error;
use nervix_wire::types::RowSchema;
use serde_json::{json, Value};

use crate::arguments::{export, FfiResult, Out, Shared};
use crate::text::TextObject;

fn error_report(error: &DataError) -> Value {
    let DataError {
        reason,
        column,
        row,
        line,
        too_large,
    } = error;
    json!({"error": {
        "reason": reason,
        "column": column,
        "row": row,
        "line": line,
        "too_large": too_large,
    }})
}

fn text_report(consumed: &Consumed, columns: &[InferredColumn]) -> Value {
    let describe = |column: &InferredColumn| {
        json!({
            "name": column.name,
            "field_name": column.field_name,
            "unique_name": column.unique_name,
            "types": column.types(),
            "header_types": column.header_types(),
            "repeats_header": column.repeats_header,
            "spans_lines": column.spans_lines,
            "null_markers": column.null_markers,
            "fewest_places": column.fewest_places,
            "padded_places": column.padded_places,
        })
    };
    let columns: Vec<Value> = columns.iter().map(describe).collect();
    let Consumed {
        rows,
        bytes,
        lines,
        header,
    } = consumed;
    json!({"rows": rows, "bytes": bytes, "lines": lines, "header": header, "columns": columns})
}

/// Outputs a batch and its report or, on failure, NULL and an error report.
pub(crate) fn put_batch(
    result: Result<(Batch, Value), DataError>,
    out: Out<*mut Batch>,
    report: Out<*mut TextObject>,
) -> FfiResult {
    let (batch, json) = match result {
        Ok((batch, json)) => (Some(Arc::new(batch)), json),
        Err(error) => (None, error_report(&error)),
    };
    out.put_shared(batch)?;
    report.put_boxed(TextObject(json.to_string()))
}

export! {
    fn nxx_batch_from_text(
        schema: Shared<RowSchema>,
        (block, block_len): &[u8],
        (options, options_len): &str,
        out: Out<*mut Batch>,
        report: Out<*mut TextObject>,
    ) -> FfiResult {
        let result = read_text(&schema.0, block, &Options::parse(options).map_err(batch_error)?);
        let result = result.map(|(batch, consumed)| (batch, text_report(&consumed, &[])));
        put_batch(result, out, report)
    }

    fn nxx_infer_columns(
        (block, block_len): &[u8],
        (options, options_len): &str,
        report: Out<*mut TextObject>,
    ) -> FfiResult {
        let json = match infer_text(block, &Options::parse(options).map_err(batch_error)?) {
            Ok((columns, consumed)) => text_report(&consumed, &columns),
            Err(error) => error_report(&error),
        };
        report.put_boxed(TextObject(json.to_string()))
    }
}

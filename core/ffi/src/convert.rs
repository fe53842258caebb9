//! Reading CSV, JSON Lines and host values, and the JSON reports of all conversions.

use std::sync::Arc;

use nervix_batch::{
    infer_text, read_text, Batch, Consumed, Converter, DataError, InferredColumn, Options,
};
use nervix_client::batch_error;
use nervix_engine::{Error, RefusedData};
use nervix_wire::types::RowSchema;
use serde_json::{json, Value};

use crate::arguments::{export, export_free, invalid, Out, OutBuffer, Shared};
use crate::text::TextObject;

pub(crate) fn data_error(error: DataError) -> Error {
    let data = RefusedData {
        column: error.column,
        row: error.row,
        line: error.line,
        too_large: error.too_large,
    };
    Error {
        data: Some(Box::new(data)),
        ..invalid(error.reason)
    }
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

export! {
    fn nxx_batch_from_text(
        schema: Shared<RowSchema>,
        (block, block_len): &[u8],
        (options, options_len): &str,
        out: Out<*mut Batch>,
        report: Out<*mut TextObject>,
    ) -> FfiResult {
        let options = Options::parse(options).map_err(batch_error)?;
        let (batch, consumed) = read_text(&schema.0, block, &options).map_err(data_error)?;
        out.put_shared(Arc::new(batch))?;
        report.put_boxed(TextObject(text_report(&consumed, &[]).to_string()))
    }

    fn nxx_infer_columns(
        (block, block_len): &[u8],
        (options, options_len): &str,
        report: Out<*mut TextObject>,
    ) -> FfiResult {
        let options = Options::parse(options).map_err(batch_error)?;
        let (columns, consumed) = infer_text(block, &options).map_err(data_error)?;
        report.put_boxed(TextObject(text_report(&consumed, &columns).to_string()))
    }

    fn nxx_converter_new(
        schema: Shared<RowSchema>,
        (options, options_len): &str,
        out: Out<*mut Converter>,
    ) -> FfiResult {
        let options = Options::parse(options).map_err(batch_error)?;
        out.put_boxed(Converter::new(schema.0, options))
    }

    fn nxx_converter_field(
        converter: &Converter,
        (name, name_len): &str,
        index: Out<usize>,
    ) -> bool {
        converter.field(name).is_some_and(|found| index.put(found).is_ok())
    }

    fn nxx_converter_check_keys(converter: &Converter, (keys, keys_len): &str) -> FfiResult {
        let keys: Vec<String> = serde_json::from_str(keys)
            .map_err(|_| invalid("keys must be a JSON array of strings"))?;
        converter.check_keys(&keys).map_err(data_error)
    }

    fn nxx_converter_pack(
        converter: &Converter,
        index: usize,
        (value, value_len): &[u8],
        (data, data_capacity): OutBuffer<u8>,
        data_len: Out<usize>,
    ) -> FfiResult {
        let packed = converter.pack(index, value);
        let packed = packed.ok_or_else(|| invalid(format!("there is no field {index}")))?;
        let packed = packed.map_err(data_error)?;
        if let Some(data) = data.bytes()?.get_mut(..packed.len()) {
            data.copy_from_slice(&packed);
        }
        data_len.put(packed.len())
    }
}

export_free!(nxx_converter_free, Converter);

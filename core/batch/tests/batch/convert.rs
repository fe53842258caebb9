//! Conversion properties. tests/features/load compares the results with other libraries.

use std::sync::Arc;

use arrow_array::Array;
use nervix_batch::{
    infer_text, read_text, write_text, Batch, Conversion, Converter, Options, RowFormat,
};
use nervix_wire::types::ScalarType;
use proptest::prelude::*;

use super::random::any_batch;
use super::{field, scalar, schema, snapshot};

fn to_json(batch: &Batch, options: &Options) -> String {
    let (rows, mut text) = (batch.to_arrow().unwrap(), String::new());
    write_text(rows.fields(), &rows.to_data(), options, &mut text).unwrap();
    text
}

proptest! {
    // rule: P-3, B-13
    #[test]
    fn chunks_join_to_the_same_rows(seed: u64, cut: usize) {
        let (batch, options) = (any_batch(seed), Options::default());
        let rows = batch.to_arrow().unwrap();
        let cut = cut % (rows.len() + 1);
        let chunks = [(0, cut), (cut, 0), (cut, rows.len() - cut)];
        let chunks = chunks.map(|(start, length)| rows.slice(start, length).to_data());
        let conversion = Conversion::new(batch.schema(), rows.fields(), &options).unwrap();
        prop_assert_eq!(snapshot(&conversion.batch(&chunks).unwrap()), snapshot(&batch));
        prop_assert_eq!(conversion.batch(&[]).unwrap().rows(), 0);
    }

    // rule: P-3
    #[test]
    fn text_round_trips(seed: u64) {
        let (batch, options) = (any_batch(seed), Options::parse(r#"{"format":"jsonl"}"#).unwrap());
        let text = to_json(&batch, &options);
        let (read, _) = read_text(batch.schema(), text.as_bytes(), &options).unwrap();
        let copy = Batch::read(Arc::clone(batch.schema()), read.stream().unwrap().clone()).unwrap();
        prop_assert_eq!(to_json(&copy, &options), text);
    }

    #[test]
    fn csv_cells_convert_like_json_strings(
        scalar_type in prop::sample::select(&[ScalarType::I64, ScalarType::F64, ScalarType::String, ScalarType::Datetime][..]),
        text in "[-+ ]?[0-9]{1,20}([.e][0-9]{0,3})?|[0-9]{4}-[01][0-9]-[0-3][0-9]([ T][0-2][0-9]:30Z?)?",
    ) {
        let schema = schema(vec![field("n", scalar(scalar_type))]);
        let convert = |block: String, options: &str| {
            let result = read_text(&schema, block.as_bytes(), &Options::parse(options).unwrap());
            result.map(|(batch, _)| snapshot(&batch)).map_err(|error| error.reason)
        };
        prop_assert_eq!(
            convert(format!("n\n{text}\n"), ""),
            convert(format!(r#"{{"n":"{text}"}}"#), r#"{"format":"jsonl"}"#)
        );
    }

    #[test]
    fn host_value_is_refused_or_packed_as_a_valid_cell(
        seed: u64,
        parts in prop::collection::vec(("[A-Z]{0,2}", "[0?ifsy\\[{]", 0..3_u64, "[-1a]{2}"), 1..5),
    ) {
        let mut schema = (**any_batch(seed).schema()).clone();
        schema.fields.truncate(1);
        let schema = Arc::new(schema);
        let options = Options::parse(r#"{"cast":true,"epoch_unit":"s"}"#).unwrap();
        let converter = Converter::new(Arc::clone(&schema), options);
        let format = RowFormat::new(schema).unwrap();
        let mut encoded = Vec::new();
        for (index, (tags, kind, number, text)) in parts.into_iter().enumerate() {
            encoded.extend(tags.bytes().filter(|_| (seed >> index) & 1 == 0));
            encoded.extend(kind.bytes().chain(number.to_le_bytes()));
            encoded.extend(text.bytes().take(number as usize).filter(|_| "sy".contains(&kind)));
            if let Some(Ok(row)) = converter.pack(0, &encoded) {
                prop_assert!(format.check(&row).is_some());
            }
        }
    }

    #[test]
    fn arbitrary_text_never_panics(seed: u64, text in r#"[-+0-9eE.:TPSZé,"\[\]\r\n]{0,40}"#) {
        let (batch, options) = (any_batch(seed), Options::parse(r#"{"epoch_unit":"s"}"#).unwrap());
        let mut schema = (**batch.schema()).clone();
        schema.fields.truncate(1);
        let block = format!("{}\n{text}", schema.fields[0].name);
        let _ = read_text(&Arc::new(schema), block.as_bytes(), &options);
        let _ = infer_text(block.as_bytes(), &options);
    }
}

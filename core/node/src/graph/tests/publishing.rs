use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray, UInt32Array};
use arrow_ipc::writer::{IpcWriteOptions, StreamWriter};
use arrow_schema::{DataType, Field, Schema};
use nervix_wire::types::{FieldTypeShape, RowField, RowsSkippedCause, ScalarType};

use super::*;

/// A field as the probe prints it.
fn field_line(word: &str, field: &RowField) -> String {
    let kind = match &field.field_type.shape {
        FieldTypeShape::ListFieldType(_) => "LIST".to_string(),
        FieldTypeShape::FixedListFieldType(_) => "FIXED_LIST".to_string(),
        FieldTypeShape::ScalarFieldType(scalar) => match scalar.scalar {
            ScalarType::Bool => "BOOL".to_string(),
            other => format!("{other:?}").to_uppercase(),
        },
    };
    format!(
        "{word} {} {kind} {} {}",
        field.name,
        if field.nullable {
            "nullable"
        } else {
            "required"
        },
        if field.sensitive {
            "sensitive"
        } else {
            "public"
        }
    )
}

/// Publishes a scenario's rows one by one and compares them with the expected probe report.
fn compare_with_report(name: &str, relay: &str) {
    let folder = match name {
        "rows" => "../../nervix_ffi/conformance/scenarios",
        _ => "../../tests/conformance/probes/scenarios",
    };
    let mut world = World::new();
    load(&mut world, &file(folder, &format!("{name}.plexus")));
    let opened = world
        .subscribe(
            "conformance",
            &format!("CREATE SUBSCRIPTION probe TO {relay};"),
        )
        .unwrap();
    let mut lines: Vec<String> = opened
        .schema
        .fields
        .iter()
        .map(|field| field_line("FIELD", field))
        .collect();
    if let Some(branch) = &opened.schema.branch {
        lines.push(format!("BRANCH {}", branch.branch));
        lines.extend(branch.fields.iter().map(|field| field_line("KEY", field)));
    }
    let rows: Vec<serde_json::Value> =
        serde_json::from_str(&file(folder, &format!("{name}.json"))).unwrap();
    for row in &rows {
        let published = world.publish_json(NOW, "conformance", relay, row).unwrap();
        assert_eq!(published.rows, 1);
        lines.extend(row_lines(
            delivery_to(&published, opened.id),
            &opened.schema,
        ));
    }
    let report = file(folder, &format!("{name}.report"));
    let expected: Vec<&str> = report
        .lines()
        .filter(|line| {
            ["FIELD ", "BRANCH ", "KEY ", "ROW "]
                .iter()
                .any(|word| line.starts_with(word))
        })
        .collect();
    assert_eq!(lines, expected);
}

// rule: R-2, R-3, R-4, R-5
#[test]
fn rows_of_every_scalar_type_arrive_exactly() {
    compare_with_report("rows", "typed_rows");
}

// rule: R-2, R-4, R-5
#[test]
fn branch_keys_keep_nulls_and_redaction() {
    compare_with_report("keys", "keyed_rows");
}

// rule: R-2, R-5
#[test]
fn lists_arrive_exactly() {
    compare_with_report("lists", "listed_rows");
}

#[test]
fn type_error_names_row_and_field() {
    let mut world = world(&[
        "CREATE SCHEMA s (u8v U8 OPTIONAL, i64v I64 OPTIONAL, u64v U64 OPTIONAL, f32v F32 \
         OPTIONAL, f64v F64 OPTIONAL, flag BOOL OPTIONAL, text STRING OPTIONAL, raw BYTES \
         OPTIONAL, at DATETIME OPTIONAL, pair ARRAY<U8, 2> OPTIONAL, tags VEC<STRING> OPTIONAL, \
         must U8)",
        "CREATE RELAY r SCHEMA s UNBRANCHED",
    ]);
    for (field, value) in [
        ("u8v", "256"),
        ("u8v", "-1"),
        ("u8v", "1.0"),
        ("u8v", "1e2"),
        ("u8v", "\"1\""),
        ("u8v", "true"),
        ("u8v", "[1]"),
        ("i64v", "9223372036854775808"),
        ("u64v", "18446744073709551616"),
        ("u64v", "-0.5"),
        ("f32v", "1e39"),
        ("f32v", "\"NaN\""),
        ("f32v", "{\"bits\":\"7fc0001\"}"),
        ("f32v", "{\"bits\":\"+fc00001\"}"),
        ("f32v", "{\"bits\":2143289345}"),
        ("f64v", "1e309"),
        ("f64v", "{\"bits\":\"7fc00001\"}"),
        ("f64v", "{\"bits\":\"7ff8000000000123\",\"more\":1}"),
        ("flag", "1"),
        ("text", "7"),
        ("raw", "\"00\""),
        ("raw", "{\"hex\":\"0\"}"),
        ("raw", "{\"hex\":\"0g\"}"),
        ("raw", "{}"),
        ("at", "\"2030-01-01T00:00:00Z\""),
        ("at", "1.5"),
        ("pair", "[1]"),
        ("pair", "[1,2,3]"),
        ("pair", "[1,null]"),
        ("tags", "[null]"),
        ("tags", "[1]"),
        ("tags", "\"a\""),
        ("must", "null"),
        ("unknown", "1"),
    ] {
        let rows = format!("[{{\"must\":1}},{{\"must\":1,\"{field}\":{value}}}]");
        let rows = serde_json::from_str(&rows).unwrap();
        let error = world.publish_json(NOW, "d", "r", &rows).unwrap_err();
        assert!(error.contains("row 1"), "{field} {value}: {error}");
        assert!(
            error.contains(&format!("`{field}`")),
            "{field} {value}: {error}"
        );
    }
    for rows in ["[{}]", "[1]", "\"x\""] {
        let rows = serde_json::from_str(rows).unwrap();
        assert!(world
            .publish_json(NOW, "d", "r", &rows)
            .unwrap_err()
            .starts_with("row 0"));
    }
    let row = serde_json::json!({"must": 1});
    assert!(world
        .publish_json(NOW, "d", "nothing", &row)
        .unwrap_err()
        .contains("'nothing'"));
    assert!(world
        .publish_json(NOW, "nothing", "r", &row)
        .unwrap_err()
        .contains("`nothing`"));
    assert_eq!(publish(&mut world, "r", "{\"must\":1}").rows, 1);
    assert_eq!(publish(&mut world, "r", "[]").rows, 0);
}

const BRANCHED: &[&str] = &[
    "CREATE SCHEMA s (id U32, k STRING OPTIONAL, n I64 OPTIONAL)",
    "CREATE SCHEMA key (k STRING OPTIONAL)",
    "CREATE PARAMETRIZER b SCHEMA key TTL 10m",
    "CREATE RELAY r SCHEMA s BRANCHED BY b",
];

#[test]
fn branches_preserve_row_order() {
    let mut world = world(BRANCHED);
    let opened = subscribe(&mut world, "CREATE SUBSCRIPTION n TO r");
    let rows = (0..600)
        .map(|id| match id % 3 {
            0 => format!("{{\"id\":{id},\"k\":\"even\"}}"),
            1 => format!("{{\"id\":{id},\"k\":\"\"}}"),
            _ => format!("{{\"id\":{id},\"k\":null}}"),
        })
        .collect::<Vec<_>>()
        .join(",");
    let published = publish(&mut world, "r", &format!("[{rows}]"));
    assert_eq!(published.rows, 600);
    let delivery = delivery_to(&published, opened.id);
    let frames = received(delivery, &opened.schema);
    let keys: Vec<String> = frames
        .iter()
        .map(|rows| format_cells(rows, Part::BranchKey, 0))
        .collect();
    assert_eq!(keys, ["k=str:6576656e", "k=str:", "k=null"]);
    let ids: Vec<u32> = first_column(delivery, &opened.schema)
        .iter()
        .map(|id| id.parse().unwrap())
        .collect();
    let expected: Vec<u32> = (0..3).flat_map(|branch| (branch..600).step_by(3)).collect();
    assert_eq!(ids, expected);
}

#[test]
fn frames_hold_at_most_256_rows() {
    let mut world = world(&[
        "CREATE SCHEMA s (id U32)",
        "CREATE RELAY r SCHEMA s UNBRANCHED",
    ]);
    let opened = subscribe(&mut world, "CREATE SUBSCRIPTION n TO r");
    let rows: Vec<String> = (0..600).map(|id| format!("{{\"id\":{id}}}")).collect();
    let published = publish(&mut world, "r", &format!("[{}]", rows.join(",")));
    let frames = received(delivery_to(&published, opened.id), &opened.schema);
    let counts: Vec<usize> = frames.iter().map(CheckedRows::row_count).collect();
    assert_eq!(counts, [256, 256, 88]);
}

#[test]
fn oversized_rows_are_skipped() {
    let mut world = world(&[
        "CREATE SCHEMA s (id U32, text STRING, l VEC<U8>)",
        "CREATE RELAY r SCHEMA s UNBRANCHED",
    ]);
    let opened = subscribe(&mut world, "CREATE SUBSCRIPTION n TO r");
    // 1 fits with others, 2 only alone, 3 and 4 not at all: by text, and by elements.
    let row = |id: u32, text: usize, elements: usize| {
        serde_json::json!({
            "id": id,
            "text": "x".repeat(text),
            "l": vec![1_u8; elements]
        })
    };
    let rows = serde_json::Value::Array(vec![
        row(1, 900_000, 3),
        row(1, 900_000, 3),
        row(1, 900_000, 3),
        row(2, 4_100_000, 0),
        row(3, 4_200_000, 0),
        row(4, 0, 262_145),
        row(1, 0, 30_000),
        row(1, 0, 0),
    ]);
    let published = world.publish_json(NOW, "d", "r", &rows).unwrap();
    let delivery = delivery_to(&published, opened.id);
    assert_eq!(
        first_column(delivery, &opened.schema),
        ["1", "1", "1", "2", "1", "1"]
    );
    let skipped: Vec<_> = delivery
        .skipped
        .iter()
        .map(|(cause, count, _)| (*cause, *count))
        .collect();
    assert_eq!(skipped, [(RowsSkippedCause::EncodingFailed, 2)]);
}

#[test]
fn same_name_subscriptions_are_independent() {
    let mut world = world(&[
        "CREATE SCHEMA s (id U32)",
        "CREATE RELAY r SCHEMA s UNBRANCHED",
    ]);
    let first = subscribe(&mut world, "CREATE SUBSCRIPTION n TO r WHERE id AS I64 < 2");
    let second = subscribe(&mut world, "CREATE SUBSCRIPTION n TO r");
    assert_ne!(first.id, second.id);
    let published = publish(&mut world, "r", "[{\"id\":1},{\"id\":2}]");
    assert_eq!(
        first_column(delivery_to(&published, first.id), &first.schema),
        ["1"]
    );
    assert_eq!(
        first_column(delivery_to(&published, second.id), &second.schema),
        ["1", "2"]
    );
    assert!(world.unsubscribe(first.id));
    let published = publish(&mut world, "r", "[{\"id\":1}]");
    assert_eq!(published.deliveries.len(), 1);
    assert!(publish(&mut world, "r", "[]").deliveries.is_empty());
}

#[test]
fn sampling_draws_for_each_row() {
    let mut world = world(BRANCHED);
    let rows = format!("[{}]", ["{\"id\":1,\"k\":\"a\"}"; 5_000].join(","));
    // The bounds are more than nine standard deviations wide.
    for (rate, expected) in [("0.0", 0..=0), ("0.1", 300..=700), ("1.0", 5_000..=5_000)] {
        let opened = subscribe(
            &mut world,
            &format!("CREATE SUBSCRIPTION n TO r BATCH SAMPLE RATE {rate}"),
        );
        let deliveries = publish(&mut world, "r", &rows).deliveries;
        let frames = deliveries.iter().flat_map(|delivery| &delivery.frames);
        let delivered: usize = frames.map(|frame| frame.row_count()).sum();
        assert!(expected.contains(&delivered), "{rate}: {delivered}");
        assert!(world.unsubscribe(opened.id));
    }
}

#[test]
fn branch_key_requires_matching_fields() {
    let mut world = world(&[
        "CREATE SCHEMA s (id U32, k STRING OPTIONAL, secret STRING SENSITIVE)",
        "CREATE SCHEMA required (k STRING)",
        "CREATE SCHEMA other (k U8)",
        "CREATE SCHEMA leaking (secret STRING)",
        "CREATE PARAMETRIZER by_required SCHEMA required TTL 10m",
        "CREATE PARAMETRIZER by_other SCHEMA other TTL 10m",
        "CREATE PARAMETRIZER by_leaking SCHEMA leaking TTL 10m",
        "CREATE RELAY required SCHEMA s BRANCHED BY by_required",
        "CREATE RELAY other SCHEMA s BRANCHED BY by_other",
        "CREATE RELAY leaking SCHEMA s BRANCHED BY by_leaking",
    ]);
    let row = serde_json::json!({"id": 1, "k": null, "secret": "x"});
    for (relay, expected_text) in [
        ("required", "row 0"),
        ("other", "`k U8`"),
        ("leaking", "`secret STRING`"),
    ] {
        let error = world.publish_json(NOW, "d", relay, &row).unwrap_err();
        assert!(error.contains(expected_text), "{relay}: {error}");
    }
}

// ---- Arrow IPC

fn columns() -> Vec<(&'static str, ArrayRef, bool)> {
    vec![
        (
            "id",
            Arc::new(UInt32Array::from(vec![1, 2, 3])) as ArrayRef,
            false,
        ),
        (
            "k",
            Arc::new(StringArray::from(vec![Some("a"), None, Some("a")])),
            true,
        ),
        (
            "n",
            Arc::new(Int64Array::from(vec![None, Some(2), Some(3)])),
            true,
        ),
    ]
}

fn record_batch(columns: Vec<(&str, ArrayRef, bool)>) -> RecordBatch {
    let fields: Vec<Field> = columns
        .iter()
        .map(|(name, array, nullable)| Field::new(*name, array.data_type().clone(), *nullable))
        .collect();
    let arrays = columns.into_iter().map(|(_, array, _)| array).collect();
    RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays).unwrap()
}

fn stream(batches: &[RecordBatch]) -> Vec<u8> {
    let mut writer = StreamWriter::try_new(Vec::new(), &batches[0].schema()).unwrap();
    for batch in batches {
        writer.write(batch).unwrap();
    }
    writer.finish().unwrap();
    writer.into_inner().unwrap()
}

// rule: P-3
#[test]
fn only_canonical_streams_are_accepted() {
    let mut world = world(BRANCHED);
    let opened = subscribe(&mut world, "CREATE SUBSCRIPTION n TO r");
    let batch = record_batch(columns());
    let valid_stream = stream(std::slice::from_ref(&batch));
    let published = world.publish_ipc(NOW, "d", "r", &valid_stream).unwrap();
    assert_eq!(
        row_lines(delivery_to(&published, opened.id), &opened.schema),
        [
            "ROW [k=str:61] id=u32:1 k=str:61 n=null",
            "ROW [k=str:61] id=u32:3 k=str:61 n=i64:3",
            "ROW [k=null] id=u32:2 k=null n=i64:2",
        ]
    );
    let with_metadata = batch
        .schema()
        .as_ref()
        .clone()
        .with_metadata([("a".to_string(), "b".to_string())]);
    let mut renamed_columns = columns();
    renamed_columns[1].0 = "other";
    let mut retyped_columns = columns();
    retyped_columns[2].1 = Arc::new(UInt32Array::from(vec![1, 2, 3]));
    let mut nullable_columns = columns();
    nullable_columns[0].2 = true;
    let mut extra_columns = columns();
    extra_columns.push(("extra", Arc::new(UInt32Array::from(vec![1, 2, 3])), false));
    let mut padded_stream = valid_stream.clone();
    padded_stream.push(0);
    let truncated_stream = valid_stream[..valid_stream.len() - 8].to_vec();
    let mut unmarked_stream = valid_stream.clone();
    unmarked_stream[0] = 0;
    for (invalid_stream, expected_text) in [
        (
            stream(&[batch.clone(), batch.clone()]),
            "more than one record batch",
        ),
        (
            stream(&[batch.clone().with_schema(Arc::new(with_metadata)).unwrap()]),
            "metadata",
        ),
        (stream(&[record_batch(renamed_columns)]), "should be `k`"),
        (stream(&[record_batch(retyped_columns)]), "should be Int64"),
        (stream(&[record_batch(nullable_columns)]), "not be nullable"),
        (stream(&[record_batch(extra_columns)]), "`extra`"),
        (
            stream(&[record_batch(columns()[..2].to_vec())]),
            "`n` is missing",
        ),
        (padded_stream, "follow the end-of-stream marker"),
        (truncated_stream, "before its end-of-stream marker"),
        (unmarked_stream, "continuation marker"),
        (Vec::new(), "before its end-of-stream marker"),
        (vec![255, 255, 255, 255, 0, 0, 0, 0], "no record batch"),
    ] {
        let error = world
            .publish_ipc(NOW, "d", "r", &invalid_stream)
            .unwrap_err();
        assert!(error.contains(expected_text), "{expected_text}: {error}");
    }
    let dictionary = Arc::new(
        vec!["a", "b", "a"]
            .into_iter()
            .collect::<arrow_array::DictionaryArray<arrow_array::types::Int32Type>>(),
    );
    let mut dictionary_columns = columns();
    dictionary_columns[1].1 = dictionary;
    let error = world
        .publish_ipc(NOW, "d", "r", &stream(&[record_batch(dictionary_columns)]))
        .unwrap_err();
    assert!(error.contains("unexpected message"), "{error}");
}

// rule: P-3
#[test]
fn rejects_null_in_required_field() {
    let mut world = world(BRANCHED);
    // Arrow refuses to write this, so write the field as nullable and patch the flag.
    let mut nulls = columns();
    nulls[0].1 = Arc::new(UInt32Array::from(vec![Some(1), None, Some(3)]));
    nulls[0].2 = true;
    let mut bytes = stream(&[record_batch(nulls)]);
    let valid_stream = stream(&[record_batch(columns())]);
    let schema_length =
        8 + usize::try_from(u32::from_le_bytes(valid_stream[4..8].try_into().unwrap())).unwrap();
    let nullable_schema_length =
        8 + usize::try_from(u32::from_le_bytes(bytes[4..8].try_into().unwrap())).unwrap();
    bytes.splice(
        ..nullable_schema_length,
        valid_stream[..schema_length].iter().copied(),
    );
    let error = world.publish_ipc(NOW, "d", "r", &bytes).unwrap_err();
    assert!(error.contains("id"), "{error}");
}

// rule: P-3
#[test]
fn compressed_and_damaged_streams_never_crash() {
    let mut world = world(BRANCHED);
    let valid_stream = stream(&[record_batch(columns())]);
    // Corrupting any single byte must not cause a panic.
    for index in 0..valid_stream.len() {
        for flip in [1, 0x80, 0xff] {
            let mut invalid_stream = valid_stream.clone();
            invalid_stream[index] ^= flip;
            let _ = world.publish_ipc(NOW, "d", "r", &invalid_stream);
        }
    }
    for length in 0..valid_stream.len() {
        assert!(world
            .publish_ipc(NOW, "d", "r", &valid_stream[..length])
            .is_err());
    }
}

#[test]
fn ipc_writer_options_do_not_affect_rows() {
    let mut world = world(BRANCHED);
    let batch = record_batch(columns());
    for alignment in [8, 16, 64] {
        let options =
            IpcWriteOptions::try_new(alignment, false, arrow_ipc::MetadataVersion::V5).unwrap();
        let mut writer =
            StreamWriter::try_new_with_options(Vec::new(), &batch.schema(), options).unwrap();
        writer.write(&batch).unwrap();
        writer.finish().unwrap();
        let stream = writer.into_inner().unwrap();
        assert_eq!(world.publish_ipc(NOW, "d", "r", &stream).unwrap().rows, 3);
    }
    assert_eq!(batch.schema().field(0).data_type(), &DataType::UInt32);
}

// rule: F-3, R-2
#[test]
fn deepest_type_fits_in_frame() {
    let max_depth = 16;
    let mut world = world(&[
        &format!(
            "CREATE SCHEMA s (a {}U8{}, b ARRAY<U8{}> OPTIONAL)",
            "VEC<".repeat(max_depth),
            ">".repeat(max_depth),
            ", 1".repeat(max_depth)
        ),
        "CREATE RELAY r SCHEMA s UNBRANCHED",
    ]);
    let opened = subscribe(&mut world, "CREATE SUBSCRIPTION n TO r");
    let nested_json = format!("{}7{}", "[".repeat(max_depth), "]".repeat(max_depth));
    let published = publish(
        &mut world,
        "r",
        &format!("[{{\"a\":{nested_json},\"b\":{nested_json}}},{{\"a\":[],\"b\":null}}]"),
    );
    let expected_text = nested_json.replace('7', "u8:7");
    assert_eq!(
        row_lines(delivery_to(&published, opened.id), &opened.schema),
        [
            format!("ROW [] a={expected_text} b={expected_text}"),
            "ROW [] a=[] b=null".to_string()
        ]
    );
}

//! Rows that pass R-2 must read the same through every accessor and survive re-encoding.

use std::sync::Arc;

use arbitrary::{Result, Unstructured};
use nervix_wire::types::*;
use nervix_wire::{decode_server, encode_rows, CheckedRows, Dialect, Frame, Part, ProtocolVersion};

use crate::generators;

/// The protocol version that supports every type.
fn newest() -> Dialect {
    Dialect::new(ProtocolVersion::Nxel)
}

/// Validates rows and compares them with the generic decoder's result.
fn check(frame: &[u8], schema: &Arc<RowSchema>) -> Option<CheckedRows> {
    let frame = Frame::copy_from(frame).in_dialect(newest());
    let ServerBody::SubscriptionRows(rows) = decode_server(&frame).ok()?.body else {
        return None;
    };
    let generic_rows = rows.to_values();
    let rows = rows.check(Arc::clone(schema)).ok()?;
    let generic_rows = generic_rows.expect("valid rows must decode").batch;
    let values = |cells: Vec<Cell>| cells.into_iter().map(|cell| cell.value).collect::<Vec<_>>();
    let (key, generic_rows): (Vec<_>, Vec<_>) = (
        generic_rows
            .branch_key
            .into_iter()
            .map(|key| values(key.cells))
            .collect(),
        generic_rows
            .rows
            .into_iter()
            .map(|row| values(row.cells))
            .collect(),
    );
    // Compare as strings, because NaN != NaN.
    assert_eq!(
        format!("{:?}", cells(&rows, Part::Rows)),
        format!("{generic_rows:?}")
    );
    assert_eq!(
        format!("{:?}", cells(&rows, Part::BranchKey)),
        format!("{key:?}")
    );
    Some(rows)
}

/// Every cell of a part, row by row.
fn cells(rows: &CheckedRows, part: Part) -> Vec<Vec<CellValue>> {
    let count = match part {
        Part::Rows => rows.row_count(),
        Part::BranchKey => usize::from(rows.has_key()),
    };
    let width = rows.fields(part).len();
    for column in 0..width {
        let by_column = rows.column(part, column).unwrap();
        let by_cell = (0..count).map(|row| rows.cell(part, row, column).unwrap());
        let (one, other): (Vec<_>, Vec<_>) = (by_column.collect(), by_cell.collect());
        assert_eq!(format!("{one:?}"), format!("{other:?}"));
    }
    assert!(rows.column(part, width).is_none());
    assert!(rows.cell(part, count, 0).is_none());
    (0..count)
        .map(|row| {
            (0..width)
                .map(|column| rows.cell(part, row, column).unwrap().to_value())
                .collect()
        })
        .collect()
}

fn check_input(frame: &[u8], schema: &Arc<RowSchema>) -> bool {
    let Some(rows) = check(frame, schema) else {
        return false;
    };
    let (key, values) = (cells(&rows, Part::BranchKey), cells(&rows, Part::Rows));
    assert_eq!(rows.has_key(), schema.branch.is_some());
    let key_cells = key.first().map(Vec::as_slice);
    if let Ok(reencoded) = encode_rows(rows.subscription(), &newest(), key_cells, &values) {
        let reencoded = check(&reencoded, schema).expect("re-encoded rows must stay valid");
        assert_eq!(
            format!("{:?}", cells(&reencoded, Part::Rows)),
            format!("{values:?}")
        );
        assert_eq!(
            format!("{:?}", cells(&reencoded, Part::BranchKey)),
            format!("{key:?}")
        );
    }
    true
}

fn generate(u: &mut Unstructured<'_>) -> Result<()> {
    let schema = Arc::new(generators::schema(u)?);
    let handle = SubscriptionHandle {
        name: "s".into(),
        generation: u.int_in_range(1..=u64::MAX)?,
    };
    let key = schema
        .branch
        .as_ref()
        .map(|branch| generators::cells(u, &branch.fields))
        .transpose()?;
    let rows: Result<Vec<Vec<CellValue>>> = (0..u.int_in_range(1..=4)?)
        .map(|_| generators::cells(u, &schema.fields))
        .collect();
    let mut frame = encode_rows(&handle, &newest(), key.as_deref(), &rows?).unwrap();
    assert!(
        check_input(&frame, &schema),
        "rows of the schema conform to it"
    );
    generators::damage(u, &mut frame)?;
    check_input(&frame, &schema);
    // Also try a mismatched schema.
    let other = Arc::new(generators::schema(u)?);
    check_input(&frame, &other);
    Ok(())
}

/// Input: schema length, schema, frame. A first byte of 255 generates the frame instead.
pub fn run(data: &[u8]) {
    let Some((length, rest)) = data.split_first() else {
        return;
    };
    if *length == u8::MAX {
        let _ = generate(&mut Unstructured::new(rest));
        return;
    }
    if let Some((schema_input, frame)) = rest.split_at_checked(usize::from(*length)) {
        if let Ok(schema) = generators::schema(&mut Unstructured::new(schema_input)) {
            check_input(frame, &Arc::new(schema));
        }
    }
}

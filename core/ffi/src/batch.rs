//! `nx_batch`: copies columns into host buffers.

use std::ffi::c_void;
use std::sync::Arc;

use nervix_batch::{Batch, RowFormat};
use nervix_client::batch_error;
use nervix_wire::types::RowSchema;

use crate::arguments::{
    export, export_refcount, fill, invalid, FfiResult, Out, OutBuffer, OutBytes, Shared,
};

/// Validates the output buffers for `cells` values of `total` bytes. Returns `None` if the host
/// only asked for the size.
pub(crate) fn varlen_buffers<'a>(
    subject: &str,
    cells: usize,
    total: usize,
    (offsets, data): (OutBuffer<'a, u64>, OutBuffer<'a, u8>),
    data_len: Out<usize>,
) -> FfiResult<Option<(&'a mut [u8], &'a mut [u8])>> {
    if data.is_null() {
        data_len.put(total)?;
        return Ok(None);
    }
    let offsets = offsets.require_len(cells.checked_add(1), subject)?;
    // Written even on failure, so that the host can retry with a larger buffer.
    data_len.put(total)?;
    let capacity = data.len;
    match data.bytes()?.get_mut(..total) {
        Some(data) => Ok(Some((offsets, data))),
        None => Err(invalid(format!(
            "data_capacity is {capacity}, and {subject} has {total} bytes"
        ))),
    }
}

export! {
    fn nxx_batch_from_ipc(
        schema: Shared<RowSchema>,
        (ipc, ipc_len): &[u8],
        out: Out<*mut Batch>,
    ) -> FfiResult {
        let batch = Batch::read(schema.0, ipc.to_vec().into()).map_err(batch_error)?;
        out.put_shared(Arc::new(batch))
    }

    fn nxx_batch_from_packed(
        schema: Shared<RowSchema>,
        (packed, packed_len): &[u8],
        rows: usize,
        out: Out<*mut Batch>,
    ) -> FfiResult {
        let batch = RowFormat::new(schema.0).and_then(|format| format.join(packed, rows));
        out.put_shared(Arc::new(batch.map_err(batch_error)?))
    }

    fn nx_batch_row_count(batch: &Batch) -> usize {
        batch.rows()
    }

    fn nx_batch_schema(batch: &Batch, out: Out<*mut RowSchema>) -> FfiResult {
        out.put_shared(Arc::clone(batch.schema()))
    }

    fn nx_batch_ipc(batch: &Batch, (ipc, ipc_len): OutBytes) -> FfiResult {
        ipc.put(batch.stream().map_err(batch_error)?)
    }

    fn nx_batch_cells(batch: &Batch, column: usize, level: usize, cells: Out<usize>) -> FfiResult {
        cells.put(batch.cells(column, level).map_err(batch_error)?)
    }

    fn nx_batch_states(
        batch: &Batch,
        column: usize,
        (states, states_len): OutBuffer<u8>,
    ) -> FfiResult {
        let valid = batch.states(column).map_err(batch_error)?;
        let states = states.require_len(batch.rows(), "the column")?;
        let missing = if batch.is_redacted(column) { 3 } else { 2 };
        for (state, valid) in states.iter_mut().zip(valid) {
            *state = if valid { 1 } else { missing };
        }
        Ok(())
    }

    fn nx_batch_offsets(
        batch: &Batch,
        column: usize,
        level: usize,
        (offsets, offsets_len): OutBuffer<u64>,
    ) -> FfiResult {
        let values = batch.offsets(column, level).map_err(batch_error)?;
        fill(offsets.require_len(values.len(), "the level")?, values.into_iter());
        Ok(())
    }

    fn nx_batch_fixed(
        batch: &Batch,
        column: usize,
        level: usize,
        (values, values_len): OutBuffer<c_void>,
    ) -> FfiResult {
        let expected_len = batch.fixed_len(column, level).map_err(batch_error)?;
        let values = values.require_len(expected_len, "the level")?;
        batch.write_fixed(column, level, values).map_err(batch_error)
    }

    fn nx_batch_varlen(
        batch: &Batch,
        column: usize,
        level: usize,
        (offsets, offsets_len): OutBuffer<u64>,
        (data, data_capacity): OutBuffer<u8>,
        data_len: Out<usize>,
    ) -> FfiResult {
        let values = batch.varlen(column, level).map_err(batch_error)?;
        let (all, cells) = (values.data(), values.offsets().len().saturating_sub(1));
        if let Some((offsets, data)) =
            varlen_buffers("the level", cells, all.len(), (offsets, data), data_len)? {
            fill(offsets, values.offsets());
            data.copy_from_slice(all);
        }
        Ok(())
    }
}

export_refcount!(nx_batch_retain, nx_batch_release, Batch);

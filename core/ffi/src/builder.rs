//! `nx_batch_builder`: builds batches from host buffers.

use std::sync::Arc;

use nervix_batch::{Batch, Builder};
use nervix_client::batch_error;
use nervix_wire::types::RowSchema;

use crate::arguments::{export, export_free, Offsets, Out, Shared, Values};

export! {
    fn nx_batch_builder_new(
        schema: Shared<RowSchema>,
        rows: usize,
        out: Out<*mut Builder>,
    ) -> FfiResult {
        out.put_boxed(Builder::new(schema.0, rows).map_err(batch_error)?)
    }

    fn nx_batch_builder_states(
        builder: &mut Builder,
        column: usize,
        (states, states_len): &[u8],
    ) -> FfiResult {
        builder.states(column, states).map_err(batch_error)
    }

    fn nx_batch_builder_offsets(
        builder: &mut Builder,
        column: usize,
        level: usize,
        (offsets, offsets_len): Offsets,
    ) -> FfiResult {
        builder.offsets(column, level, offsets.iter()).map_err(batch_error)
    }

    fn nx_batch_builder_fixed(
        builder: &mut Builder,
        column: usize,
        level: usize,
        (values, values_len): Values,
    ) -> FfiResult {
        builder.fixed(column, level, values.0).map_err(batch_error)
    }

    fn nx_batch_builder_varlen(
        builder: &mut Builder,
        column: usize,
        level: usize,
        (offsets, offsets_len): Offsets,
        (data, data_len): &[u8],
    ) -> FfiResult {
        builder.varlen(column, level, offsets.iter(), data).map_err(batch_error)
    }

    fn nx_batch_builder_finish(builder: &mut Builder, out: Out<*mut Batch>) -> FfiResult {
        out.put_shared(Arc::new(builder.finish().map_err(batch_error)?))
    }
}

export_free!(nx_batch_builder_free, Builder);

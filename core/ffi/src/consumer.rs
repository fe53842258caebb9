//! `nx_consumer` and `nx_delivery`.

use std::sync::Arc;

use nervix_batch::Batch;
use nervix_client::{Cancel, Consumer, Delivery};

use crate::arguments::{export, export_refcount, MaybeOutBytes, Out, Text};
use crate::endpoint::endpoint;

endpoint! {
    consumer: Consumer,
    opened by subscribe_emitter as emitter, emitter_len of nx_session_subscribe_emitter,
    nx_consumer_schema, nx_consumer_generation, nx_consumer_contract,
    nx_consumer_grant, nx_consumer_policy,
    nx_consumer_state, nx_consumer_reopen_reason, nxx_consumer_reopen,
    nx_consumer_close, nx_consumer_free
}

export! {
    fn nx_consumer_next(
        consumer: &Consumer,
        cancel: Option<Cancel>,
        out: Out<*mut Delivery>,
    ) -> FfiResult {
        out.put_shared(Arc::new(consumer.next(cancel.as_ref())?))
    }

    fn nxx_consumer_unread(consumer: &Consumer, delivery: &Delivery) {
        consumer.unread(delivery)
    }

    fn nxx_consumer_flush_acks(consumer: &Consumer, cancel: Option<Cancel>) -> FfiResult {
        consumer.flush_acks(cancel.as_ref())
    }

    fn nxx_delivery_start_ack(delivery: &Delivery) -> FfiResult {
        delivery.start_ack()
    }

    fn nx_delivery_identity(delivery: &Delivery, (identity, identity_len): Text) {
        identity.put(&delivery.raw().identity)
    }

    fn nx_delivery_reference(delivery: &Delivery, (reference, reference_len): Text) {
        reference.put(&delivery.raw().reference)
    }

    fn nx_delivery_source_relay(delivery: &Delivery, (name, name_len): Text) {
        name.put(&*delivery.raw().source_relay)
    }

    fn nx_delivery_branch_fingerprint(
        delivery: &Delivery,
        (fingerprint, fingerprint_len): MaybeOutBytes,
    ) -> bool {
        let bytes = delivery.raw().branch_fingerprint.as_ref();
        bytes.map(|bytes| fingerprint.put(bytes)).is_some()
    }

    fn nx_delivery_members(delivery: &Delivery) -> u32 {
        delivery.raw().members
    }

    fn nx_delivery_execution_now(delivery: &Delivery) -> i64 {
        delivery.raw().execution_now
    }

    fn nx_delivery_ipc(delivery: &Delivery, (ipc, ipc_len): Text) {
        ipc.put(&delivery.raw().batch)
    }

    fn nx_delivery_batch(delivery: &Delivery, out: Out<*mut Batch>) -> FfiResult {
        out.put_shared(delivery.batch()?)
    }

    fn nx_delivery_ack(
        delivery: &Delivery,
        cancel: Option<Cancel>,
        settlement: Out<i32>,
    ) -> FfiResult {
        settlement.put(delivery.ack(cancel.as_ref())? as i32)
    }

    fn nx_delivery_retry(
        delivery: &Delivery,
        cancel: Option<Cancel>,
        settlement: Out<i32>,
    ) -> FfiResult {
        settlement.put(delivery.retry(cancel.as_ref())? as i32)
    }

    fn nx_delivery_reject(
        delivery: &Delivery,
        (reason, reason_len): &str,
        cancel: Option<Cancel>,
        settlement: Out<i32>,
    ) -> FfiResult {
        settlement.put(delivery.reject(reason, cancel.as_ref())? as i32)
    }
}

export_refcount!(nx_delivery_retain, nx_delivery_release, Delivery);

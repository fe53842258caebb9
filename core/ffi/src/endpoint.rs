//! Functions shared by producers and consumers.

/// Defines the shared functions under the given names.
macro_rules! endpoint {
    (
        $endpoint:ident: $type:ty,
        opened by $session_open:ident as $name:ident, $name_len:ident of $open:ident,
        $schema:ident, $generation:ident, $contract:ident, $grant:ident, $policy:ident,
        $state:ident, $reopen_reason:ident, $reopen:ident,
        $close:ident, $free:ident
    ) => {
        $crate::arguments::export! {
            fn $open(
                session: &nervix_client::Session,
                (domain, domain_len): $crate::arguments::Name,
                ($name, $name_len): $crate::arguments::Name,
                fields: &$crate::fields::FieldsObject,
                batches: u32,
                bytes: u64,
                cancel: Option<nervix_client::Cancel>,
                out: $crate::arguments::Out<*mut $type>,
            ) -> FfiResult {
                let expected = nervix_client::EndpointOptions {
                    domain: &domain.canonical(),
                    endpoint: &$name.canonical(),
                    fields: &fields.complete()?,
                    batches,
                    bytes,
                };
                out.put_boxed(session.$session_open(&expected, cancel.as_ref())?)
            }

            fn $schema(
                $endpoint: &$type,
                out: $crate::arguments::Out<*mut nervix_wire::types::RowSchema>,
            ) -> FfiResult {
                out.put_shared(std::sync::Arc::clone(&$endpoint.contract().schema))
            }

            fn $generation($endpoint: &$type) -> u64 {
                $endpoint.current_contract().generation
            }

            fn $contract($endpoint: &$type, (digest, digest_len): $crate::arguments::Text) {
                digest.put(&$endpoint.contract().digest)
            }

            fn $grant(
                $endpoint: &$type,
                batches: $crate::arguments::MaybeOut<u32>,
                bytes: $crate::arguments::MaybeOut<u64>,
                max_batch_rows: $crate::arguments::MaybeOut<u32>,
                max_batch_bytes: $crate::arguments::MaybeOut<u64>,
            ) {
                let contract = $endpoint.current_contract();
                batches.put(contract.batches);
                bytes.put(contract.bytes);
                max_batch_rows.put(contract.max_batch_rows);
                max_batch_bytes.put(contract.max_batch_bytes)
            }

            fn $policy(
                $endpoint: &$type,
                window: $crate::arguments::MaybeOut<i32>,
                outstanding: $crate::arguments::MaybeOut<u64>,
                ack_timeout_nanos: $crate::arguments::MaybeOut<u64>,
                retry_backoff_nanos: $crate::arguments::MaybeOut<u64>,
                retry_max_backoff_nanos: $crate::arguments::MaybeOut<u64>,
            ) {
                let contract = $endpoint.current_contract();
                window.put(if contract.window.is_some() { 2 } else { 1 });
                outstanding.put(contract.window.unwrap_or(1));
                ack_timeout_nanos.put(contract.ack_timeout_nanos);
                retry_backoff_nanos.put(contract.retry_backoff_nanos);
                retry_max_backoff_nanos.put(contract.retry_max_backoff_nanos)
            }

            fn $state($endpoint: &$type) -> i32 {
                $endpoint.state() as i32
            }

            fn $reopen_reason(
                $endpoint: &$type,
                reason: $crate::arguments::MaybeOut<i32>,
                refusal: $crate::arguments::MaybeOut<i32>,
            ) -> bool {
                let Some((cause, refused)) = $endpoint.reopen_reason() else {
                    return false;
                };
                reason.put(cause as i32);
                if let Some(refused) = refused {
                    refusal.put(refused as i32);
                }
                true
            }

            fn $reopen($endpoint: &$type, cancel: Option<nervix_client::Cancel>) -> FfiResult {
                $endpoint.reopen(cancel.as_ref())
            }

            fn $close($endpoint: &$type, cancel: Option<nervix_client::Cancel>) -> FfiResult {
                $endpoint.close(cancel.as_ref())
            }
        }

        $crate::arguments::export_free!($free, $type);
    };
}

pub(crate) use endpoint;

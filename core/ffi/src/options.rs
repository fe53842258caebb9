//! `nxx_connect_options` and `nxx_prepare_options`.

use std::ptr::null_mut;
use std::time::Duration;

use nervix_client::Options;
use nervix_engine::{Origin, PrepareOptions};
use nervix_wire::types::{Fingerprint, TransactionPreviewIdentity};

use crate::arguments::{export, export_free, invalid, FfiResult, Name};

#[no_mangle]
pub(crate) extern "C" fn nxx_connect_options_new() -> *mut Options {
    std::panic::catch_unwind(|| Box::into_raw(Box::default())).unwrap_or(null_mut())
}

fn timeout(name: &str, millis: u64) -> FfiResult<Duration> {
    match millis {
        0 => Err(invalid(format!(
            "{name} is 0: it must be at least 1 millisecond"
        ))),
        millis => Ok(Duration::from_millis(millis)),
    }
}

export! {
    fn nxx_connect_options_add_seed(
        options: &mut Options,
        (server, server_len): Name,
    ) -> FfiResult {
        options.seeds.push(Origin::parse(server.0).map_err(invalid)?);
        Ok(())
    }

    fn nxx_connect_options_request_timeout(options: &mut Options, millis: u64) -> FfiResult {
        options.request_timeout = timeout("the request timeout", millis)?;
        Ok(())
    }

    fn nxx_connect_options_retry_timeout(options: &mut Options, millis: u64) -> FfiResult {
        options.retry_timeout = timeout("the retry timeout", millis)?;
        Ok(())
    }

    fn nxx_connect_options_archive_timeout(options: &mut Options, millis: u64) -> FfiResult {
        let time = timeout("the archive timeout", millis)?;
        if time > Duration::from_secs(24 * 60 * 60) {
            return Err(invalid("the archive timeout is longer than 24 hours"));
        }
        options.archive_timeout = time;
        Ok(())
    }

    fn nxx_connect_options_keepalive_interval(options: &mut Options, millis: u64) -> FfiResult {
        options.keepalive.interval = timeout("the keepalive interval", millis)?;
        Ok(())
    }

    fn nxx_connect_options_keepalive_timeout(options: &mut Options, millis: u64) -> FfiResult {
        options.keepalive.timeout = timeout("the keepalive timeout", millis)?;
        Ok(())
    }

    fn nxx_connect_options_ca_file(options: &mut Options, (path, path_len): &[u8]) -> FfiResult {
        if path.is_empty() {
            return Err(invalid("path is empty: name the CA file"));
        }
        let path = crate::platform::decode_path(path);
        options.ca_file = Some(path.ok_or_else(|| invalid("path is not valid UTF-8"))?);
        Ok(())
    }
}

export_free!(nxx_connect_options_free, Options);

#[no_mangle]
pub(crate) extern "C" fn nxx_prepare_options_new() -> *mut PrepareOptions {
    std::panic::catch_unwind(|| Box::into_raw(Box::default())).unwrap_or(null_mut())
}

export! {
    fn nxx_prepare_options_domain(
        options: &mut PrepareOptions,
        (domain, domain_len): Name,
    ) -> FfiResult {
        options.domain = Some(domain.canonical());
        Ok(())
    }

    fn nxx_prepare_options_transaction(
        options: &mut PrepareOptions,
        (transaction, transaction_len): &str,
    ) -> FfiResult {
        options.transaction = Some(transaction.to_owned());
        Ok(())
    }

    fn nxx_prepare_options_reference(
        options: &mut PrepareOptions,
        (reference, reference_len): &str,
    ) -> FfiResult {
        options.reference = Some(reference.to_owned());
        Ok(())
    }

    fn nxx_prepare_options_position(options: &mut PrepareOptions, position: u64) -> FfiResult {
        options.position = Some(position);
        Ok(())
    }

    fn nxx_prepare_options_preview(
        options: &mut PrepareOptions,
        (transaction, transaction_len): &str,
        position: u64,
        (basis, basis_len): &[u8],
    ) -> FfiResult {
        let bytes = basis.try_into().map_err(|_| invalid("a preview's basis must be 32 bytes"))?;
        options.preview = Some(TransactionPreviewIdentity {
            transaction_id: transaction.to_owned(),
            position,
            planning_basis: Fingerprint { bytes },
        });
        Ok(())
    }
}

export_free!(nxx_prepare_options_free, PrepareOptions);

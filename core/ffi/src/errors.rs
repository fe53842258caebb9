//! `nx_error` and its codes.

use nervix_engine::{single_line, Error};
use serde_json::json;

use crate::arguments::{export, export_free, MaybeOut, MaybeOutBytes, Out, Text};
use crate::text::TextObject;

/// nx_error.
pub(crate) struct ErrorObject {
    error: Error,
}

impl ErrorObject {
    /// Collapses the message to a single line.
    pub(crate) fn new(mut error: Error) -> Self {
        error.message = single_line(&error.message);
        Self { error }
    }
}

export! {
    fn nx_error_kind_of(error: &ErrorObject) -> i32 {
        error.error.kind as i32
    }

    fn nx_error_message(error: &ErrorObject, (message, message_len): Text) {
        message.put(&error.error.message)
    }

    fn nx_error_execution_reference(
        error: &ErrorObject,
        (reference, reference_len): MaybeOutBytes,
    ) -> bool {
        let text = error.error.reference.as_deref();
        text.map(|text| reference.put(text)).is_some()
    }

    fn nxx_error_unauthenticated(error: &ErrorObject) -> bool {
        error.error.unauthenticated
    }

    fn nxx_error_malformed(error: &ErrorObject) -> bool {
        error.error.malformed
    }

    fn nxx_error_cause(
        error: &ErrorObject,
        kind: MaybeOut<i32>,
        (message, message_len): MaybeOutBytes,
    ) -> bool {
        let Some(cause) = &error.error.cause else {
            return false;
        };
        kind.put(cause.kind as i32);
        message.put(&cause.message);
        true
    }

    fn nxx_error_data(error: &ErrorObject, out: Out<*mut TextObject>) -> bool {
        let Some(data) = &error.error.data else {
            return false;
        };
        let json = json!({
            "column": data.column, "row": data.row, "line": data.line, "too_large": data.too_large,
        });
        out.put_boxed(TextObject(json.to_string())).is_ok()
    }

    fn nx_error_open_refusal(error: &ErrorObject, refusal: MaybeOut<i32>) -> bool {
        let cause = error.error.refusal;
        cause.map(|cause| refusal.put(cause as i32)).is_some()
    }
}

export_free!(nx_error_free, ErrorObject);

//! `nx_error` and its codes.

use nervix_engine::{Error, ErrorKind, OpenRefusal};

use crate::arguments::{export, export_free, MaybeOut, MaybeOutBytes, Text};

/// nx_error.
pub struct ErrorObject {
    error: Error,
}

impl ErrorObject {
    /// Collapses the message to a single line.
    pub(crate) fn new(mut error: Error) -> Self {
        if error.message.contains(char::is_control) {
            error.message = error
                .message
                .chars()
                .map(|c| if c.is_control() { ' ' } else { c })
                .collect();
        }
        Self { error }
    }
}

fn number(kind: ErrorKind) -> i32 {
    match kind {
        ErrorKind::Pending => 0,
        ErrorKind::InvalidArgument => 1,
        ErrorKind::Connect => 2,
        ErrorKind::Transport => 3,
        ErrorKind::Uncertain => 4,
        ErrorKind::Rejected => 5,
        ErrorKind::Deadline => 6,
        ErrorKind::Cancelled => 7,
        ErrorKind::Overflow => 8,
        ErrorKind::Protocol => 9,
        ErrorKind::Type => 10,
        ErrorKind::Closed => 11,
        ErrorKind::Interrupted => 12,
        ErrorKind::ReopenRequired => 13,
    }
}

pub(crate) fn refusal_number(refusal: OpenRefusal) -> i32 {
    match refusal {
        OpenRefusal::DomainNotFound => 1,
        OpenRefusal::DomainStopped => 2,
        OpenRefusal::EndpointNotFound => 3,
        OpenRefusal::NotClientEndpoint => 4,
        OpenRefusal::EndpointUnavailable => 5,
        OpenRefusal::SchemaMismatch => 6,
        OpenRefusal::TooManyEndpoints => 7,
        OpenRefusal::SessionCapacityExhausted => 8,
        OpenRefusal::NodeCapacityExhausted => 9,
        OpenRefusal::InvalidLimits => 10,
        OpenRefusal::InTransaction => 11,
    }
}

export! {
    fn nx_error_kind_of(error: &ErrorObject) -> i32 {
        number(error.error.kind)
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

    fn nx_error_open_refusal(error: &ErrorObject, refusal: MaybeOut<i32>) -> bool {
        let cause = error.error.refusal;
        cause.map(|cause| refusal.put(refusal_number(cause))).is_some()
    }
}

export_free!(nx_error_free, ErrorObject);

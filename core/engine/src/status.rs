//! gRPC status codes, and the descriptions of why a call ended.

use std::fmt;
use std::time::Duration;

use crate::api::Cause;

pub(crate) const OUT_OF_RANGE: u32 = 11;
pub(crate) const INTERNAL: u32 = 13;
pub(crate) const UNAVAILABLE: u32 = 14;
pub(crate) const UNAUTHENTICATED: u32 = 16;

/// The name of each status, by code.
const NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Returns whether a call that ended with this status may succeed if it is repeated unchanged.
pub(crate) fn is_temporary(code: u32) -> bool {
    // OK, CANCELLED, UNKNOWN, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, ABORTED, and undefined codes.
    matches!(code, 0 | 1 | 2 | 4 | 8 | 10 | 17..)
}

impl Cause {
    /// The cause of an attempt to connect that stayed silent for `timeout`.
    pub fn no_answer(timeout: Duration) -> Self {
        Self::Unreachable(format!(
            "no answer within {} s: check the address, and whether a firewall blocks it",
            timeout.as_secs_f64()
        ))
    }
}

/// Describes the cause as a phrase that follows a server's address.
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A status need not have a message.
        let detail = |message: &str| match message.trim() {
            "" => String::new(),
            message => format!(": {message}"),
        };
        match self {
            Self::Unreachable(reason) | Self::Lost(reason) => f.write_str(reason),
            Self::Status {
                code: UNAUTHENTICATED,
                message,
            } => {
                write!(
                    f,
                    "the credentials were refused{} (UNAUTHENTICATED)",
                    detail(message)
                )
            }
            Self::Status {
                code: UNAVAILABLE,
                message,
            } => write!(f, "is unavailable{}", detail(message)),
            Self::Status { code, message } => {
                let name = NAMES.get(*code as usize).unwrap_or(&"UNKNOWN");
                write!(
                    f,
                    "ended the call with {name} (grpc-status {code}){}",
                    detail(message)
                )
            }
            Self::Violation(reason) => write!(
                f,
                "broke the protocol: {reason}; the server and this package may be different builds"
            ),
        }
    }
}

//! A convenience constructor for command outcomes.

use crate::types::{CommandDisposition, CommandOutcome, OutcomeOrigin};

impl CommandOutcome {
    /// Creates a freshly executed outcome with no diagnostics or attachments.
    pub fn plain(
        reference: impl Into<String>,
        disposition: CommandDisposition,
        message: impl Into<String>,
    ) -> Self {
        Self {
            execution_reference: reference.into(),
            origin: OutcomeOrigin::Executed,
            disposition,
            message: message.into(),
            diagnostics: Vec::new(),
            statements: Vec::new(),
            transaction: None,
            transaction_admission: None,
            inspection: None,
            wasm_state: None,
            resource: None,
            backup: None,
            restore: None,
            state: None,
        }
    }
}

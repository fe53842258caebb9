//! Why a subscription or a clock could not be restored after a reconnect (S-7, K-5).

use nervix_wire::types::SubscriptionRefusal;

/// The discriminants are those of the C interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestorationCause {
    InTransaction = 1,
    InvalidStatement = 2,
    NameInUse = 3,
    InvalidFilter = 4,
    Unavailable = 5,
    /// The server rejected the request without examining it.
    Rejected = 6,
    /// The request was unsendable, cancelled, unanswered, or refused without a typed reason.
    Failed = 7,
}

impl From<SubscriptionRefusal> for RestorationCause {
    fn from(refusal: SubscriptionRefusal) -> Self {
        match refusal {
            SubscriptionRefusal::InTransaction => Self::InTransaction,
            SubscriptionRefusal::InvalidStatement => Self::InvalidStatement,
            SubscriptionRefusal::NameInUse => Self::NameInUse,
            SubscriptionRefusal::InvalidFilter => Self::InvalidFilter,
            SubscriptionRefusal::Unavailable => Self::Unavailable,
            // These end the subscription instead.
            SubscriptionRefusal::DomainNotFound
            | SubscriptionRefusal::RelayNotFound
            | SubscriptionRefusal::RelayChanged => Self::Failed,
        }
    }
}

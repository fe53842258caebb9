//! Events produced by the graph.

use nervix_wire::types::{
    DomainClockObservation, DomainClockTicked, EmitterBatchReceived, NoticeError,
    ProducerAdmission, ProducerEndReason, SubmissionDisposition,
};

use super::delivery::Delivery;
use super::ids::{ConsumerId, ProducerId, Tag};

/// An event for the caller to deliver. The order must be preserved per producer and consumer.
#[derive(Debug, Clone)]
pub(crate) enum Effect {
    /// The outcome of a submission: exactly one for each call of `submit`.
    Submission {
        producer: ProducerId,
        tag: Tag,
        disposition: SubmissionDisposition,
        message: String,
    },
    /// Admission of a producer changed.
    Admission {
        producer: ProducerId,
        admission: ProducerAdmission,
    },
    /// The graph ended a producer. Follows all of its outcomes.
    ProducerEnded {
        producer: ProducerId,
        reason: ProducerEndReason,
        message: String,
    },
    /// `close_producer` completed. Follows all of the producer's outcomes.
    ProducerClosed { producer: ProducerId },
    /// The reply to a read: a batch, or `None` if the consumer ended.
    Read {
        consumer: ConsumerId,
        tag: Tag,
        received: Option<EmitterBatchReceived>,
    },
    /// The graph ended a consumer: its reads were answered, and further calls answer ConsumerEnded.
    ConsumerEnded { consumer: ConsumerId },
    /// A domain's clock changed. `None` means the domain was removed, which ends its attachments.
    Clock {
        domain: String,
        clock: Option<DomainClockObservation>,
    },
    /// The newest due tick of a paced domain.
    Tick(DomainClockTicked),
    /// A domain left the stopping state.
    StatusChanged,
    /// The outcome of the STOP with this execution reference.
    StopEnded {
        waiter: String,
        stopped: bool,
        message: String,
    },
    /// Rows failed under ON MESSAGE ERROR LOG.
    Logged { error: NoticeError, message: String },
    /// Rows for a subscription.
    Rows(Delivery),
}

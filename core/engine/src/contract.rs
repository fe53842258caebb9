//! Endpoint contracts, and detection of changes on restoration (P-8, E-5 of the consumers).

use std::sync::Arc;

use nervix_wire::types::{
    ConsumerWindow, EmitterOpenRefusal, EmitterOpened, FieldType, FieldTypeShape, ProducerOpened,
    ProducerRefusal, ProducerWindow, RowField, RowSchema,
};
use nervix_wire::Violation;

/// The parameters for opening an endpoint.
#[derive(Debug, Clone, PartialEq)]
pub struct OpenRequest {
    pub domain: String,
    /// The name of the ingestor or emitter.
    pub endpoint: String,
    /// Exactly the endpoint's fields, in order.
    pub fields: Vec<RowField>,
    /// Batches that may be outstanding.
    pub batches: u32,
    /// Bytes that may be outstanding.
    pub bytes: u64,
}

impl OpenRequest {
    /// Returns how many tables nest in the reply that accepts it, which repeats the fields (F-6).
    pub(crate) fn reply_depth(&self) -> usize {
        /// ServerMessage, Reply, the outcome, its disposition and RowField.
        const AROUND_TYPE: usize = 5;
        let depths = self
            .fields
            .iter()
            .map(|field| type_depth(&field.field_type));
        depths.max().unwrap_or(0).saturating_add(AROUND_TYPE)
    }
}

/// Each level of a type is two tables: a FieldType and its shape.
fn type_depth(field_type: &FieldType) -> usize {
    let levels = std::iter::successors(Some(field_type), |level| match &level.shape {
        FieldTypeShape::ScalarFieldType(_) => None,
        FieldTypeShape::FixedListFieldType(list) => Some(&list.element),
        FieldTypeShape::ListFieldType(list) => Some(&list.element),
    });
    levels.count().saturating_mul(2)
}

/// The terms agreed when an endpoint was opened. Only reopening it can change them.
#[derive(Debug, Clone, PartialEq)]
pub struct Contract {
    pub domain: String,
    pub endpoint: String,
    pub schema: Arc<RowSchema>,
    /// The generation of the domain's START.
    pub generation: u64,
    pub digest: [u8; 32],
    /// The maximum number of concurrent batches; `None` if processing is sequential.
    pub window: Option<u64>,
    pub ack_timeout_nanos: u64,
    pub retry_backoff_nanos: u64,
    pub retry_max_backoff_nanos: u64,
    pub batches: u32,
    pub bytes: u64,
    pub max_batch_rows: u32,
    pub max_batch_bytes: u64,
}

/// Why an endpoint must be reopened. The discriminants match the C interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReopenReason {
    DomainStopped = 1,
    EndpointRemoved = 2,
    SchemaChanged = 3,
    ContractChanged = 4,
    GenerationChanged = 5,
    ProtocolViolated = 6,
    Refused = 7,
}

impl ReopenReason {
    /// Whether the endpoint ended only because its domain was stopped.
    pub(crate) fn is_restart(self) -> bool {
        matches!(self, Self::DomainStopped | Self::GenerationChanged)
    }
}

/// Why an open was refused. The discriminants match the C interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OpenRefusal {
    DomainNotFound = 1,
    DomainStopped = 2,
    EndpointNotFound = 3,
    NotClientEndpoint = 4,
    EndpointUnavailable = 5,
    SchemaMismatch = 6,
    TooManyEndpoints = 7,
    SessionCapacityExhausted = 8,
    NodeCapacityExhausted = 9,
    InvalidLimits = 10,
    InTransaction = 11,
}

impl OpenRefusal {
    /// Whether the same open may succeed later, unchanged.
    pub(crate) fn is_temporary(self) -> bool {
        matches!(
            self,
            Self::EndpointUnavailable
                | Self::TooManyEndpoints
                | Self::SessionCapacityExhausted
                | Self::NodeCapacityExhausted
                | Self::InTransaction
        )
    }

    /// Maps a refused restoration to the reason for reopening.
    pub(crate) fn reopen_reason(self) -> (ReopenReason, Option<OpenRefusal>) {
        match self {
            Self::DomainStopped => (ReopenReason::DomainStopped, None),
            Self::DomainNotFound | Self::EndpointNotFound => (ReopenReason::EndpointRemoved, None),
            Self::NotClientEndpoint => (ReopenReason::ContractChanged, None),
            Self::SchemaMismatch => (ReopenReason::SchemaChanged, None),
            other => (ReopenReason::Refused, Some(other)),
        }
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::DomainNotFound => "the domain does not exist",
            Self::DomainStopped => "the domain is stopped",
            Self::EndpointNotFound => "the endpoint does not exist",
            Self::NotClientEndpoint => "the endpoint is not a client endpoint",
            Self::EndpointUnavailable => "the endpoint is not available now",
            Self::SchemaMismatch => "the expected fields do not match the endpoint's schema",
            Self::TooManyEndpoints => "the session has too many endpoints open",
            Self::SessionCapacityExhausted => "the session has no credit left",
            Self::NodeCapacityExhausted => "the node has no credit left",
            Self::InvalidLimits => "the requested credit is invalid for this endpoint",
            Self::InTransaction => "the session holds a transaction",
        }
    }
}

impl From<ProducerRefusal> for OpenRefusal {
    fn from(refusal: ProducerRefusal) -> Self {
        match refusal {
            ProducerRefusal::DomainNotFound => Self::DomainNotFound,
            ProducerRefusal::DomainStopped => Self::DomainStopped,
            ProducerRefusal::IngestorNotFound => Self::EndpointNotFound,
            ProducerRefusal::NotClientIngestor => Self::NotClientEndpoint,
            ProducerRefusal::EndpointUnavailable => Self::EndpointUnavailable,
            ProducerRefusal::SchemaMismatch => Self::SchemaMismatch,
            ProducerRefusal::TooManyProducers => Self::TooManyEndpoints,
            ProducerRefusal::SessionCapacityExhausted => Self::SessionCapacityExhausted,
            ProducerRefusal::NodeCapacityExhausted => Self::NodeCapacityExhausted,
            ProducerRefusal::InvalidLimits => Self::InvalidLimits,
            ProducerRefusal::InTransaction => Self::InTransaction,
        }
    }
}

impl From<EmitterOpenRefusal> for OpenRefusal {
    fn from(refusal: EmitterOpenRefusal) -> Self {
        match refusal {
            EmitterOpenRefusal::DomainNotFound => Self::DomainNotFound,
            EmitterOpenRefusal::DomainStopped => Self::DomainStopped,
            EmitterOpenRefusal::EmitterNotFound => Self::EndpointNotFound,
            EmitterOpenRefusal::NotClientEmitter => Self::NotClientEndpoint,
            EmitterOpenRefusal::EndpointUnavailable => Self::EndpointUnavailable,
            EmitterOpenRefusal::SchemaMismatch => Self::SchemaMismatch,
            EmitterOpenRefusal::TooManyConsumers => Self::TooManyEndpoints,
            EmitterOpenRefusal::SessionCapacityExhausted => Self::SessionCapacityExhausted,
            EmitterOpenRefusal::NodeCapacityExhausted => Self::NodeCapacityExhausted,
            EmitterOpenRefusal::InvalidLimits => Self::InvalidLimits,
            EmitterOpenRefusal::InTransaction => Self::InTransaction,
        }
    }
}

/// The producer and consumer replies have the same fields but distinct types.
macro_rules! build_contract {
    ($opened:expr, $endpoint:ident, $parallel:path) => {
        Contract {
            domain: $opened.domain.clone(),
            endpoint: $opened.$endpoint.clone(),
            schema: Arc::new(RowSchema {
                fields: $opened.fields.clone(),
                branch: None,
            }),
            generation: $opened.generation,
            digest: $opened.contract.bytes,
            window: match &$opened.window {
                $parallel(window) => Some(window.max),
                _ => None,
            },
            ack_timeout_nanos: $opened.ack_timeout_nanos,
            retry_backoff_nanos: $opened.retry_backoff_nanos,
            retry_max_backoff_nanos: $opened.retry_max_backoff_nanos,
            batches: $opened.granted_batches,
            bytes: $opened.granted_bytes,
            max_batch_rows: $opened.max_batch_rows,
            max_batch_bytes: $opened.max_batch_bytes,
        }
    };
}

impl Contract {
    pub(crate) fn from_producer(opened: &ProducerOpened) -> Self {
        build_contract!(opened, ingestor, ProducerWindow::ParallelProducerWindow)
    }

    pub(crate) fn from_consumer(opened: &EmitterOpened) -> Self {
        build_contract!(opened, emitter, ConsumerWindow::ParallelConsumerWindow)
    }

    /// Validates the contract against the request. A server must refuse a schema mismatch, and
    /// excess credit would let it exhaust the host's memory.
    pub(crate) fn validate(&self, request: &OpenRequest) -> Result<(), Violation> {
        let rule = "P-1";
        if self.schema.fields != request.fields {
            return Err(Violation::new(
                rule,
                "the opened endpoint does not have the expected fields",
            ));
        }
        if self.batches > request.batches || self.bytes > request.bytes {
            return Err(Violation::new(
                rule,
                "more credit was granted than requested",
            ));
        }
        Ok(())
    }

    /// Returns `max_batch_bytes`, which never exceeds the credit.
    pub(crate) fn batch_limit(&self) -> usize {
        usize::try_from(self.max_batch_bytes).unwrap_or(usize::MAX)
    }

    /// Compares a restored endpoint's contract with this one and returns the difference, if any.
    pub(crate) fn detect_change(&self, restored: &Contract) -> Option<ReopenReason> {
        if self.generation != restored.generation {
            Some(ReopenReason::GenerationChanged)
        } else if self.schema != restored.schema {
            Some(ReopenReason::SchemaChanged)
        } else if self != restored {
            Some(ReopenReason::ContractChanged)
        } else {
            None
        }
    }
}

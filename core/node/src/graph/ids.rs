//! Time and identifier types.

/// The caller's reading of UTC, in nanoseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Now(pub i64);

impl Now {
    pub(crate) fn after(self, nanos: u64) -> Self {
        Self(self.0.saturating_add_unsigned(nanos))
    }
}

/// Nonzero and unique within the process, so it doubles as the subscription's generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SubscriptionId(pub u64);

/// Nonzero and unique within the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ProducerId(pub u64);

/// Nonzero and unique within the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ConsumerId(pub u64);

/// A caller-chosen correlation id for a submission or read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Tag(pub u64);

/// The session that opens an endpoint.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Opener {
    /// Sessions share limits: 32 producers, 32 consumers, 32 MiB of credit each.
    pub session: u64,
    /// Nodes share a limit: 128 MiB of credit for producers and for consumers.
    pub node: u64,
    pub in_transaction: bool,
    /// Whether the serving node can reach the endpoint's owner.
    pub available: bool,
    /// The largest frame that the session takes.
    pub frame_bytes: u64,
}

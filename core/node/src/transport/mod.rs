//! gRPC framing, TLS, connections and outgoing queues.

pub(crate) mod compat;
pub(crate) mod connection;
pub(crate) mod frame_names;
pub(crate) mod grpc;
pub(crate) mod limits;
pub(crate) mod outbox;
pub(crate) mod tls;

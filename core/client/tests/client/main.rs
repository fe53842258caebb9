//! The client against a server. `fork.rs` and `transports.rs` each need a process of their own.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[allow(dead_code)]
#[path = "../server/mod.rs"]
mod server;

mod endpoints;
mod exchange;
mod tls;

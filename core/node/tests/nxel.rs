//! Reruns the tests against `nxel` nodes. `support` selects the protocol by this crate's name.

// Each test file declares its own `support` module.
#![allow(clippy::duplicate_mod)]

#[path = "archives.rs"]
mod archives;
#[path = "clocks.rs"]
mod clocks;
#[path = "endpoints.rs"]
mod endpoints;
#[path = "faults.rs"]
mod faults;
#[path = "io.rs"]
mod io;
#[path = "sessions.rs"]
mod sessions;
#[path = "subscriptions.rs"]
mod subscriptions;
#[path = "transactions.rs"]
mod transactions;

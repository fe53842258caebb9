//! Tests of the node's executable, through its sockets.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
// Catches a test function that is missing from `test_each_protocol!`.
#![deny(dead_code)]

/// Defines the tests `name::nxsm` and `name::nxel` for each `async fn name(ProtocolVersion)`.
macro_rules! test_each_protocol {
    ($($name:ident,)+) => {
        $(mod $name {
            use nervix_wire::ProtocolVersion::{Nxel, Nxsm};

            #[test]
            fn nxsm() {
                crate::support::block_on(Box::pin(super::$name(Nxsm)));
            }

            #[test]
            fn nxel() {
                crate::support::block_on(Box::pin(super::$name(Nxel)));
            }
        })+
    };
}

mod archives;
mod clocks;
mod endpoints;
mod faults;
mod io;
mod sessions;
mod subscriptions;
mod support;
mod transactions;
mod versions;

//! One module per fuzz target. Each `run` takes arbitrary bytes and panics if an invariant fails.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::module_inception,
    clippy::type_complexity
)]

pub mod abi;
pub mod archives;
pub mod batch;
pub mod client;
pub mod engine;
pub mod framing;
pub mod generators;
pub mod lang;
mod panics;
pub mod reassembler;
pub mod rows;
pub mod seeds;
pub mod server;

#[path = "../../engine/tests/common/mod.rs"]
mod common;
#[allow(dead_code)]
#[path = "../../wire/tests/wire/repairs.rs"]
pub mod repairs;
#[allow(dead_code)]
#[path = "../../wire/tests/wire/samples.rs"]
pub mod samples;

use std::fmt::Debug;

/// Asserts equality, treating NaNs as equal.
#[track_caller]
fn assert_same<T: PartialEq + Debug>(left: &T, right: &T) {
    if left != right {
        assert_eq!(format!("{left:?}"), format!("{right:?}"));
    }
}

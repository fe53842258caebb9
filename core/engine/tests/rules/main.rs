//! One test, or more, for each rule of the protocol that the engine owns.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[path = "../common/mod.rs"]
mod common;

mod abandoned;
mod archives;
mod candidates;
mod clocks;
mod commands;
mod connections;
mod consumers;
mod frames;
mod harness;
mod leaders;
mod ledger;
mod obstacles;
mod prepare_options;
mod producers;
mod recovery;
mod requests;
mod sharing;
mod subscriptions;
mod transactions;
mod writers;

//! Deterministic simulation of an engine, a host and a cluster. Each seed injects faults for a
//! while, then checks that the system converges.
//!
//! `NERVIX_SIM_SEEDS=n` runs n seeds, starting at `NERVIX_SIM_FROM`. `NERVIX_SIM_SEED=s` runs one
//! seed with a trace.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[path = "../common/mod.rs"]
mod common;

mod archives;
mod clocks;
mod cluster;
mod endpoints;
mod fairness;
mod host;
mod ledger;
mod minority;
mod transactions;
mod workers;
mod world;
mod writers;

use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Mutex;

use world::{Stats, World};

const SEEDS: u64 = 100;

type Scenario = fn(&mut World) -> Stats;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{name} must be a number"))
    })
}

/// Runs one seed; a failure is repeated with a trace, and prints its end and the seed.
fn run(scenario: Scenario, seed: u64, verbose: bool) -> Option<Stats> {
    let mut world = World::new(seed, verbose);
    let result = catch_unwind(AssertUnwindSafe(|| scenario(&mut world)));
    match result {
        Ok(counts) => Some(counts),
        Err(_) if !verbose => run(scenario, seed, true),
        Err(_) => {
            for line in world.trace.iter() {
                eprintln!("{line}");
            }
            eprintln!("seed {seed} failed; NERVIX_SIM_SEED={seed} replays it");
            None
        }
    }
}

// rule: CF-1, C-1, C-2, C-3, C-4, C-5, C-6, C-7, C-8, C-9, C-10
// rule: D-1, D-2, D-3, D-4, D-5, D-6, E-1, E-2, E-3, E-6, E-8, E-8a
// rule: F-7, F-8, L-1, L-3, S-1, S-2, S-3, S-4, S-5, S-6, S-7, S-8
// rule: R-1, T-6, T-8, B-1, B-7, SM-1, SM-2, SM-3, SM-4, SM-5
// rule: K-1, K-2, K-3, K-5, B-9, B-11, P-1, P-2, P-4, P-5, P-6, P-7, P-8, B-14
// rule: EC-1, EC-2, EC-3, EC-4, EC-5, EC-6, B-15, B-16
// rule: U-4, U-5, A-1, A-5, A-6, A-7, W-4, W-5, F-10, T-9
// rule
#[test]
fn converges_after_faults() {
    run_seeds(World::run);
}

// rule: D-1, D-2, D-3, E-2, T-8
#[test]
fn commands_finish_while_a_majority_is_healthy() {
    run_seeds(World::run_with_sick_minority);
}

fn run_seeds(scenario: Scenario) {
    if let Some(seed) = number("NERVIX_SIM_SEED") {
        let counts = run(scenario, seed, true).expect("the seed fails");
        println!("seed {seed}: {counts:?}");
        return;
    }
    let seeds = number("NERVIX_SIM_SEEDS").unwrap_or(SEEDS);
    let first = number("NERVIX_SIM_FROM").unwrap_or(0);
    let next = AtomicU64::new(first);
    let total = Mutex::new(Stats::default());
    let failures = Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= first + seeds || failures.lock().unwrap().len() >= 3 {
                    break;
                }
                match run(scenario, seed, false) {
                    Some(counts) => total.lock().unwrap().add(&counts),
                    None => failures.lock().unwrap().push(seed),
                }
            });
        }
    });
    let failures = failures.into_inner().unwrap();
    println!("{seeds} seeds: {:?}", total.into_inner().unwrap());
    assert!(failures.is_empty(), "failing seeds: {failures:?}");
}

//! Simulated domain clocks and checks on the host's view of them.

use std::collections::BTreeMap;

use nervix_engine::{ClockEvent, ClockEventKind, ConnId};
use nervix_wire::types::*;

use crate::cluster::{Answer, Cluster, FaultRates};
use crate::common::frames::*;
use crate::common::{Rng, MS};
use crate::world::{SimEvent, World};

pub(crate) const DOMAINS: [&str; 2] = ["d0", "d1"];

/// The clock of one domain.
#[derive(Debug, Clone)]
pub(crate) struct Clock {
    pub exists: bool,
    pub generation: u64,
    pub running: bool,
    pub paced: bool,
    /// The newest tick of the generation; 0 before the first.
    pub tick: u64,
}

impl Clock {
    pub(crate) fn all() -> BTreeMap<String, Clock> {
        DOMAINS
            .iter()
            .map(|domain| {
                let clock = Clock {
                    exists: true,
                    generation: 1,
                    running: true,
                    paced: true,
                    tick: 1,
                };
                ((*domain).to_owned(), clock)
            })
            .collect()
    }

    fn observation(&self) -> DomainClockObservation {
        let state = match (self.running, self.paced) {
            (false, _) => DomainClockObservedState::StoppedDomainClock,
            (true, false) => DomainClockObservedState::UnpacedDomainClock,
            (true, true) => paced(),
        };
        clock(self.generation, state)
    }
}

/// Orders clock states by generation, then running before stopped.
fn age(observation: &DomainClockObservation) -> (u64, bool) {
    (
        observation.generation,
        observation.state == DomainClockObservedState::StoppedDomainClock,
    )
}

fn is_paced(observation: &DomainClockObservation) -> bool {
    matches!(
        observation.state,
        DomainClockObservedState::PacedDomainClock(_)
    )
}

impl Cluster {
    pub(crate) fn attach_clock(
        &mut self,
        rng: &mut Rng,
        odds: &FaultRates,
        conn: ConnId,
        domain: &str,
    ) -> Answer {
        let clock = &self.clocks[domain];
        if !clock.exists {
            return Answer::now(clock_domain_not_found(domain));
        }
        let session = self.sessions.get_mut(&conn).unwrap();
        if session.clocks.contains(domain) {
            return Answer::now(clock_already_attached(domain));
        }
        if session.transaction.is_some() || rng.chance(odds.not_opened) {
            return Answer::now(clock_attach_failed("not now"));
        }
        session.clocks.insert(domain.to_owned());
        Answer::now(clock_attached(domain, clock.observation()))
    }

    pub(crate) fn detach_clock(
        &mut self,
        rng: &mut Rng,
        odds: &FaultRates,
        conn: ConnId,
        domain: &str,
    ) -> Answer {
        let session = self.sessions.get_mut(&conn).unwrap();
        if session.transaction.is_some() || rng.chance(odds.not_opened / 5.0) {
            return Answer::now(clock_detach_failed("not now"));
        }
        if session.clocks.remove(domain) {
            Answer::now(clock_detached(domain))
        } else {
            Answer::now(clock_not_attached(domain))
        }
    }
}

/// The host's view of a domain clock.
#[derive(Debug, Default)]
pub(crate) struct Known {
    /// The clock that ticks are checked against.
    clock: Option<DomainClockObservation>,
    /// The newest tick of that generation.
    tick: u64,
    /// A gap was reported and the restored state has yet to follow.
    pub gap: bool,
    /// An attach was answered in the gap.
    bridged: bool,
    /// Nothing comes until the next attach.
    ended: bool,
}

impl World {
    fn broadcast(&mut self, domain: &str, frame: &[u8]) {
        let conns: Vec<ConnId> = self
            .cluster
            .sessions
            .iter()
            .filter(|(_, session)| session.clocks.contains(domain))
            .map(|(conn, _)| *conn)
            .collect();
        for conn in conns {
            // Behind the reply that attached it.
            self.schedule(self.now, SimEvent::Put(conn, vec![frame.to_vec()]));
        }
    }

    pub(crate) fn tick(&mut self, domain: &str) {
        let clock = self.cluster.clocks.get_mut(domain).unwrap();
        if !(clock.exists && clock.running && clock.paced) {
            return;
        }
        clock.tick += self.rng.within(1, 4);
        let frame = clock_ticked(domain, clock.generation, clock.tick);
        self.broadcast(domain, &frame);
    }

    /// The newest of a clock that a session has just attached.
    pub(crate) fn first_tick(&mut self, conn: ConnId, domain: &str) {
        let clock = &self.cluster.clocks[domain];
        if clock.running && clock.paced && clock.tick > 0 && self.rng.chance(70.0) {
            let frame = clock_ticked(domain, clock.generation, clock.tick);
            self.schedule(self.now, SimEvent::Put(conn, vec![frame]));
        }
    }

    pub(crate) fn set_running(&mut self, domain: &str, running: bool) {
        let paced = self.rng.chance(85.0);
        let clock = self.cluster.clocks.get_mut(domain).unwrap();
        if clock.running == running || !clock.exists {
            return;
        }
        clock.running = running;
        if running {
            clock.generation += self.rng.within(1, 3);
            clock.paced = paced;
            clock.tick = 0;
        }
        let frame = clock_observed(domain, clock.observation());
        self.broadcast(domain, &frame);
        if !running && domain == "d0" {
            self.end_all_endpoints();
        }
    }

    pub(crate) fn move_clocks(&mut self) {
        let wait = self.rng.within(20 * MS, 400 * MS);
        self.schedule(self.now + wait, SimEvent::Clocks);
        if self.calm {
            return;
        }
        let domain = DOMAINS[self.rng.index(2)];
        match self.rng.within(0, 60) {
            0 => self.set_running(domain, false),
            1 | 6 if domain == "d1" => self.set_running(domain, false),
            1..=3 => self.set_running(domain, true),
            4 | 7 if domain == "d1" => {
                // Remove the domain; it is recreated later.
                let clock = self.cluster.clocks.get_mut(domain).unwrap();
                clock.exists = !clock.exists;
                if clock.exists {
                    clock.generation += 1;
                    (clock.running, clock.paced, clock.tick) = (true, true, 0);
                } else {
                    self.broadcast(domain, &clock_ended(domain));
                    for session in self.cluster.sessions.values_mut() {
                        session.clocks.remove(domain);
                    }
                }
            }
            5 => {
                // A frame for an unknown attachment.
                let conns: Vec<ConnId> = self.cluster.sessions.keys().copied().collect();
                if let Some(conn) = conns.first() {
                    self.put(*conn, clock_ticked("nowhere", 1, 1));
                }
            }
            _ => self.tick(domain),
        }
    }

    /// The host's attach is done: it reads the clock before it uses a tick (B-11).
    pub(crate) fn attached(&mut self, domain: &str) {
        let read = self
            .engine
            .domain_clock(domain)
            .expect("the attach's reply carried a clock");
        let clock_state = self.host.clocks.entry(domain.to_owned()).or_default();
        *clock_state = Known {
            // The latest tick may be readable before its event is delivered.
            clock: Some(read.clock),
            // The reply ends the gap, but events about the gap may still be queued.
            bridged: clock_state.gap || clock_state.bridged,
            ..Known::default()
        };
        if !self.wants_detach(domain) {
            self.watch.kept_clocks.insert(domain.to_owned());
        }
    }

    pub(crate) fn clock_event(&mut self, event: ClockEvent) {
        self.counts.clock_events += 1;
        let domain = event.domain.to_string();
        let read = self.engine.domain_clock(&domain);
        let running = self.runs_attach(&domain);
        let clock_state = self.host.clocks.entry(domain.clone()).or_default();
        if !running {
            assert!(
                clock_state.clock.is_some() && !clock_state.ended,
                "{event:?} about a clock that is not followed (K-2)"
            );
        }
        match event.kind {
            ClockEventKind::State(clock) => {
                let before = clock_state.clock.as_ref().map(age);
                assert!(
                    before.is_none_or(|before| before <= age(&clock)),
                    "{clock:?} after {before:?}"
                );
                if let Some(read) = read {
                    assert!(
                        age(&read.clock) >= age(&clock),
                        "a read older than an event (B-11)"
                    );
                }
                if clock_state.gap || before.map(|age| age.0) != Some(clock.generation) {
                    clock_state.tick = 0;
                }
                clock_state.gap = false;
                clock_state.bridged = false;
                clock_state.ended = false;
                clock_state.clock = Some(clock);
            }
            ClockEventKind::Tick { generation, tick } => {
                assert!(
                    !clock_state.gap || self.watch.already_attached.contains(&domain),
                    "a tick from before a gap, or of no known clock (K-5)"
                );
                if clock_state.gap {
                    clock_state.tick = 0;
                }
                clock_state.gap = false;
                clock_state.bridged = false;
                if let Some(clock) = &clock_state.clock {
                    assert!(
                        running || (clock.generation == generation && is_paced(clock)),
                        "a tick of {generation} under {clock:?} (K-2)"
                    );
                }
                assert!(
                    running || tick.id > clock_state.tick,
                    "tick {} after {} (K-3)",
                    tick.id,
                    clock_state.tick
                );
                assert_eq!(tick.logical_boundary, (tick.id as i64 - 1) * 1_000_000_000);
                if let Some(read) = read {
                    let is_newer = read.clock.generation > generation
                        || read.tick.is_some_and(|newest| newest.id >= tick.id)
                        || !is_paced(&read.clock);
                    assert!(is_newer, "a read older than an event (B-11)");
                }
                clock_state.tick = tick.id;
                self.counts.ticks += 1;
            }
            ClockEventKind::Ended(_) => {
                clock_state.ended = true;
                clock_state.gap = false;
                self.counts.clock_ends += 1;
            }
            ClockEventKind::Interrupted => {
                clock_state.gap = true;
                self.counts.clock_gaps += 1;
            }
            ClockEventKind::RestorationFailed { .. } => {
                assert!(
                    clock_state.gap || clock_state.bridged,
                    "a failed restoration of what was not lost"
                );
            }
        }
    }

    /// Checks, after faults stop, that client and server agree on attachments and ticks arrive.
    pub(crate) fn settle_clocks(&mut self) {
        let attached_domains: Vec<String> = self
            .cluster
            .sessions
            .values()
            .flat_map(|session| session.clocks.iter().cloned())
            .collect();
        for domain in DOMAINS {
            assert_eq!(
                self.engine.domain_clock(domain).is_some(),
                attached_domains.iter().any(|other| other == domain),
                "{domain} followed here and there"
            );
            self.set_running(domain, true);
        }
        self.read_for(2 * crate::common::SEC);
        for domain in attached_domains {
            let clock = self.cluster.clocks[&domain].clone();
            if clock.paced {
                self.tick(&domain);
                self.read_for(2 * crate::common::SEC);
            }
            let read = self.engine.domain_clock(&domain).unwrap();
            let clock = &self.cluster.clocks[&domain];
            assert_eq!(read.clock, clock.observation());
            if clock.paced {
                assert_eq!(read.tick.unwrap().id, clock.tick, "a tick that never came");
                let clock_state = &self.host.clocks[&domain];
                assert_eq!(clock_state.tick, clock.tick, "a tick was not reported");
            }
        }
    }
}

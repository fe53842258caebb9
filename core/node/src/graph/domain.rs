//! A domain's clock, models and subscriptions.

use std::collections::BTreeMap;
use std::sync::Arc;

use nervix_wire::types::{
    DomainClockObservation, DomainClockObservedState, DomainClockTicked, DomainInfo, DomainPace,
    DomainStatus, PacedDomain, PacedDomainClock, ProducerEndReason,
};

use super::arrays;
use super::branch::Group;
use super::catalog::Catalog;
use super::clock::PacedClock;
use super::delivery::{Reader, Source};
use super::effects::Effect;
use super::failure::Failure;
use super::flow::Flow;
use super::ids::{Now, SubscriptionId};
use super::ledger::Origin;
use super::relay::RelayBatch;
use super::resources::ResourceVersion;
use super::state::Materialized;
use crate::plexus::ast::{Pace, StartAt};

/// Why a stopped domain's endpoints end.
pub(crate) const STOPPED: &str = "the domain was stopped";

#[derive(Debug, Clone)]
pub(crate) struct Domain {
    pub name: String,
    pub pace: Pace,
    /// The current generation, which is the number of STARTs so far.
    pub start_version: u64,
    /// The clock of the running generation of a paced domain.
    pub clock: Option<PacedClock>,
    /// The running graph, or `None` while stopped.
    pub flow: Option<Flow>,
    /// The last tick reported in this generation.
    pub last_tick: u64,
    /// Test hook: report the clock as not installed.
    pub uninstalled: bool,
    pub catalog: Catalog,
    /// Subscriptions by relay, oldest first.
    pub readers: BTreeMap<String, Vec<Reader>>,
    /// Materialized state, by relay.
    pub states: BTreeMap<String, Materialized>,
    /// The uploaded versions of each resource, oldest first.
    pub resources: BTreeMap<String, Vec<Arc<ResourceVersion>>>,
}

impl Domain {
    pub(crate) fn new(name: String, pace: Pace) -> Self {
        Self {
            name: name.clone(),
            pace,
            start_version: 0,
            clock: None,
            flow: None,
            last_tick: 0,
            uninstalled: false,
            catalog: Catalog {
                domain: name,
                paced: pace != Pace::Unpaced,
                ..Catalog::default()
            },
            readers: BTreeMap::new(),
            states: BTreeMap::new(),
            resources: BTreeMap::new(),
        }
    }

    pub(crate) fn versions(&self, resource: &str) -> &[Arc<ResourceVersion>] {
        self.resources.get(resource).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.flow.is_some()
    }

    pub(crate) fn status(&self) -> DomainStatus {
        match &self.flow {
            None => DomainStatus::Stopped,
            Some(flow) if flow.is_stopping() => DomainStatus::Stopping,
            Some(_) => DomainStatus::Running,
        }
    }

    pub(crate) fn info(&self) -> DomainInfo {
        DomainInfo {
            domain: self.name.clone(),
            status: self.status(),
            start_version: self.start_version,
            pace: match self.pace {
                Pace::Unpaced => DomainPace::UnpacedDomain,
                Pace::Paced {
                    period_nanos,
                    skew_nanos,
                } => DomainPace::PacedDomain(PacedDomain {
                    period_nanos,
                    skew_nanos,
                }),
            },
        }
    }

    /// Begins the next generation.
    pub(crate) fn start(&mut self, now: Now, start_at: StartAt, rate: f64) -> Result<(), Failure> {
        let generation = self.start_version.saturating_add(1);
        let clock = match self.pace {
            Pace::Unpaced => None,
            Pace::Paced {
                period_nanos,
                skew_nanos,
            } => Some(PacedClock {
                period_nanos,
                skew_nanos,
                logical_origin: match start_at {
                    StartAt::Now => now.0,
                    StartAt::Instant(origin) => origin,
                },
                utc_anchor: now.0,
                rate,
            }),
        };
        // Hash the start time so that batch identities are unique across processes.
        let mut hasher = blake3::Hasher::new();
        hasher.update(&now.0.to_le_bytes());
        hasher.update(&generation.to_le_bytes());
        hasher.update(self.name.as_bytes());
        let seed = *hasher.finalize().as_bytes();
        self.flow = Some(Flow::new(generation, clock, seed, &self.catalog)?);
        self.clock = clock;
        self.start_version = generation;
        self.last_tick = 0;
        self.states.clear();
        Ok(())
    }

    /// Ends the running generation, with everything in it.
    pub(crate) fn stop(&mut self, reason: ProducerEndReason, message: &str) -> Vec<Effect> {
        self.clock = None;
        let Some(mut flow) = self.flow.take() else {
            return Vec::new();
        };
        let mut reply = format!("stopped domain '{}'", self.name);
        for cut in flow.unfinished() {
            reply.push_str("\ncut: ");
            reply.push_str(&cut);
        }
        let stops = std::mem::take(&mut flow.stops);
        let mut effects = flow.end(reason, message);
        effects.extend(stops.into_iter().map(|stop| Effect::StopEnded {
            waiter: stop.waiter,
            stopped: true,
            message: reply.clone(),
        }));
        effects
    }

    /// Ends the STOPs that are due: all if the domain has drained or one is enforced.
    pub(crate) fn finish_stops(&mut self, now: Now) -> Vec<Effect> {
        let Some(flow) = self.flow.as_mut().filter(|flow| flow.is_stopping()) else {
            return Vec::new();
        };
        if flow.is_drained() || flow.stops.iter().any(|stop| stop.is_enforced(now)) {
            let mut effects = self.stop(ProducerEndReason::DomainStopped, STOPPED);
            effects.push(Effect::Clock {
                domain: self.name.clone(),
                clock: Some(self.observation()),
            });
            effects.push(Effect::StatusChanged);
            return effects;
        }
        let cancelled = flow.cancel_stops(now);
        let mut effects = std::mem::take(&mut flow.ledger.effects);
        effects.extend((!flow.is_stopping()).then_some(Effect::StatusChanged));
        effects.extend(cancelled.into_iter().map(|stop| Effect::StopEnded {
            waiter: stop.waiter,
            stopped: false,
            message: format!(
                "the STOP was cancelled, because the domain `{}` did not drain in time",
                self.name
            ),
        }));
        effects
    }

    /// Starts newly declared models.
    pub(crate) fn sync(&mut self) -> Result<(), Failure> {
        match &mut self.flow {
            Some(flow) if !self.catalog.deferred => flow.sync(&self.catalog),
            _ => Ok(()),
        }
    }

    /// Ends the endpoints that depend on the changed relays or schema.
    pub(crate) fn end_changed(&mut self, relays: &[String], schema: Option<&str>, message: &str) {
        if let Some(flow) = &mut self.flow {
            flow.end_changed(&self.catalog, relays, schema, message);
        }
    }

    /// Returns the clock state reported to attached clients.
    pub(crate) fn observation(&self) -> DomainClockObservation {
        let state = match (&self.clock, self.is_running()) {
            (_, false) => DomainClockObservedState::StoppedDomainClock,
            _ if self.uninstalled => DomainClockObservedState::UninstalledDomainClock,
            (None, true) => DomainClockObservedState::UnpacedDomainClock,
            (Some(clock), true) => DomainClockObservedState::PacedDomainClock(PacedDomainClock {
                period_nanos: clock.period_nanos,
                skew_nanos: clock.skew_nanos,
                logical_origin_unix_nanos: clock.logical_origin,
                utc_anchor_unix_nanos: clock.utc_anchor,
                time_rate: clock.rate,
            }),
        };
        DomainClockObservation {
            generation: self.start_version,
            state,
        }
    }

    /// Returns the latest due tick, unless it was already reported.
    pub(crate) fn tick(&mut self, now: Now) -> Option<DomainClockTicked> {
        let tick = self
            .newest_tick(now)
            .filter(|tick| tick.tick_id > self.last_tick)?;
        self.last_tick = tick.tick_id;
        Some(tick)
    }

    /// Returns the latest due tick, even if already reported.
    pub(crate) fn newest_tick(&self, now: Now) -> Option<DomainClockTicked> {
        let clock = self.clock.filter(|_| !self.uninstalled)?;
        let tick_id = clock.newest_tick(now)?;
        Some(DomainClockTicked {
            domain: self.name.clone(),
            generation: self.start_version,
            tick_id,
            logical_boundary_unix_nanos: clock.boundary(tick_id)?,
            authority_utc_unix_nanos: now.0,
            serving_logical_unix_nanos: clock.logical_time_at(now)?,
        })
    }

    /// When the next tick is due.
    pub(crate) fn next_tick_at(&self, now: Now) -> Option<Now> {
        let clock = self.clock.filter(|_| !self.uninstalled)?;
        let next = clock.newest_tick(now)?.max(self.last_tick).checked_add(1)?;
        let wait = clock.wall_duration_until(now, clock.boundary(next)?)?;
        Some(now.after(wait))
    }

    /// Hands a published batch to the relay's emitters.
    pub(crate) fn publish(
        &mut self,
        now: Now,
        relay: &str,
        source: &Arc<Source>,
        groups: &[Group],
    ) -> Result<(), String> {
        if self
            .catalog
            .relay(relay)
            .is_some_and(|model| model.materialized)
        {
            let time = self.time(now).unwrap_or(now.0);
            let state = self.states.entry(relay.to_owned()).or_default();
            for group in groups {
                if let Some(last) = group.rows.last() {
                    state.store(source, group.key.as_ref(), *last, time);
                }
            }
        }
        let Some(flow) = &mut self.flow else {
            return Ok(());
        };
        let batches = groups
            .iter()
            .map(|group| {
                let rows = arrays::select(&source.batch, &group.rows)
                    .map_err(|error| error.to_string())?;
                let origins = vec![Origin {
                    submission: None,
                    rows: rows.num_rows(),
                }];
                Ok(RelayBatch::new(
                    rows,
                    &source.fields,
                    group.key.clone(),
                    origins,
                ))
            })
            .collect::<Result<Vec<_>, String>>()?;
        if let Some(state) = flow.relays.get_mut(relay) {
            for batch in &batches {
                state.traffic.record(now, batch.rows(), batch.bytes);
            }
        }
        flow.publish(relay, batches);
        Ok(())
    }

    /// Returns the value of `now()`, or `None` while stopped.
    pub(crate) fn time(&self, now: Now) -> Option<i64> {
        match (&self.clock, self.is_running()) {
            (_, false) => None,
            (None, true) => Some(now.0),
            (Some(clock), true) => clock.logical_time_at(now),
        }
    }

    /// Ends a changed relay's subscriptions and discards its materialized state.
    pub(crate) fn end_readers(&mut self, relay: &str) -> Vec<SubscriptionId> {
        self.states.remove(relay);
        self.readers
            .remove(relay)
            .unwrap_or_default()
            .into_iter()
            .map(|reader| reader.id)
            .collect()
    }

    pub(crate) fn remove_reader(&mut self, id: SubscriptionId) -> bool {
        let mut found = false;
        for readers in self.readers.values_mut() {
            readers.retain(|reader| {
                found |= reader.id == id;
                reader.id != id
            });
        }
        self.readers.retain(|_, readers| !readers.is_empty());
        found
    }
}

//! Domain clock attachments and their events.

use std::sync::Arc;

use nervix_wire::types::{
    AttachDomainClockRequest, DetachDomainClockRequest, DomainClockAlreadyAttached,
    DomainClockAttachDisposition, DomainClockAttachOutcome, DomainClockAttached,
    DomainClockAttachmentEndReason, DomainClockDetachDisposition, DomainClockDetachOutcome,
    DomainClockDetached, DomainClockNotAttached, DomainClockObservation, DomainClockTicked,
    DomainNotFound, RequestRejected,
};

use super::{check_domain, Cluster, State};
use crate::cluster::session::Session;
use crate::graph::Now;
use crate::transport::outbox::LaneId;

impl Cluster {
    /// Attaches a domain's clock. Also returns the lane to open once the reply is written.
    pub(crate) fn attach_clock(
        self: &Arc<Self>,
        session: &Session,
        request: &AttachDomainClockRequest,
    ) -> Result<(DomainClockAttachOutcome, Option<LaneId>), RequestRejected> {
        check_domain(Some(&request.domain))?;
        let domain = request.domain.clone();
        Ok(self.update(|state| {
            let Some(clock) = state.world.clock(&domain) else {
                let message = state.world.unknown_domain_message(&domain);
                let disposition =
                    DomainClockAttachDisposition::DomainNotFound(DomainNotFound { domain });
                return (
                    DomainClockAttachOutcome {
                        disposition,
                        message,
                    },
                    None,
                );
            };
            let followers = state.followers.entry(domain.clone()).or_default();
            if !followers.insert(session.id) {
                let message = format!("the session already follows the clock of `{domain}`");
                let disposition = DomainClockAttachDisposition::DomainClockAlreadyAttached(
                    DomainClockAlreadyAttached { domain },
                );
                return (
                    DomainClockAttachOutcome {
                        disposition,
                        message,
                    },
                    None,
                );
            }
            session.outbox.open_clock(&domain);
            let now = Now(state.clock.now());
            if let Some(tick) = state.world.newest_tick(now, &domain) {
                session.outbox.clock_ticked(tick);
            }
            self.update_follower_count(state);
            let lane = LaneId::Clock(domain.clone());
            let outcome = DomainClockAttachOutcome {
                message: format!("the session follows the clock of `{domain}`"),
                disposition: DomainClockAttachDisposition::DomainClockAttached(
                    DomainClockAttached { domain, clock },
                ),
            };
            (outcome, Some(lane))
        }))
    }

    pub(crate) fn detach_clock(
        self: &Arc<Self>,
        session: &Session,
        request: &DetachDomainClockRequest,
    ) -> Result<DomainClockDetachOutcome, RequestRejected> {
        check_domain(Some(&request.domain))?;
        let domain = request.domain.clone();
        Ok(if self.unfollow(session, &domain) {
            DomainClockDetachOutcome {
                message: format!("the session no longer follows the clock of `{domain}`"),
                disposition: DomainClockDetachDisposition::DomainClockDetached(
                    DomainClockDetached { domain },
                ),
            }
        } else {
            DomainClockDetachOutcome {
                message: format!("the session does not follow the clock of `{domain}`"),
                disposition: DomainClockDetachDisposition::DomainClockNotAttached(
                    DomainClockNotAttached { domain },
                ),
            }
        })
    }

    /// Detaches a session from a clock. Returns false if it was not attached.
    pub(crate) fn unfollow(&self, session: &Session, domain: &str) -> bool {
        let mut state = self.state.lock();
        let was_attached = state
            .followers
            .get_mut(domain)
            .is_some_and(|followers| followers.remove(&session.id));
        if was_attached {
            session.outbox.close_clock(domain);
            self.update_follower_count(&mut state);
        }
        was_attached
    }

    pub(super) fn forget_clocks(&self, state: &mut State, session: &Session) {
        for followers in state.followers.values_mut() {
            followers.remove(&session.id);
        }
        self.update_follower_count(state);
    }

    fn update_follower_count(&self, state: &mut State) {
        state.followers.retain(|_, followers| !followers.is_empty());
        self.counts.clocks(
            state
                .followers
                .values()
                .map(|sessions| sessions.len())
                .sum(),
        );
    }

    pub(super) fn clock_changed(
        &self,
        state: &mut State,
        domain: String,
        clock: Option<DomainClockObservation>,
    ) {
        for session in state.clock_followers(&domain) {
            match &clock {
                Some(clock) => session.outbox.clock_changed(&domain, clock.clone()),
                None => session
                    .outbox
                    .clock_ended(&domain, DomainClockAttachmentEndReason::DomainRemoved),
            }
        }
        if clock.is_none() {
            state.followers.remove(&domain);
            self.update_follower_count(state);
        }
    }

    pub(super) fn clock_ticked(&self, state: &State, tick: &DomainClockTicked) {
        for session in state.clock_followers(&tick.domain) {
            session.outbox.clock_ticked(tick.clone());
        }
    }

    pub(crate) fn domain_clock(&self, domain: &str) -> Option<DomainClockObservation> {
        self.state.lock().world.clock(domain)
    }

    /// Simulates a lagging node whose clock is not installed. Returns false for an unknown domain.
    pub(crate) fn set_clock_installed(self: &Arc<Self>, domain: &str, installed: bool) -> bool {
        self.update(|state| state.world.set_clock_installed(domain, installed))
    }
}

impl State {
    fn clock_followers(&self, domain: &str) -> Vec<Arc<Session>> {
        self.followers
            .get(domain)
            .into_iter()
            .flatten()
            .filter_map(|session| self.sessions.get(session).cloned())
            .collect()
    }
}

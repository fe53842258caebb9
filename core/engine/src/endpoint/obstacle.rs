//! Why a producer or consumer cannot make progress.

use nervix_wire::types::ProducerAdmission;

use super::state::{AttachState, Endpoint, Side};
use super::Endpoints;
use crate::api::{single_line, truncate_message, CallId, EndpointId, Role};
use crate::context::Context;
use crate::log::LOG_AFTER;
use crate::time::{Instant, Wakeup};

pub(crate) const NOT_RESTORED: &str = "the server has not restored it";
pub(super) const SUSPENDED: &str = "the ingestor is suspended";

/// The last reason, which is kept until the endpoint makes progress.
#[derive(Debug)]
pub(super) struct Obstacle {
    problem: &'static str,
    /// The server's words. They may differ at each retry.
    detail: String,
    log_at: Instant,
    logged: Vec<&'static str>,
}

impl Obstacle {
    pub(super) fn timers(&self, wakeup: &mut Wakeup) {
        wakeup.at(self.log_at);
    }
}

impl Endpoint {
    pub(super) fn set_obstacle(&mut self, now: Instant, problem: &'static str, detail: &str) {
        let earlier = self.obstacle.take();
        let (log_at, logged) = earlier.map_or((now + LOG_AFTER, Vec::new()), |earlier| {
            (earlier.log_at, earlier.logged)
        });
        self.obstacle = Some(Obstacle {
            problem,
            detail: single_line(&truncate_message(detail.to_owned())),
            log_at,
            logged,
        });
    }

    /// Applies the admission of an attached endpoint. A consumer's is always open.
    pub(super) fn set_admission(&mut self, now: Instant, admission: ProducerAdmission) {
        if let Side::Producer(producer) = &mut self.side {
            producer.admission = admission;
        }
        match admission {
            ProducerAdmission::Open => self.obstacle = None,
            ProducerAdmission::Suspended => self.set_obstacle(now, SUSPENDED, ""),
        }
    }

    /// Returns whether the endpoint is attached, and may send.
    pub(super) fn is_admitting(&self) -> bool {
        matches!(self.attach_state, AttachState::Attached(_))
            && !matches!(&self.side, Side::Producer(producer)
                if producer.admission == ProducerAdmission::Suspended)
    }

    fn current_obstacle(&self) -> Option<&Obstacle> {
        // A refused batch that was sent again may have been admitted.
        let is_resent = matches!(&self.side, Side::Producer(producer) if !producer.has_unsent());
        let is_past = self.is_admitting() && is_resent;
        self.obstacle.as_ref().filter(|_| !is_past)
    }

    fn describe(&self, obstacle: &Obstacle) -> String {
        let role = match self.role() {
            Role::Producer => "producer",
            Role::Consumer => "consumer",
        };
        let Obstacle {
            problem, detail, ..
        } = obstacle;
        let separator = if detail.is_empty() { "" } else { ": " };
        let (domain, name) = (&self.request.domain, &self.request.endpoint);
        format!("{role} {domain}.{name} is waiting ({problem}{separator}{detail})")
    }

    /// Returns a clause to append to the reason why a wait ended. Empty without an obstacle.
    pub(super) fn describe_obstacle(&self) -> String {
        self.current_obstacle()
            .map_or_else(String::new, |obstacle| {
                format!(", and {}", self.describe(obstacle))
            })
    }
}

impl Endpoints {
    /// Like [`Endpoint::describe_obstacle`], for the endpoint that a call waits for.
    pub(crate) fn describe_obstacle(&self, call: CallId) -> String {
        if let Some(cause) = self.opens.get(&call).and_then(|open| open.cause.as_ref()) {
            return format!(" ({cause})");
        }
        let mut blocked = (self.by_id.iter()).filter(|(_, endpoint)| endpoint.obstacle.is_some());
        let awaited = blocked.find(|(id, endpoint)| self.waits_for(call, **id, endpoint));
        awaited.map_or_else(String::new, |(_, endpoint)| endpoint.describe_obstacle())
    }

    fn waits_for(&self, call: CallId, id: EndpointId, endpoint: &Endpoint) -> bool {
        let mut reopening = endpoint.reopening.iter();
        reopening.any(|reopening| reopening.calls.contains(&call))
            || match (&endpoint.side, self.ledgers.awaited_in(call)) {
                (Side::Consumer(consumer), _) => consumer.waiting.contains(&call),
                (Side::Producer(producer), Some(ledger)) => {
                    producer.has_batch_of(ledger) || self.writers.producer_of(ledger) == Some(id)
                }
                (Side::Producer(producer), None) => {
                    producer.has_call(call) || self.writers.producer_awaited_by(call) == Some(id)
                }
            }
    }

    /// Logs each problem of an obstacle once, if the obstacle has lasted.
    pub(super) fn warn_about_obstacle(&mut self, cx: &mut Context, id: EndpointId) {
        let Some(endpoint) = self.by_id.get_mut(&id) else {
            return;
        };
        let Some(obstacle) = endpoint.current_obstacle().filter(|obstacle| {
            obstacle.log_at <= cx.now && !obstacle.logged.contains(&obstacle.problem)
        }) else {
            return;
        };
        cx.log.warn(endpoint.describe(obstacle));
        if let Some(obstacle) = &mut endpoint.obstacle {
            obstacle.logged.push(obstacle.problem);
        }
    }
}

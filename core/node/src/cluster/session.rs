//! The state of one session: which requests are in flight, and what its subscriptions are called.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use nervix_wire::types::ReplyBody;
use nervix_wire::Dialect;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep_until, Instant};

use crate::faults::{LeaderMove, Place};
use crate::graph::SubscriptionId;
use crate::transport::outbox::{Finish, Outbox};

/// Requests that may be unanswered at once.
pub const IN_FLIGHT_LIMIT: usize = 64;

#[derive(Debug)]
pub struct Flight {
    pub admitted: bool,
    /// How the session ends instead of answering, once the request was carried out.
    pub cut: Option<Finish>,
    /// Where leadership goes once the request was carried out.
    pub leader_move: Option<LeaderMove>,
    pub cancelled: Arc<Notify>,
    /// A batch is bounded by its producer's credit and does not count as a request in flight.
    pub submission: bool,
    /// What a test wants answered, whatever comes out.
    pub forced: Option<ReplyBody>,
    pub progress: Option<Progress>,
}

/// When a client is told next that its request is alive.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    interval: Duration,
    due: Instant,
}

impl Progress {
    pub fn every(millis: u64) -> Self {
        let interval = Duration::from_millis(millis).min(LONGEST_INTERVAL);
        Self {
            interval,
            due: Instant::now() + interval,
        }
    }
}

/// Nobody waits longer for a node of tests, and a sum with it always is a time.
const LONGEST_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Default)]
pub struct Flights {
    pub open: HashMap<u64, Flight>,
    submissions: usize,
    /// When a client is to be told next that a request is alive, at the earliest.
    next_report: Option<Instant>,
    /// That time is another one.
    rescheduled: Arc<Notify>,
}

impl Flights {
    pub fn insert(&mut self, request_id: u64, flight: Flight) {
        self.submissions += usize::from(flight.submission);
        if let Some(progress) = flight.progress {
            if self.next_report.is_none_or(|next| progress.due < next) {
                self.next_report = Some(progress.due);
                self.rescheduled.notify_one();
            }
        }
        self.open.insert(request_id, flight);
    }

    /// The requests whose clients are to be told now that they are alive.
    fn take_reports(&mut self) -> Vec<u64> {
        let now = Instant::now();
        let mut due = Vec::new();
        self.next_report = None;
        for (request_id, flight) in &mut self.open {
            let Some(progress) = &mut flight.progress else {
                continue;
            };
            if progress.due <= now {
                due.push(*request_id);
                progress.due = now + progress.interval;
            }
            let next = self.next_report.unwrap_or(progress.due);
            self.next_report = Some(next.min(progress.due));
        }
        due
    }

    pub fn remove(&mut self, request_id: u64) -> Option<Flight> {
        let flight = self.open.remove(&request_id)?;
        self.submissions -= usize::from(flight.submission);
        Some(flight)
    }

    pub fn is_full(&self) -> bool {
        self.open.len() - self.submissions >= IN_FLIGHT_LIMIT
    }
}

#[derive(Debug, Default)]
struct Names {
    held: HashMap<String, (SubscriptionId, u64)>,
    last_generation: u64,
}

#[derive(Debug)]
pub struct Session {
    pub id: u64,
    pub node: usize,
    pub user: String,
    pub outbox: Arc<Outbox>,
    pub flights: Mutex<Flights>,
    names: Mutex<Names>,
}

impl Session {
    pub fn new(id: u64, node: usize, user: String, dialect: Dialect) -> Self {
        Self {
            id,
            node,
            user,
            outbox: Arc::new(Outbox::new(dialect)),
            flights: Mutex::default(),
            names: Mutex::new(Names::default()),
        }
    }

    pub fn place(&self) -> Place {
        Place {
            session: self.id,
            node: self.node,
        }
    }

    /// Gives a name to a subscription unless a live one has it, and says its generation.
    pub fn take_name(
        &self,
        name: &str,
        id: SubscriptionId,
        live: impl Fn(SubscriptionId) -> bool,
    ) -> Option<u64> {
        let mut names = self.names.lock();
        if names.held.get(name).is_some_and(|(id, _)| live(*id)) {
            return None;
        }
        // Each session counts from 1, so a restored subscription often gets its old number again.
        names.last_generation = names.last_generation.saturating_add(1);
        let generation = names.last_generation;
        names.held.insert(name.to_owned(), (id, generation));
        Some(generation)
    }

    pub fn release_name(&self, name: &str) -> Option<(SubscriptionId, u64)> {
        self.names.lock().held.remove(name)
    }

    pub fn forget_subscriptions(&self) -> Vec<SubscriptionId> {
        self.names
            .lock()
            .held
            .drain()
            .map(|(_, (id, _))| id)
            .collect()
    }

    /// Marks a request as being carried out; false when it was cancelled before.
    pub fn admit(&self, request_id: u64) -> bool {
        match self.flights.lock().open.get_mut(&request_id) {
            Some(flight) => {
                flight.admitted = true;
                true
            }
            None => false,
        }
    }

    /// Waits until a client is to be told that requests are alive, and says which.
    pub async fn next_reports(&self) -> Vec<u64> {
        loop {
            let (next, rescheduled) = {
                let flights = self.flights.lock();
                (flights.next_report, flights.rescheduled.clone())
            };
            let due = async {
                match next {
                    Some(next) => sleep_until(next).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = due => return self.flights.lock().take_reports(),
                () = rescheduled.notified() => {}
            }
        }
    }

    pub fn land(&self, request_id: u64) -> Option<Flight> {
        self.flights.lock().remove(request_id)
    }

    pub fn cancellation(&self, request_id: u64) -> Option<Arc<Notify>> {
        let flights = self.flights.lock();
        flights
            .open
            .get(&request_id)
            .map(|flight| flight.cancelled.clone())
    }

    /// What a test wants answered to a request.
    pub fn forced(&self, request_id: u64) -> Option<ReplyBody> {
        let flights = self.flights.lock();
        flights.open.get(&request_id)?.forced.clone()
    }

    pub fn force(&self, request_id: u64, body: ReplyBody) {
        if let Some(flight) = self.flights.lock().open.get_mut(&request_id) {
            flight.forced = Some(body);
        }
    }

    /// What a test wants to happen once a request was carried out.
    pub fn afterwards(&self, request_id: u64) -> (Option<LeaderMove>, Option<Finish>) {
        let flights = self.flights.lock();
        flights
            .open
            .get(&request_id)
            .map_or((None, None), |flight| {
                (flight.leader_move, flight.cut.clone())
            })
    }
}

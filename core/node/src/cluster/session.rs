//! Per-session state: requests in flight and subscription names.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use nervix_wire::types::ReplyBody;
use nervix_wire::Dialect;
use parking_lot::Mutex;
use tokio::sync::{watch, Notify};
use tokio::time::{sleep_until, Instant};

use crate::faults::{FaultSite, LeaderMove};
use crate::graph::SubscriptionId;
use crate::transport::outbox::{Finish, Outbox};

/// The most requests in flight per session.
pub(crate) const IN_FLIGHT_LIMIT: usize = 64;

#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub admitted: bool,
    /// A fault that ends the session after execution, instead of replying.
    pub cut: Option<Finish>,
    /// A fault that moves leadership after execution.
    pub leader_move: Option<LeaderMove>,
    pub cancelled: Arc<Notify>,
    /// A batch is bounded by its producer's credit and does not count as a request in flight.
    pub submission: bool,
    /// An injected reply, which replaces the real one.
    pub forced: Option<ReplyBody>,
    pub progress: Option<Progress>,
}

/// The schedule of a request's progress reports.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    interval: Duration,
    due: Instant,
}

impl Progress {
    pub(crate) fn with_interval(millis: u64) -> Self {
        let interval = Duration::from_millis(millis).min(MAX_PROGRESS_INTERVAL);
        Self {
            interval,
            due: Instant::now() + interval,
        }
    }
}

/// Caps the interval, so that adding it to an `Instant` cannot overflow.
const MAX_PROGRESS_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Default)]
pub(crate) struct PendingRequests {
    pub open: HashMap<u64, PendingRequest>,
    submissions: usize,
    /// The earliest time that a progress report is due.
    next_report: Option<Instant>,
    /// Notified when `next_report` changes.
    rescheduled: Arc<Notify>,
}

impl PendingRequests {
    pub(crate) fn insert(&mut self, request_id: u64, pending_request: PendingRequest) {
        self.submissions += usize::from(pending_request.submission);
        if let Some(progress) = pending_request.progress {
            if self.next_report.is_none_or(|next| progress.due < next) {
                self.next_report = Some(progress.due);
                self.rescheduled.notify_one();
            }
        }
        self.open.insert(request_id, pending_request);
    }

    /// Returns the requests whose progress report is due.
    fn take_reports(&mut self) -> Vec<u64> {
        let now = Instant::now();
        let mut due = Vec::new();
        self.next_report = None;
        for (request_id, pending_request) in &mut self.open {
            let Some(progress) = &mut pending_request.progress else {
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

    pub(crate) fn remove(&mut self, request_id: u64) -> Option<PendingRequest> {
        let pending_request = self.open.remove(&request_id)?;
        self.submissions -= usize::from(pending_request.submission);
        Some(pending_request)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.open.len() - self.submissions >= IN_FLIGHT_LIMIT
    }
}

#[derive(Debug, Default)]
struct Names {
    by_name: HashMap<String, (SubscriptionId, u64)>,
    last_generation: u64,
}

#[derive(Debug)]
pub(crate) struct Session {
    pub id: u64,
    pub node: usize,
    pub user: String,
    pub outbox: Arc<Outbox>,
    pub pending_requests: Mutex<PendingRequests>,
    /// The domain whose snapshots the session receives.
    pub selected: watch::Sender<Option<String>>,
    names: Mutex<Names>,
}

impl Session {
    pub(crate) fn new(id: u64, node: usize, user: String, dialect: Dialect) -> Self {
        Self {
            id,
            node,
            user,
            outbox: Arc::new(Outbox::new(dialect)),
            pending_requests: Mutex::default(),
            selected: watch::Sender::new(None),
            names: Mutex::new(Names::default()),
        }
    }

    pub(crate) fn fault_site(&self) -> FaultSite {
        FaultSite {
            session: self.id,
            node: self.node,
        }
    }

    /// Reserves a subscription name and returns its generation, unless the name is in use.
    pub(crate) fn reserve_name(
        &self,
        name: &str,
        id: SubscriptionId,
        live: impl Fn(SubscriptionId) -> bool,
    ) -> Option<u64> {
        let mut names = self.names.lock();
        if names.by_name.get(name).is_some_and(|(id, _)| live(*id)) {
            return None;
        }
        // Each session counts from 1, so a restored subscription often gets its old number again.
        names.last_generation = names.last_generation.saturating_add(1);
        let generation = names.last_generation;
        names.by_name.insert(name.to_owned(), (id, generation));
        Some(generation)
    }

    pub(crate) fn release_name(&self, name: &str) -> Option<(SubscriptionId, u64)> {
        self.names.lock().by_name.remove(name)
    }

    pub(crate) fn forget_subscriptions(&self) -> Vec<SubscriptionId> {
        self.names
            .lock()
            .by_name
            .drain()
            .map(|(_, (id, _))| id)
            .collect()
    }

    /// Marks a request as executing. Returns false if it was already cancelled.
    pub(crate) fn admit(&self, request_id: u64) -> bool {
        match self.pending_requests.lock().open.get_mut(&request_id) {
            Some(pending_request) => {
                pending_request.admitted = true;
                true
            }
            None => false,
        }
    }

    /// Waits until progress reports are due and returns their request ids.
    pub(crate) async fn next_reports(&self) -> Vec<u64> {
        loop {
            let (next, rescheduled) = {
                let pending_requests = self.pending_requests.lock();
                (
                    pending_requests.next_report,
                    pending_requests.rescheduled.clone(),
                )
            };
            let due = async {
                match next {
                    Some(next) => sleep_until(next).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = due => return self.pending_requests.lock().take_reports(),
                () = rescheduled.notified() => {}
            }
        }
    }

    pub(crate) fn take_in_flight(&self, request_id: u64) -> Option<PendingRequest> {
        self.pending_requests.lock().remove(request_id)
    }

    pub(crate) fn cancellation(&self, request_id: u64) -> Option<Arc<Notify>> {
        let pending_requests = self.pending_requests.lock();
        pending_requests
            .open
            .get(&request_id)
            .map(|pending_request| pending_request.cancelled.clone())
    }

    /// Returns the injected reply for a request.
    pub(crate) fn injected_reply(&self, request_id: u64) -> Option<ReplyBody> {
        let pending_requests = self.pending_requests.lock();
        pending_requests.open.get(&request_id)?.forced.clone()
    }

    pub(crate) fn force(&self, request_id: u64, body: ReplyBody) {
        if let Some(pending_request) = self.pending_requests.lock().open.get_mut(&request_id) {
            pending_request.forced = Some(body);
        }
    }

    /// Returns the faults to apply after a request executes.
    pub(crate) fn post_execution_faults(
        &self,
        request_id: u64,
    ) -> (Option<LeaderMove>, Option<Finish>) {
        let pending_requests = self.pending_requests.lock();
        pending_requests
            .open
            .get(&request_id)
            .map_or((None, None), |pending_request| {
                (pending_request.leader_move, pending_request.cut.clone())
            })
    }
}

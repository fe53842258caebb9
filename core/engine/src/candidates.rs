//! The list of addresses to try, and the staggered attempts on them (T-2, D-3).

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use crate::api::{Cause, ConnId};
use crate::origin::Origin;
use crate::time::Instant;

/// How long an attempt may stay silent before the next one starts beside it.
const STAGGER: Duration = Duration::from_secs(1);
const MAX_ATTEMPTS: usize = 3;
/// A name can resolve to ever new addresses during an outage.
const MAX_FAILURES: usize = 256;

/// One address of a server, or a server whose name has yet to be resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// Also the name for TLS, whatever the address.
    pub origin: Origin,
    pub address: Option<SocketAddr>,
}

impl From<Origin> for Candidate {
    fn from(origin: Origin) -> Self {
        let literal = origin.host.parse().ok();
        let address = literal.map(|ip| SocketAddr::new(ip, origin.port));
        Self { origin, address }
    }
}

impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address.map(|address| address.ip()) {
            Some(ip) if self.origin.host.parse() != Ok(ip) => write!(f, "{} ({ip})", self.origin),
            _ => self.origin.fmt(f),
        }
    }
}

/// A lookup or a connection that has not answered yet.
#[derive(Debug)]
struct Attempt {
    candidate: Candidate,
    started_at: Instant,
}

/// Decides which candidate to try, and when. Its owner performs the attempts and reports their ends.
#[derive(Debug, Default)]
pub struct Candidates {
    queue: VecDeque<Candidate>,
    attempts: BTreeMap<ConnId, Attempt>,
    next_start: Instant,
    /// The latest failure of each candidate.
    failures: VecDeque<(Candidate, Cause)>,
    /// The order of servers, and of addresses, begins after this one.
    pub(crate) unstable: Option<Candidate>,
}

impl Candidates {
    /// Appends a candidate, unless it is queued already.
    pub fn add(&mut self, candidate: Candidate) {
        if !self.queue.contains(&candidate) {
            self.queue.push_back(candidate);
        }
    }

    pub(crate) fn add_servers(&mut self, mut origins: Vec<Origin>) {
        let unstable = self.unstable.as_ref();
        rotate_past(&mut origins, unstable.map(|each| &each.origin));
        for origin in origins {
            self.add(origin.into());
        }
    }

    /// Starts the next attempt, if one is due. A candidate without an address needs a lookup.
    pub fn start(&mut self, now: Instant, next_conn: &mut u64) -> Option<(ConnId, Candidate)> {
        while self.has_room(now) {
            let candidate = self.queue.pop_front()?;
            if self.attempted().any(|other| *other == candidate) {
                continue;
            }
            let conn = ConnId::next(next_conn);
            let attempt = Attempt {
                candidate: candidate.clone(),
                started_at: now,
            };
            self.attempts.insert(conn, attempt);
            self.next_start = now + STAGGER;
            return Some((conn, candidate));
        }
        None
    }

    /// Returns when the next attempt may start, unless one has to end first.
    pub fn next_start(&self) -> Option<Instant> {
        (self.attempts.len() < MAX_ATTEMPTS).then_some(self.next_start)
    }

    fn has_room(&self, now: Instant) -> bool {
        self.next_start().is_some_and(|due| due <= now)
    }

    /// Returns whether an attempt could start, if a candidate were left.
    pub(crate) fn wants_more(&self, now: Instant) -> bool {
        self.queue.is_empty() && self.has_room(now)
    }

    /// Returns whether every candidate has been tried and has failed.
    pub fn is_exhausted(&self) -> bool {
        self.queue.is_empty() && self.attempts.is_empty()
    }

    /// Returns whether another address of the same server is waiting for its turn.
    pub(crate) fn has_alternative(&self, candidate: &Candidate) -> bool {
        let mut others = self.queue.iter().filter(|other| *other != candidate);
        others.any(|other| other.origin == candidate.origin && other.address.is_some())
    }

    pub(crate) fn is_attempt(&self, conn: ConnId) -> bool {
        self.attempts.contains_key(&conn)
    }

    /// Returns the oldest attempt and when it started.
    pub(crate) fn oldest(&self) -> Option<(ConnId, Instant)> {
        let (conn, attempt) = self.attempts.first_key_value()?;
        Some((*conn, attempt.started_at))
    }

    fn attempted(&self) -> impl Iterator<Item = &Candidate> {
        self.attempts.values().map(|attempt| &attempt.candidate)
    }

    /// Ends an attempt. The next one follows at once.
    pub(crate) fn finish(&mut self, conn: ConnId) -> Option<Candidate> {
        let attempt = self.attempts.remove(&conn)?;
        self.next_start = Instant::ORIGIN;
        Some(attempt.candidate)
    }

    /// Ends a lookup. The addresses take the place of their name, at the front.
    pub fn on_resolved(&mut self, conn: ConnId, mut addresses: Vec<SocketAddr>) {
        let Some(name) = self.finish(conn) else {
            return;
        };
        self.failures.retain(|(failed, _)| *failed != name);
        let unstable = self.unstable.as_ref();
        rotate_past(
            &mut addresses,
            unstable.and_then(|each| each.address.as_ref()),
        );
        let later = std::mem::take(&mut self.queue);
        let resolved = addresses.into_iter().map(|address| Candidate {
            origin: name.origin.clone(),
            address: Some(address),
        });
        for candidate in resolved.chain(later) {
            self.add(candidate);
        }
    }

    /// Ends an attempt that failed, and returns its candidate.
    pub fn on_failed(&mut self, conn: ConnId, cause: Cause) -> Option<Candidate> {
        let candidate = self.finish(conn)?;
        let mut failures = self.failures.iter_mut();
        match failures.find(|(failed, _)| *failed == candidate) {
            Some((_, latest)) => *latest = cause,
            None => self.failures.push_back((candidate.clone(), cause)),
        }
        if self.failures.len() > MAX_FAILURES {
            self.failures.pop_front();
        }
        Some(candidate)
    }

    /// Forgets everything, and returns the connections that were still being opened.
    pub(crate) fn clear(&mut self) -> impl Iterator<Item = ConnId> {
        let attempts = std::mem::take(self).attempts.into_iter();
        attempts.filter_map(|(conn, attempt)| attempt.candidate.address.and(Some(conn)))
    }

    /// Lists what each candidate last answered, for one server or for all.
    pub fn describe(&self, server: Option<&Origin>) -> String {
        let is_listed = |each: &Candidate| server.is_none_or(|origin| each.origin == *origin);
        let has_failed = |each: &Candidate| self.failures.iter().any(|(failed, _)| failed == each);
        let failed = self
            .failures
            .iter()
            .filter(|(candidate, _)| is_listed(candidate))
            .map(|(candidate, cause)| format!("{candidate}: {cause}"));
        let silent = self
            .attempted()
            .filter(|candidate| is_listed(candidate) && !has_failed(candidate))
            .map(|candidate| match candidate.address {
                Some(_) => format!("{candidate}: no answer yet"),
                None => format!("{candidate}: its name is still being resolved"),
            });
        failed.chain(silent).collect::<Vec<_>>().join("; ")
    }
}

/// Rotates `items` so that `last` comes last, if it is among them.
fn rotate_past<T: PartialEq>(items: &mut [T], last: Option<&T>) {
    if let Some(index) = items.iter().position(|item| Some(item) == last) {
        items.rotate_left(index.saturating_add(1));
    }
}

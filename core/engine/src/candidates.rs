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
/// The bound on each list of past candidates, because a name can resolve to ever new addresses.
const MAX_REMEMBERED: usize = 256;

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

/// The result of a candidate's last use. Candidates are tried in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    #[default]
    Good,
    Lost,
    Failed,
}

/// Decides which candidate to try, and when. Its owner performs the attempts and reports their ends.
#[derive(Debug, Default)]
pub struct Candidates {
    queue: VecDeque<Candidate>,
    attempts: BTreeMap<ConnId, Attempt>,
    next_start: Instant,
    /// The latest failure of each candidate since the last `clear`.
    failures: VecDeque<(Candidate, Cause)>,
    /// Ordered by their last change.
    standings: VecDeque<(Candidate, Standing)>,
    /// The result of each name's latest lookup.
    resolved: Vec<Candidate>,
}

impl Candidates {
    /// Appends a candidate, unless it is queued already.
    pub fn add(&mut self, candidate: Candidate) {
        if !self.queue.contains(&candidate) {
            self.queue.push_back(candidate);
        }
    }

    pub(crate) fn add_servers(&mut self, origins: Vec<Origin>) {
        self.add_ranked(origins.into_iter().map(Candidate::from).collect());
    }

    /// Appends the servers other than `current`. Returns whether there are any.
    pub(crate) fn add_others(&mut self, origins: Vec<Origin>, current: &Candidate) -> bool {
        // A name may stand for several nodes, but its IPv4 and IPv6 addresses are the same ones.
        let is_ipv4 = |each: &Candidate| each.address.map(|address| address.is_ipv4());
        let siblings = self.resolved.iter().filter(|each| {
            each.origin == current.origin && *each != current && is_ipv4(each) == is_ipv4(current)
        });
        let servers = origins.into_iter().filter(|each| *each != current.origin);
        let others: Vec<_> = (servers.map(Candidate::from).chain(siblings.cloned())).collect();
        let has_others = !others.is_empty();
        self.add_ranked(others);
        has_others
    }

    fn add_ranked(&mut self, mut candidates: Vec<Candidate>) {
        candidates.sort_by_cached_key(|candidate| self.rank(candidate));
        for candidate in candidates {
            self.add(candidate);
        }
    }

    /// Good candidates keep their order, and the others take turns. A name ranks as the address of
    /// it that was used last.
    fn rank(&self, candidate: &Candidate) -> (Standing, usize) {
        let mut standings = self.standings.iter().enumerate();
        let latest = standings.rfind(|(_, (each, _))| match candidate.address {
            Some(_) => each == candidate,
            None => each.origin == candidate.origin,
        });
        match latest {
            None | Some((_, (_, Standing::Good))) => (Standing::Good, 0),
            Some((index, (_, standing))) => (*standing, index),
        }
    }

    fn set_standing(&mut self, candidate: Candidate, standing: Standing) {
        self.standings.retain(|(each, _)| *each != candidate);
        self.standings.push_back((candidate, standing));
        if self.standings.len() > MAX_REMEMBERED {
            self.standings.pop_front();
        }
    }

    /// Has a candidate tried after the others, except those whose last attempt failed. If it was
    /// lost before and has not served since, it could hide those for ever, so it joins them.
    pub(crate) fn on_lost(&mut self, candidate: Candidate, has_served: bool) {
        let standing = match self.rank(&candidate).0 {
            Standing::Lost | Standing::Failed if !has_served => Standing::Failed,
            _ => Standing::Lost,
        };
        self.set_standing(candidate, standing);
    }

    /// Has a candidate tried after all others.
    pub(crate) fn put_last(&mut self, candidate: Candidate) {
        self.set_standing(candidate, Standing::Failed);
    }

    /// Starts the next attempt, if one is due. A candidate without an address needs a lookup.
    pub fn start(&mut self, now: Instant, next_conn: &mut u64) -> Option<(ConnId, Candidate)> {
        while self.next_start <= now {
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

    /// Returns when the next attempt may start.
    pub fn next_start(&self) -> Instant {
        self.next_start
    }

    /// Returns whether an attempt could start, if a candidate were left.
    pub(crate) fn wants_more(&self, now: Instant) -> bool {
        self.queue.is_empty() && self.next_start <= now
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

    /// Returns whether an attempt other than this one is in progress on `origin`.
    pub(crate) fn has_other_attempt(&self, conn: ConnId, origin: &Origin) -> bool {
        let mut attempts = self.attempts.iter();
        attempts.any(|(other, attempt)| *other != conn && attempt.candidate.origin == *origin)
    }

    /// Ends an attempt. The next one follows at once.
    pub(crate) fn finish(&mut self, conn: ConnId) -> Option<Candidate> {
        let attempt = self.attempts.remove(&conn)?;
        self.next_start = Instant::ORIGIN;
        Some(attempt.candidate)
    }

    /// Ends an attempt that was greeted. Those that it has overtaken count as failed.
    pub(crate) fn on_greeted(&mut self, conn: ConnId) -> Option<Candidate> {
        let winner = self.finish(conn)?;
        let overtaken = self.attempts.range(..conn);
        let overtaken: Vec<_> = overtaken.map(|(_, each)| each.candidate.clone()).collect();
        for candidate in overtaken {
            self.put_last(candidate);
        }
        // A greeting disproves a failed attempt, but not that the server cannot serve.
        let standing = match self.rank(&winner).0 {
            Standing::Lost => Standing::Lost,
            Standing::Good | Standing::Failed => Standing::Good,
        };
        self.set_standing(winner.clone(), standing);
        Some(winner)
    }

    /// Ends a lookup. The addresses take the place of their name, at the front.
    pub fn on_resolved(&mut self, conn: ConnId, addresses: Vec<SocketAddr>) {
        let Some(name) = self.finish(conn) else {
            return;
        };
        self.failures.retain(|(failed, _)| *failed != name);
        let resolved = addresses.into_iter().map(|address| Candidate {
            origin: name.origin.clone(),
            address: Some(address),
        });
        let resolved: Vec<_> = resolved.collect();
        self.resolved.retain(|each| each.origin != name.origin);
        self.resolved.splice(..0, resolved.iter().cloned());
        self.resolved.truncate(MAX_REMEMBERED);
        let later = std::mem::take(&mut self.queue);
        self.add_ranked(resolved);
        for candidate in later {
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
        if self.failures.len() > MAX_REMEMBERED {
            self.failures.pop_front();
        }
        self.put_last(candidate.clone());
        Some(candidate)
    }

    /// Ends all attempts, and returns the connections that were still being opened.
    pub(crate) fn clear(&mut self) -> impl Iterator<Item = ConnId> {
        self.queue.clear();
        self.failures.clear();
        self.next_start = Instant::ORIGIN;
        let attempts = std::mem::take(&mut self.attempts).into_iter();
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

//! Commands that find no leader: when to try other servers, and what to report (D-2, D-3).

use std::time::Duration;

use super::{CommandContext, Commands};
use crate::api::ErrorKind;
use crate::time::Instant;

/// How long to stay on a server without a usable leader. It outlasts an ordinary election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Enough to follow one redirect. With more, infrequent commands with short timeouts would stay.
const REDIRECT_TIME: Duration = Duration::from_millis(500);

/// It spans calls, so that a series of commands with short timeouts also moves on.
#[derive(Debug, Default)]
pub(super) struct LeaderSearch {
    /// When to try the other servers. Set by the first redirect.
    due: Option<Instant>,
    /// The time was up at least once since a command last made progress.
    has_searched: bool,
    /// Why the last request found no leader. A command that waits for a move, or for its
    /// transaction to be attached, has no attempt of its own that would show this.
    pub(super) cause: Option<(ErrorKind, String)>,
}

impl LeaderSearch {
    /// Gives a new command time to find a leader, if the last one gave up on that long ago.
    pub(super) fn review(&mut self, now: Instant) {
        if self.due.is_some_and(|due| due + LEADER_TIMEOUT <= now) {
            self.due = Some(now + REDIRECT_TIME);
            self.cause = None;
        }
    }
}

impl Commands {
    /// Returns whether requests have been redirected since a command last made progress.
    pub(crate) fn lacks_leader(&self) -> bool {
        self.search.due.is_some() || self.search.has_searched
    }

    pub(crate) fn has_searched(&self) -> bool {
        self.search.has_searched
    }

    /// Returns when to try the other servers, unless the current one may yet answer.
    pub(crate) fn next_search(&self) -> Option<Instant> {
        let due = self.search.due?;
        let id = self.queue.front()?.execution;
        (!self.in_flight.contains_key(&id) && !self.has_archive_step(id)).then_some(due)
    }

    /// Records why a request found no leader, and starts the current server's time.
    pub(super) fn on_no_leader(&mut self, now: Instant, kind: ErrorKind, problem: &str) {
        let cause = format!("no leader accepted the command: {problem}");
        self.search.cause = Some((kind, cause));
        self.search.due.get_or_insert(now + LEADER_TIMEOUT);
    }

    /// Gives the current server its full time, from its next redirect.
    pub(crate) fn restart_search(&mut self) {
        self.search.due = None;
    }

    pub(super) fn end_search(&mut self) {
        self.search = LeaderSearch::default();
    }

    /// Notes that the current server's time is up, and logs the reason the first time.
    pub(crate) fn on_search(&mut self, cx: &mut CommandContext<'_>) {
        self.restart_search();
        let is_first = !std::mem::replace(&mut self.search.has_searched, true);
        // A move that failed has been logged already.
        let run = self.queue.front();
        let run = run.filter(|run| is_first && run.redirect_error.is_none());
        if let Some((_, cause)) = run.and_then(|run| self.cause(run.execution)) {
            cx.session.log.warn(format!("{cause}. Retrying"));
        }
    }
}

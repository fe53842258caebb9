//! Why the session has no working connection. A greeting does not end an outage, because a server
//! can greet and then fail every time.

use super::{Engine, MIN_STABLE};
use crate::api::{truncate_message, Error, ErrorKind, Now};
use crate::time::Wakeup;

/// Maximum number of distinct connection errors logged per outage.
const MAX_LOGGED_ERRORS: usize = 32;

#[derive(Debug)]
pub(super) struct Outage {
    /// The latest failure of a connection or an attempt.
    pub(super) error: Error,
    /// That failure was an attempt's, and no server has greeted since.
    is_unreachable: bool,
    report: Report,
}

/// When to log that the session has reconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Report {
    AtGreeting,
    /// The next connection may well end like the last one.
    AtRecovery,
    Done,
}

impl Engine {
    /// Records and logs the loss of the current exchange.
    pub(super) fn begin_outage(&mut self, is_violation: bool, text: &str) {
        let message = format!("lost the connection to {text}");
        let report = match is_violation || self.outage.is_some() {
            true => Report::AtRecovery,
            false => Report::AtGreeting,
        };
        self.outage = Some(Outage {
            error: outage_error(is_violation, message.clone()),
            is_unreachable: false,
            report,
        });
        self.warn_once(message);
    }

    /// Records why the attempts to reconnect have failed.
    pub(super) fn set_unreachable(&mut self, is_violation: bool, causes: String) {
        if let Some(outage) = &mut self.outage {
            outage.error = outage_error(is_violation, causes);
            outage.is_unreachable = true;
        }
    }

    pub(super) fn is_unreachable(&self) -> bool {
        (self.outage.as_ref()).is_some_and(|outage| outage.is_unreachable)
    }

    /// Notes a greeting, and returns whether to log it as the end of the outage.
    pub(super) fn on_reconnected(&mut self) -> bool {
        let Some(outage) = &mut self.outage else {
            return false;
        };
        outage.is_unreachable = false;
        if outage.report != Report::AtGreeting {
            return false;
        }
        outage.report = Report::Done;
        self.logged_errors.clear();
        true
    }

    /// Ends the outage once the current exchange has shown that it works.
    pub(super) fn review_outage(&mut self, now: Now) {
        let Some(exchange) = self.current.and_then(|conn| self.exchanges.get(&conn)) else {
            return;
        };
        let is_stable =
            now.mono.since(exchange.opened_at) >= MIN_STABLE && exchange.oldest_sent_at().is_none();
        let ended = self.outage.take_if(|outage| match outage.error.kind {
            // A violation can follow the replies to the restorations.
            ErrorKind::Protocol => exchange.served_host || is_stable,
            _ => exchange.has_replied || is_stable,
        });
        if ended.is_some_and(|outage| outage.report == Report::AtRecovery) {
            self.log.warn(format!("reconnected to {}", exchange.origin));
        }
        if self.outage.is_none() && !self.commands.lacks_leader() {
            self.logged_errors.clear();
        }
    }

    pub(super) fn outage_timers(&self, wakeup: &mut Wakeup) {
        let exchange = self.current.and_then(|conn| self.exchanges.get(&conn));
        if let (Some(exchange), Some(_)) = (exchange, &self.outage) {
            wakeup.at(exchange.opened_at + MIN_STABLE);
        }
    }

    /// Returns a clause to append to the reason why a wait ended. Empty without an outage.
    pub(super) fn describe_outage(&self) -> String {
        match &self.outage {
            Some(outage) if outage.is_unreachable => {
                format!(", and no server is reachable ({})", outage.error.message)
            }
            Some(outage) => format!(" ({})", outage.error.message),
            None => String::new(),
        }
    }

    /// Logs a connection error, unless it was logged since the session last made progress.
    pub(super) fn warn_once(&mut self, message: String) {
        let logged = &mut self.logged_errors;
        if logged.len() < MAX_LOGGED_ERRORS && logged.insert(message.clone()) {
            self.log.warn(message);
        }
    }
}

fn outage_error(is_violation: bool, message: String) -> Error {
    let kind = match is_violation {
        true => ErrorKind::Protocol,
        false => ErrorKind::Connect,
    };
    Error::new(kind, truncate_message(message))
}

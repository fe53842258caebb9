//! Subscriptions that are read by themselves (B-7).
//!
//! Owns that a subscription has a reader for as long as this one is there. Knows nothing of what is kept for it.

use nervix_engine::{Call, CallResult, Engine, Error, ErrorKind, Event, SubscriptionId};

use crate::cancel::Cancel;
use crate::session::{unexpected, Session};

/// One subscription, whose events go here and no longer to [`Session::next_event`]. It does not keep the session running.
#[derive(Debug)]
pub struct Subscription {
    session: Session,
    id: SubscriptionId,
}

impl Session {
    /// The subscription that a command of this session opened under this name and generation, as its outcome says.
    pub fn subscription(&self, name: &str, generation: u64) -> Result<Subscription, Error> {
        let session = self.visit()?;
        let id = session.enter(|engine, _| engine.hold_subscription(name, generation))?;
        let id = id.ok_or_else(|| {
            let message = format!("the subscription {name} is over: subscribe again");
            Error::new(ErrorKind::Closed, message)
        })?;
        Ok(Subscription { session, id })
    }
}

impl Subscription {
    /// Waits for the next event; none once the subscription is over and all its events were read.
    pub fn next(&self, cancel: Option<&Cancel>) -> Result<Option<Event>, Error> {
        match self
            .session
            .call(Call::NextEventOf(self.id), cancel, None)?
        {
            CallResult::Event(event) => Ok(Some(event)),
            CallResult::Over => Ok(None),
            other => Err(unexpected(&other)),
        }
    }

    /// The next event if it has arrived.
    pub fn arrived(&self) -> Option<Event> {
        let arrived = |engine: &mut Engine, now| engine.arrived_event(now, self.id);
        self.session.enter(arrived).ok().flatten()
    }

    /// Ends the subscription, and has the server told. Never waits for that.
    pub fn close(&self) {
        // In a session that is over it has ended.
        let _ = self
            .session
            .enter(|engine, now| engine.close_subscription(now, self.id));
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.session.free_subscription(self.id);
    }
}

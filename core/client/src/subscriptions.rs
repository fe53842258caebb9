//! Per-subscription event readers (B-7).

use nervix_engine::{Call, CallResult, Engine, Error, ErrorKind, Event, SubscriptionId};

use crate::cancel::Cancel;
use crate::session::{unexpected, Session};

/// A reader for one subscription. Its events bypass [`Session::next_event`]. It does not keep the
/// session alive.
#[derive(Debug)]
pub struct Subscription {
    session: Session,
    id: SubscriptionId,
}

impl Session {
    /// Returns a reader for the name and generation reported by CREATE SUBSCRIPTION.
    pub fn subscription(&self, name: &str, generation: u64) -> Result<Subscription, Error> {
        let session = self.weak_handle()?;
        let id =
            session.enter(|engine, now| engine.add_subscription_reader(now, name, generation))?;
        let id = id.ok_or_else(|| {
            let message = format!("the subscription {name} has ended: subscribe again");
            Error::new(ErrorKind::Closed, message)
        })?;
        Ok(Subscription { session, id })
    }
}

impl Subscription {
    /// Waits for the next event. Returns `None` once the subscription has ended and is drained.
    pub fn next(&self, cancel: Option<&Cancel>) -> Result<Option<Event>, Error> {
        match self
            .session
            .call(Call::NextSubscriptionEvent(self.id), cancel, None)?
        {
            CallResult::Event(event) => Ok(Some(event)),
            CallResult::EndOfStream => Ok(None),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the next event, if any, without blocking.
    pub fn try_next(&self) -> Option<Event> {
        let try_next = |engine: &mut Engine, now| engine.try_next_event(now, self.id);
        self.session.enter(try_next).ok().flatten()
    }

    /// Closes the subscription and notifies the server in the background.
    pub fn close(&self) {
        // A failed session has no subscriptions left.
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

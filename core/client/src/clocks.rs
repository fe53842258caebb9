//! Domain clocks: events, snapshots and sleeping (B-9, B-11).

use nervix_engine::{
    Call, CallResult, ClockEvent, ClockId, Disposition, DomainClock, Error, ErrorKind,
    PrepareOptions,
};

use crate::cancel::Cancel;
use crate::session::{unexpected, Execution, Released, Session};

/// A reader for one domain's clock. Its events bypass [`Session::next_clock_event`]. It does not
/// keep the session alive.
#[derive(Debug)]
pub struct Clock {
    session: Session,
    id: ClockId,
}

impl Session {
    /// Returns a domain's clock, attaching it if necessary.
    pub fn clock(&self, domain: &str, cancel: Option<&Cancel>) -> Result<Clock, Error> {
        let attach = match cancel.and_then(Cancel::take_partial_state::<Execution>) {
            Some(attach) => attach,
            None => {
                if let Some(clock) = self.attached_clock(domain)? {
                    return Ok(clock);
                }
                let options = PrepareOptions {
                    domain: Some(domain.to_owned()),
                    ..PrepareOptions::default()
                };
                self.prepare("ATTACH DOMAIN CLOCK;", options, cancel)?
            }
        };
        match (self.execute(&attach, cancel), cancel) {
            // An abandoned call may have attached the clock already, so check even after a refusal.
            (Ok(outcome), _) => self.attached_clock(domain)?.ok_or_else(|| {
                let reason = match outcome.disposition {
                    Disposition::Completed => "it was detached again by a concurrent call",
                    _ => &outcome.message,
                };
                let message = format!("the clock of {domain} was not attached: {reason}");
                Error::new(ErrorKind::Rejected, message)
            }),
            (Err(error), Some(cancel)) if cancel.is_pending() => {
                cancel.save_partial_state(attach);
                Err(error)
            }
            (Err(error), _) => {
                attach.abandon_open();
                let message = match error.kind {
                    ErrorKind::Deadline => "the call timed out: request the clock again".to_owned(),
                    ErrorKind::Cancelled => {
                        "the call was cancelled: request the clock again".to_owned()
                    }
                    _ => return Err(error),
                };
                Err(Error::new(error.kind, message))
            }
        }
    }

    fn attached_clock(&self, domain: &str) -> Result<Option<Clock>, Error> {
        check_name(domain)?;
        let session = self.weak_handle()?;
        let id = session.enter(|engine, _| engine.add_clock_reader(domain))?;
        Ok(id.map(|id| Clock { session, id }))
    }

    /// Waits for the next event of any attached clock that has no [`Clock`] reader.
    pub fn next_clock_event(&self, cancel: Option<&Cancel>) -> Result<ClockEvent, Error> {
        match self.call(Call::NextClockEvent, cancel, None)? {
            CallResult::ClockEvent(event) => Ok(event),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns an event of [`Session::next_clock_event`] or [`Clock::next`] to its queue, without
    /// blocking.
    pub fn unread_clock_event(&self, event: &ClockEvent) {
        let result = CallResult::ClockEvent(event.clone());
        self.release(Released::Unread(Box::new(result)));
    }

    /// Returns the latest known state of an attached clock, without blocking.
    pub fn domain_clock(&self, domain: &str) -> Result<Option<DomainClock>, Error> {
        check_name(domain)?;
        self.enter(|engine, _| engine.domain_clock(domain))
    }

    /// Sleeps until `clock` reaches the domain time `center`. Returns false as soon as the clock is
    /// replaced or detached.
    pub fn sleep_until(
        &self,
        clock: &DomainClock,
        center: i64,
        cancel: Option<&Cancel>,
    ) -> Result<bool, Error> {
        match self.call(Call::SleepUntil(clock.clone(), center), cancel, None)? {
            CallResult::Slept(reached) => Ok(reached),
            other => Err(unexpected(&other)),
        }
    }
}

impl Clock {
    /// Returns the latest state, without blocking. Returns `None` once this attachment has ended,
    /// even if the domain's clock was attached again.
    pub fn read(&self) -> Result<Option<DomainClock>, Error> {
        self.session.enter(|engine, _| engine.read_clock(self.id))
    }

    /// Waits for the next event. Returns `None` once the clock is detached and drained.
    pub fn next(&self, cancel: Option<&Cancel>) -> Result<Option<ClockEvent>, Error> {
        match self
            .session
            .call(Call::NextDomainClockEvent(self.id), cancel, None)?
        {
            CallResult::ClockEvent(event) => Ok(Some(event)),
            CallResult::EndOfStream => Ok(None),
            other => Err(unexpected(&other)),
        }
    }
}

impl Drop for Clock {
    fn drop(&mut self) {
        self.session.release(Released::Clock(self.id));
    }
}

fn check_name(domain: &str) -> Result<(), Error> {
    if is_identifier(domain) {
        return Ok(());
    }
    let message = format!("{domain:?} is not a valid domain name");
    Err(Error::new(ErrorKind::InvalidArgument, message))
}

fn is_identifier(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

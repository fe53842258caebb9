//! Domain clocks as hosts follow them (B-9, B-11).
//!
//! Owns the ways to read a clock: its events, what the session knows of it now, and sleeping by it.

use nervix_engine::{
    Call, CallResult, ClockEvent, ClockId, DomainClock, Error, ErrorKind, PrepareOptions,
};

use crate::cancel::Cancel;
use crate::session::{unexpected, Execution, Session};

/// One domain clock, whose events go here and no longer to [`Session::next_clock_event`]. It does not keep the session running.
#[derive(Debug)]
pub struct Clock {
    session: Session,
    id: ClockId,
}

impl Session {
    /// The clock of a domain, which is attached unless the session follows it already.
    pub fn clock(&self, domain: &str, cancel: Option<&Cancel>) -> Result<Clock, Error> {
        let attach = match cancel.and_then(Cancel::opening::<Execution>) {
            Some(attach) => attach,
            None => {
                if let Some(clock) = self.followed(domain)? {
                    return Ok(clock);
                }
                let given = PrepareOptions {
                    domain: Some(domain.to_owned()),
                    ..PrepareOptions::default()
                };
                self.prepare_with("ATTACH DOMAIN CLOCK;", given, cancel)?
            }
        };
        match (self.execute(&attach, cancel), cancel) {
            // Refused as attached already, it may be what an earlier call gave up waiting for.
            (Ok(outcome), _) => self.followed(domain)?.ok_or_else(|| {
                let why = &outcome.message;
                let message = format!("the clock of {domain} was not attached: {why}");
                Error::new(ErrorKind::Rejected, message)
            }),
            (Err(error), Some(cancel)) if cancel.goes_on() => {
                cancel.keep_opening(attach);
                Err(error)
            }
            (Err(error), _) => {
                attach.abandon();
                let message = match error.kind {
                    ErrorKind::Deadline => "the time was over: ask for the clock again".to_owned(),
                    ErrorKind::Cancelled => {
                        "the call was cancelled: ask for the clock again".to_owned()
                    }
                    _ => error.message,
                };
                Err(Error::new(error.kind, message))
            }
        }
    }

    fn followed(&self, domain: &str) -> Result<Option<Clock>, Error> {
        check_name(domain)?;
        let session = self.visit()?;
        let id = session.enter(|engine, _| engine.hold_clock(domain))?;
        Ok(id.map(|id| Clock { session, id }))
    }

    /// Waits for the next event of any domain clock that the session follows and that has no reader of its own.
    pub fn next_clock_event(&self, cancel: Option<&Cancel>) -> Result<ClockEvent, Error> {
        match self.call(Call::NextClockEvent, cancel, None)? {
            CallResult::ClockEvent(event) => Ok(event),
            other => Err(unexpected(&other)),
        }
    }

    /// The newest clock of a domain that the session knows; none when it follows none. Never waits.
    pub fn domain_clock(&self, domain: &str) -> Result<Option<DomainClock>, Error> {
        check_name(domain)?;
        self.enter(|engine, _| engine.domain_clock(domain))
    }

    /// Sleeps until a domain time by a clock that was read. False as soon as the session follows another clock of the domain, or none.
    pub fn sleep_until(
        &self,
        clock: &DomainClock,
        center: i64,
        cancel: Option<&Cancel>,
    ) -> Result<bool, Error> {
        match self.call(Call::SleepUntil(clock.clone(), center), cancel, None)? {
            CallResult::Slept(came) => Ok(came),
            other => Err(unexpected(&other)),
        }
    }
}

impl Clock {
    /// Waits for the next event; none once the session follows the clock no longer and all its events were read.
    pub fn next(&self, cancel: Option<&Cancel>) -> Result<Option<ClockEvent>, Error> {
        match self
            .session
            .call(Call::NextClockEventOf(self.id), cancel, None)?
        {
            CallResult::ClockEvent(event) => Ok(Some(event)),
            CallResult::Over => Ok(None),
            other => Err(unexpected(&other)),
        }
    }
}

impl Drop for Clock {
    fn drop(&mut self) {
        self.session.free_clock(self.id);
    }
}

fn check_name(domain: &str) -> Result<(), Error> {
    if is_name(domain) {
        return Ok(());
    }
    let message = format!("{domain:?} is no name of a domain");
    Err(Error::new(ErrorKind::InvalidArgument, message))
}

/// Whether text can name a domain: a letter or an underscore, then letters, digits and underscores.
fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

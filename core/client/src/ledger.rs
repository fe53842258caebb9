//! Handles to a ledger and its submissions, groups and flushes (P-7, B-14).
//!
//! None of them keeps the session open, and all stay readable after it has ended.

use std::sync::{Arc, Mutex};

use nervix_engine::{
    Awaited, Call, CallResult, Counts, Error, ErrorKind, Failures, FlushId, GroupId, LedgerId,
    Member, SubmissionOutcome, Ticket,
};

use crate::cancel::Cancel;
use crate::locks::lock;
use crate::session::{unexpected, Released, Session};

/// Accounts for the batches of a producer.
#[derive(Debug)]
pub struct Ledger {
    session: Session,
    id: LedgerId,
}

impl Ledger {
    pub(crate) fn open(session: &Session, name: &str) -> Result<Arc<Self>, Error> {
        let session = session.weak_handle()?;
        let id = session.enter(|engine, _| engine.open_ledger(name))?;
        Ok(Arc::new(Self { session, id }))
    }

    /// Creates a submission whose failure the ledger reports.
    pub fn submission(self: &Arc<Self>) -> Submission {
        self.wrap(Ticket::new(self.id, None))
    }

    /// Returns the first batch after this identity that is in flight or is a listed failure.
    pub fn next_pending(self: &Arc<Self>, after: u64) -> Result<Option<Submission>, Error> {
        let session = &self.session;
        let ticket = session.enter(|engine, _| engine.next_pending(self.id, after))?;
        Ok(ticket.map(|ticket| self.wrap(ticket)))
    }

    /// Logs the unreported failures and the batches in flight, if there are any.
    pub fn report(&self, event: &str) -> Result<(), Error> {
        let session = &self.session;
        session.enter(|engine, now| engine.report_unfinished(now, self.id, event))
    }

    pub fn group(self: &Arc<Self>) -> Result<Group, Error> {
        Ok(Group {
            id: self.session.enter(|engine, _| engine.open_group(self.id))?,
            ledger: Arc::clone(self),
        })
    }

    /// Begins a flush of the batches that have been submitted so far.
    pub fn flush(self: &Arc<Self>) -> Result<Flush, Error> {
        Ok(Flush {
            id: self
                .session
                .enter(|engine, _| engine.begin_flush(self.id))?,
            ledger: Arc::clone(self),
            failures: Mutex::default(),
        })
    }

    fn wrap(self: &Arc<Self>, ticket: Arc<Ticket>) -> Submission {
        Submission {
            ledger: Arc::clone(self),
            ticket,
        }
    }

    /// Waits, and succeeds even with a stopped token if there is nothing to wait for.
    fn wait(&self, awaited: Awaited, cancel: Option<&Cancel>) -> Result<(), Error> {
        let session = &self.session;
        match session.call(Call::Await(self.id, awaited), cancel, None) {
            Ok(CallResult::Ready) => Ok(()),
            Ok(other) => Err(unexpected(&other)),
            Err(error) if matches!(error.kind, ErrorKind::Cancelled | ErrorKind::Deadline) => {
                let ready = session.enter(|engine, _| engine.is_ready(self.id, awaited))?;
                ready.then_some(()).ok_or(error)
            }
            Err(error) => Err(error),
        }
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        self.session.release(Released::Ledger(self.id));
    }
}

/// One batch of a ledger. Dropping it does not affect the batch.
#[derive(Debug)]
pub struct Submission {
    ledger: Arc<Ledger>,
    ticket: Arc<Ticket>,
}

impl Submission {
    /// Returns the batch's number in its ledger, once it is submitted. Lock-free.
    pub fn identity(&self) -> Option<u64> {
        self.ticket.identity()
    }

    /// Returns the outcome, if it has arrived. Lock-free.
    pub fn outcome(&self) -> Option<&SubmissionOutcome> {
        self.ticket.outcome()
    }

    /// Waits for the outcome.
    pub fn wait(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        let Some(identity) = self.identity() else {
            let reason = "the batch was not submitted, so it has no outcome";
            return Err(Error::new(ErrorKind::InvalidArgument, reason));
        };
        self.ledger.wait(Awaited::Outcome(identity), cancel)
    }

    /// Leaves the batch out of warnings and later flushes.
    pub fn dismiss(&self) {
        // A session that has failed, or belongs to the parent process, reports nothing.
        let session = &self.ledger.session;
        let _ = session.enter(|engine, _| engine.dismiss(&self.ticket));
    }

    /// Returns the ticket, to submit it in this session.
    pub(crate) fn ticket(&self, session: &Session) -> Result<Arc<Ticket>, Error> {
        if !self.ledger.session.is_same(session) {
            let reason = "the submission belongs to another session's ledger";
            return Err(Error::new(ErrorKind::InvalidArgument, reason));
        }
        Ok(Arc::clone(&self.ticket))
    }
}

/// Batches whose outcomes the host collects in the order in which they finish.
#[derive(Debug)]
pub struct Group {
    ledger: Arc<Ledger>,
    id: GroupId,
}

impl Group {
    pub fn submission(&self, tag: u64, rows: u64) -> Submission {
        let group = self.id;
        let member = Member { group, tag, rows };
        self.ledger.wrap(Ticket::new(self.ledger.id, Some(member)))
    }

    /// Returns the tag of the first finished batch, after removing it if it is `taken`.
    pub fn next(&self, taken: u64) -> Result<Option<u64>, Error> {
        let Ledger { session, id } = &*self.ledger;
        session.enter(|engine, _| engine.next_finished(*id, self.id, taken))
    }

    /// Waits until a batch has finished or the group is closed.
    pub fn wait(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        self.ledger.wait(Awaited::Group(self.id), cancel)
    }

    /// Counts the rows of the finished batches.
    pub fn rows(&self) -> Result<Counts, Error> {
        let Ledger { session, id } = &*self.ledger;
        session.enter(|engine, _| engine.group_rows(*id, self.id))
    }

    /// Finishes the batches in flight, as unknown if they were sent, and refuses further ones.
    pub fn close(&self) -> Result<(), Error> {
        let Ledger { session, id } = &*self.ledger;
        session.enter(|engine, now| engine.close_group(now, *id, self.id))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let Ledger { session, id } = &*self.ledger;
        session.release(Released::Group(*id, self.id));
    }
}

/// Collects the ledger's unreported failures, and all that occur while it exists.
#[derive(Debug)]
pub struct Flush {
    ledger: Arc<Ledger>,
    id: FlushId,
    failures: Mutex<Failures>,
}

impl Flush {
    /// Waits for the outcomes of the batches that were submitted before the flush began.
    pub fn wait(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        self.ledger.wait(Awaited::Flush(self.id), cancel)
    }

    /// Reads the failures that were collected since the last call, and counts them.
    pub fn read(&self) -> Result<u64, Error> {
        let Ledger { session, id } = &*self.ledger;
        let failures = session.enter(|engine, _| engine.read_flush(*id, self.id))?;
        let count = failures.count();
        *lock(&self.failures) = failures;
        Ok(count)
    }

    /// Returns one of the first failures that were read.
    pub fn failure(&self, index: usize) -> Option<Submission> {
        let ticket = lock(&self.failures).listed().nth(index).cloned();
        ticket.map(|ticket| self.ledger.wrap(ticket))
    }

    /// Marks the failures that were read as reported.
    pub fn acknowledge(&self) {
        let Ledger { session, id } = &*self.ledger;
        // A session that has failed, or belongs to the parent process, reports nothing.
        let _ = session.enter(|engine, _| engine.acknowledge_flush(*id, self.id));
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        let Ledger { session, id } = &*self.ledger;
        session.release(Released::Flush(*id, self.id));
    }
}

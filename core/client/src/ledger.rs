//! Handles to a ledger and its submissions, groups and flushes (P-7, B-14).
//!
//! None of them keeps the session open, and all stay readable after it has ended.

use std::sync::{Arc, Mutex};

use nervix_engine::{
    Awaited, Call, CallResult, Counts, Engine, Error, ErrorKind, FlushId, GroupId, LedgerId,
    Member, Report, SubmissionOutcome, Ticket, Warning,
};

use crate::cancel::Cancel;
use crate::locks::lock;
use crate::session::{unexpected, Released, Session};

/// Accounts for the batches of a producer.
#[derive(Debug)]
pub struct Ledger {
    pub(crate) session: Session,
    pub(crate) id: LedgerId,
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
        let ticket = self.enter(|ledger| ledger.next_pending(after))?;
        Ok(ticket.map(|ticket| self.wrap(ticket)))
    }

    /// Returns the ID of the first writer after this one that has untaken failures.
    pub fn next_failing(&self, after: u64) -> Result<Option<u64>, Error> {
        self.enter(|ledger| Some(ledger.next_failing(GroupId(after))?.0))
    }

    /// Returns a warning about the unreported failures and the batches in flight, if there are any.
    pub fn report(&self, event: &str) -> Result<Option<Warning>, Error> {
        self.enter(|ledger| ledger.report(event))
    }

    pub fn group(self: &Arc<Self>) -> Result<Group, Error> {
        Ok(Group {
            id: self.enter(|ledger| ledger.open_group())?,
            ledger: Arc::clone(self),
        })
    }

    /// Begins a flush of the batches so far, of one group or of all. It `closes` the writers among
    /// them if asked to.
    pub fn flush(self: &Arc<Self>, group: Option<&Group>, closes: bool) -> Result<Flush, Error> {
        let scope = group.map(|group| self.check_owns(&group.ledger).map(|()| group.id));
        let scope = scope.transpose()?;
        let begin = |engine: &mut Engine, now| engine.begin_flush(now, self.id, scope, closes);
        Ok(Flush {
            id: self.session.enter(begin)??,
            ledger: Arc::clone(self),
            listed: Mutex::default(),
        })
    }

    pub(crate) fn wrap(self: &Arc<Self>, ticket: Arc<Ticket>) -> Submission {
        Submission {
            ledger: Arc::clone(self),
            ticket,
            is_taken: false,
        }
    }

    /// Checks that an object's ledger is this one.
    pub(crate) fn check_owns(&self, ledger: &Self) -> Result<(), Error> {
        let reason = "the argument belongs to another ledger";
        let error = || Error::new(ErrorKind::InvalidArgument, reason);
        std::ptr::eq(self, ledger).then_some(()).ok_or_else(error)
    }

    pub(crate) fn check_session(&self, session: &Session) -> Result<(), Error> {
        let reason = "the ledger belongs to another session";
        let error = || Error::new(ErrorKind::InvalidArgument, reason);
        (self.session.is_same(session).then_some(())).ok_or_else(error)
    }

    pub(crate) fn enter<R>(
        &self,
        f: impl FnOnce(&mut nervix_engine::Ledger) -> R,
    ) -> Result<R, Error> {
        (self.session).enter(|engine, _| engine.ledger(self.id).map(f))?
    }

    /// Waits, and succeeds even with a stopped token if there is nothing to wait for.
    fn wait(&self, awaited: Awaited, cancel: Option<&Cancel>) -> Result<(), Error> {
        match self.session.begin(Call::Await(self.id, awaited), cancel)? {
            CallResult::Ready => Ok(()),
            other => Err(unexpected(&other)),
        }
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        self.session.release(Released::Ledger(self.id));
    }
}

/// One batch of a ledger. Dropping it does not recall the batch.
#[derive(Debug)]
pub struct Submission {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) ticket: Arc<Ticket>,
    /// It was taken from a writer as a failure, so dropping it settles it as unhandled.
    pub(crate) is_taken: bool,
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

    /// Returns the batch's number in its group or writer, or 0.
    pub fn tag(&self) -> u64 {
        self.ticket.tag()
    }

    /// Returns the Arrow IPC stream of a writer's batch that was not completed. Lock-free.
    pub fn failed_ipc(&self) -> Option<&[u8]> {
        self.ticket.failed_ipc().map(|ipc| &ipc[..])
    }

    /// Lets flushes finish that wait for a taken failure. They report it unless it was handled.
    pub fn settle(&self, handled: bool) {
        if self.is_taken {
            let settled = Released::Failure(Arc::clone(&self.ticket), handled);
            self.ledger.session.release(settled);
        }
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
        let _ = self.ledger.enter(|ledger| ledger.dismiss(&self.ticket));
    }

    /// Returns the ticket, to submit it in this session.
    pub(crate) fn ticket(&self, session: &Session) -> Result<Arc<Ticket>, Error> {
        self.ledger.check_session(session)?;
        Ok(Arc::clone(&self.ticket))
    }
}

impl Drop for Submission {
    fn drop(&mut self) {
        self.settle(false);
    }
}

/// Batches whose outcomes the host collects in the order in which they finish.
#[derive(Debug)]
pub struct Group {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) id: GroupId,
}

impl Group {
    pub fn submission(&self, tag: u64, rows: u64) -> Submission {
        let group = self.id;
        let member = Member { group, tag, rows };
        self.ledger.wrap(Ticket::new(self.ledger.id, Some(member)))
    }

    /// Returns the tag of the first finished batch, after removing it if it is `taken`.
    pub fn next(&self, taken: u64) -> Result<Option<u64>, Error> {
        (self.ledger).enter(|ledger| ledger.next_finished(self.id, taken))
    }

    /// Waits until there is a batch to take, or the group is closed.
    pub fn wait(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        self.ledger.wait(Awaited::Group(self.id), cancel)
    }

    /// Counts the rows that have an outcome, and a writer's rows that have none.
    pub fn rows(&self) -> Result<(Counts, u64), Error> {
        let Ledger { session, id } = &*self.ledger;
        session.enter(|engine, _| engine.group_rows(*id, self.id))?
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
    listed: Mutex<Vec<Arc<Ticket>>>,
}

impl Flush {
    /// Waits for the batches that the flush answers for.
    pub fn wait(&self, cancel: Option<&Cancel>) -> Result<(), Error> {
        self.ledger.wait(Awaited::Flush(self.id), cancel)
    }

    /// Reads the failures that were collected and not yet read. Returns their number, and the
    /// least certain of them.
    pub fn read(&self) -> Result<(u64, Option<Submission>), Error> {
        let report: Report = self.ledger.enter(|ledger| ledger.read_flush(self.id))?;
        *lock(&self.listed) = report.listed;
        let least_certain = report.least_certain.map(|ticket| self.ledger.wrap(ticket));
        Ok((report.count, least_certain))
    }

    /// Returns one of the first failures that were read.
    pub fn failure(&self, index: usize) -> Option<Submission> {
        let ticket = lock(&self.listed).get(index).cloned();
        ticket.map(|ticket| self.ledger.wrap(ticket))
    }

    /// Marks the failures that were read as reported.
    pub fn acknowledge(&self) {
        // A session that has failed, or belongs to the parent process, reports nothing.
        let _ = self
            .ledger
            .enter(|ledger| ledger.acknowledge_flush(self.id));
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        let Ledger { session, id } = &*self.ledger;
        session.release(Released::Flush(*id, self.id));
    }
}

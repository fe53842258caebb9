//! Per-subscription event readers (B-7).
//!
//! A host reads in two steps, so that nothing is lost if it is interrupted between them: it peeks at
//! a position, and advances once it has what it needs. Each row has a position, and so has each
//! event without rows.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use nervix_engine::{Call, CallResult, Error, ErrorKind, Event, EventKind, SubscriptionId};
use nervix_wire::CheckedRows;

use crate::cancel::Cancel;
use crate::fork;
use crate::locks::lock;
use crate::session::{unexpected, Released, Session};

/// The reader of one subscription. Its events bypass [`Session::next_event`]. It does not keep the
/// session alive, and dropping it closes the subscription.
#[derive(Debug)]
pub struct Subscription {
    session: Session,
    id: SubscriptionId,
    generation: u64,
    /// It has its own lock, so that advancing never waits for the I/O thread.
    unread: Mutex<Unread>,
}

/// The events that have left the engine's queue but are not completely read.
#[derive(Debug, Default)]
struct Unread {
    /// Each event with the position that follows it.
    events: VecDeque<(u64, Event)>,
    /// The first unread position.
    position: u64,
    /// The position after the last event.
    end: u64,
}

impl Unread {
    fn push(&mut self, event: Event) {
        self.end = self.end.saturating_add(event.positions());
        self.events.push_back((self.end, event));
    }

    /// Returns the events from `position` on, each with the number of its rows that precede it.
    fn starting_at(&self, position: u64) -> impl Iterator<Item = (u64, &Event)> {
        let first = match position < self.position {
            true => self.events.len(),
            false => self.events.partition_point(|(end, _)| *end <= position),
        };
        self.events.range(first..).map(move |(end, event)| {
            let start = end.saturating_sub(event.positions());
            (position.saturating_sub(start), event)
        })
    }

    fn advance(&mut self, position: u64, count: u64) -> bool {
        if position != self.position || count > self.end.saturating_sub(position) {
            return false;
        }
        self.position = position.saturating_add(count);
        while matches!(self.events.front(), Some((end, _)) if *end <= self.position) {
            self.events.pop_front();
        }
        true
    }
}

fn skip_rows(rows: &CheckedRows, count: u64) -> Option<CheckedRows> {
    match count {
        0 => Some(rows.clone()),
        _ => rows.skip(usize::try_from(count).ok()?),
    }
}

impl Session {
    /// Returns the reader for the name and generation reported by CREATE SUBSCRIPTION.
    pub fn subscription(&self, name: &str, generation: u64) -> Result<Subscription, Error> {
        let session = self.weak_handle()?;
        let id = session
            .enter(|engine, now| engine.add_subscription_reader(now, name, generation))??;
        Ok(Subscription {
            session,
            id,
            generation: fork::generation(),
            unread: Mutex::default(),
        })
    }
}

impl Subscription {
    /// Fails after a fork, because a thread that no longer exists may hold the lock.
    fn unread(&self) -> Result<MutexGuard<'_, Unread>, Error> {
        match self.generation == fork::generation() {
            true => Ok(lock(&self.unread)),
            false => Err(Error::new(
                ErrorKind::Closed,
                "the subscription was opened before the fork: open a new session in this process",
            )),
        }
    }

    /// Takes about `count` positions from the engine if `position` is the first that is missing.
    fn fetch(&self, position: u64, count: u64) -> Result<MutexGuard<'_, Unread>, Error> {
        let mut unread = self.unread()?;
        if position == unread.end {
            let events = self
                .session
                .enter(|engine, now| engine.take_events(now, self.id, count))?;
            events.into_iter().for_each(|event| unread.push(event));
        }
        Ok(unread)
    }

    /// Returns the first unread position. After a fork nothing is left to read.
    pub fn position(&self) -> u64 {
        self.unread().map_or(u64::MAX, |unread| unread.position)
    }

    /// Returns the event at an unread position, without the rows that precede it. Never waits.
    pub fn peek(&self, position: u64) -> Result<Option<Event>, Error> {
        let unread = self.fetch(position, 1)?;
        let Some((skipped, event)) = unread.starting_at(position).next() else {
            return Ok(None);
        };
        let kind = match &event.kind {
            EventKind::Rows(rows) => skip_rows(rows, skipped).map(EventKind::Rows),
            other => Some(other.clone()),
        };
        Ok(kind.map(|kind| Event {
            name: event.name.clone(),
            generation: event.generation,
            kind,
            arrival: event.arrival,
        }))
    }

    /// Returns the consecutive row events at an unread position, until they have `count` rows.
    /// Never waits.
    pub fn peek_rows(&self, position: u64, count: u64) -> Result<Vec<CheckedRows>, Error> {
        let unread = self.fetch(position, count)?;
        let mut found = Vec::new();
        let mut missing = count;
        for (skipped, event) in unread.starting_at(position) {
            match &event.kind {
                EventKind::Rows(rows) if missing > 0 => found.extend(skip_rows(rows, skipped)),
                _ => break,
            }
            missing = missing.saturating_sub(event.positions().saturating_sub(skipped));
        }
        Ok(found)
    }

    /// Marks `count` peeked positions as read, unless `position` is no longer the first unread one.
    pub fn advance(&self, position: u64, count: u64) -> bool {
        self.unread()
            .is_ok_and(|mut unread| unread.advance(position, count))
    }

    /// Waits until an event has arrived for `position`. Returns false if none ever will.
    pub fn wait(&self, position: u64, cancel: Option<&Cancel>) -> Result<bool, Error> {
        let request = Call::AwaitEvent(self.id, position);
        match self.session.call(request, cancel, None)? {
            CallResult::Readable => Ok(true),
            // Another thread may have just taken the last events from the engine.
            CallResult::EndOfStream => {
                let unread = self.unread()?;
                Ok(position.max(unread.position) < unread.end)
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Discards the unread events, and notifies the server in the background.
    pub fn close(&self) {
        // A failed session has no subscriptions left.
        let _ = self
            .session
            .enter(|engine, now| engine.close_subscription(now, self.id));
        if let Ok(mut unread) = self.unread() {
            unread.position = unread.end;
            unread.events = VecDeque::new();
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if self.generation != fork::generation() {
            // Another thread may have been changing it.
            std::mem::forget(std::mem::take(&mut self.unread));
        }
        self.session.release(Released::Subscription(self.id));
    }
}

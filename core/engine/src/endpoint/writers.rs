//! Connects writers to their producers.
//!
//! A writer whose next batch is ready takes a place in its producer's queue for credit. The batch
//! leaves the writer only when it can be sent at once, so nothing that ends an attachment fails it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nervix_wire::types::SubmissionRefusal;

use super::state::{
    not_admitted, reopen_error, AttachState, Endpoint, Owner, Resolved, Side, Waiter,
};
use super::Endpoints;
use crate::api::{CallId, EndpointId, Error, ErrorKind};
use crate::context::Context;
use crate::ledger::{FlushId, GroupId, Ledger, LedgerId, Ticket};
use crate::time::{Instant, Wakeup};
use crate::writer::{writer_closed, Row, RowEncoder, Writer, WriterId, WriterOptions};

/// A session's writers. Only those in the indexes are visited, so idle ones cost nothing.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    by_id: BTreeMap<WriterId, Entry>,
    /// The writers to update now.
    changed: BTreeSet<WriterId>,
    /// The writers to update at the end of their linger time.
    lingering: BTreeSet<(Instant, WriterId)>,
    /// The writers in which a write waits for room.
    full: BTreeSet<WriterId>,
}

#[derive(Debug)]
struct Entry {
    writer: Writer,
    producer: EndpointId,
    /// Its place in the producer's queue.
    place: Option<u64>,
    /// Its time in `lingering`.
    timer: Option<Instant>,
}

impl Writers {
    /// Returns a writer for a change, after which it is updated.
    pub(super) fn get_for_update(&mut self, id: WriterId) -> Option<&mut Writer> {
        let entry = self.by_id.get_mut(&id)?;
        self.changed.insert(id);
        Some(&mut entry.writer)
    }

    /// Marks the writers of a producer that has ended for an update.
    pub(super) fn on_producer_ended(&mut self, producer: EndpointId) {
        let writers = self.by_id.iter();
        let own = writers.filter(|(_, entry)| entry.producer == producer);
        self.changed.extend(own.map(|(id, _)| *id));
    }

    pub(crate) fn rows_written(&self, id: WriterId) -> Option<u64> {
        Some(self.by_id.get(&id)?.writer.rows_written)
    }

    /// Returns the producer of a ledger's writers.
    pub(super) fn producer_of(&self, ledger: LedgerId) -> Option<EndpointId> {
        let group = GroupId(0);
        let (id, entry) = self.by_id.range(WriterId { ledger, group }..).next()?;
        (id.ledger == ledger).then_some(entry.producer)
    }

    /// Returns the producer of the writer in which a write waits.
    pub(super) fn producer_awaited_by(&self, call: CallId) -> Option<EndpointId> {
        let mut full = self.full.iter().filter_map(|id| self.by_id.get(id));
        Some(full.find(|entry| entry.writer.has_call(call))?.producer)
    }

    /// Removes a waiting write, and returns what its end means for the row.
    pub(super) fn stop(&mut self, call: CallId) -> Option<&'static str> {
        let mut full = self.full.iter();
        let id = full.find(|id| (self.by_id.get_mut(id)).is_some_and(|e| e.writer.stop(call)))?;
        self.changed.insert(*id);
        Some(
            "the row was not written, because the buffer is full. Check that the ingestor is \
             reachable and that a consumer acknowledges the rows",
        )
    }

    pub(super) fn timers(&self, wakeup: &mut Wakeup) {
        if let Some((due, _)) = self.lingering.first() {
            wakeup.at(*due);
        }
    }
}

impl Endpoints {
    // ---- calls

    pub(crate) fn add_writer(
        &mut self,
        producer: EndpointId,
        ledger: LedgerId,
        options: WriterOptions,
        encoder: Arc<dyn RowEncoder>,
    ) -> Result<WriterId, Error> {
        let group = self.ledgers.get(ledger)?.open_group();
        let id = WriterId { ledger, group };
        let mut writer = Writer::new(id, options, encoder);
        if let Some(endpoint) = self.by_id.get(&producer) {
            writer.clamp_to(&endpoint.contract);
        }
        let entry = Entry {
            writer,
            producer,
            place: None,
            timer: None,
        };
        self.writers.by_id.insert(id, entry);
        self.writers.changed.insert(id);
        Ok(id)
    }

    pub(crate) fn append_row(&mut self, id: WriterId, batch: u64, row: &[u8], size: usize) -> bool {
        self.writer(id).is_some_and(|(entry, ledger)| {
            !ledger.has_unsettled_failure(id.group) && entry.writer.append(batch, row, size)
        })
    }

    pub(crate) fn write(&mut self, cx: &mut Context, call: CallId, id: WriterId, row: Row) {
        match self.writers.get_for_update(id) {
            Some(writer) => writer.write(call, row),
            None => cx.finish(call, Err(writer_closed())),
        }
    }

    pub(crate) fn take_failure(&mut self, id: WriterId) -> Option<Arc<Ticket>> {
        self.writers.get_for_update(id)?; // There may be room for a waiting row now.
        self.ledgers.get(id.ledger).ok()?.take_failure(id.group)
    }

    pub(crate) fn settle_failure(&mut self, cx: &mut Context, ticket: &Ticket, handled: bool) {
        let ledger = ticket.ledger;
        let Ok(account) = self.ledgers.get(ledger) else {
            return;
        };
        account.settle(cx, ticket, handled);
        // Not earlier, so that the handler's rows share a batch.
        for group in std::mem::take(&mut account.rewriting) {
            if let Some(writer) = self.writers.get_for_update(WriterId { ledger, group }) {
                writer.end_linger();
            }
        }
    }

    pub(crate) fn begin_flush(
        &mut self,
        id: LedgerId,
        scope: Option<GroupId>,
        closes: bool,
    ) -> Result<FlushId, Error> {
        let ledger = self.ledgers.get(id)?;
        let flush = ledger.begin_flush(scope);
        for group in ledger.groups_in(scope) {
            if let Some(writer) = self.writers.get_for_update(WriterId { ledger: id, group }) {
                writer.end_linger();
                if closes {
                    writer.close(flush);
                }
            }
        }
        Ok(flush)
    }

    /// Gives up a writer's rows and forgets it. Does nothing for another group.
    pub(crate) fn remove_writer(&mut self, cx: &mut Context, id: WriterId) {
        if self.writers.by_id.contains_key(&id) {
            self.close_group(cx, id.ledger, id.group);
            self.update_writer(cx, id);
            self.writers.by_id.remove(&id);
        }
    }

    // ---- progress

    fn writer(&mut self, id: WriterId) -> Option<(&mut Entry, &mut Ledger)> {
        (self.writers.by_id.get_mut(&id)).zip(self.ledgers.get(id.ledger).ok())
    }

    /// Fails the batches that are ready to be sent, or else all that are buffered.
    fn fail_buffered(&mut self, cx: &mut Context, id: WriterId, only_ready: bool, reason: &str) {
        let message = format!("it was not sent: {reason}");
        while let Some((ticket, _)) = (self.writer(id))
            .filter(|(entry, _)| !only_ready || entry.writer.ready(cx.now).is_some())
            .and_then(|(entry, ledger)| entry.writer.pop(ledger))
        {
            self.fail_unsent(cx, ticket, SubmissionRefusal::ProducerEnded, &message);
        }
    }

    /// Accounts for a batch that never left its writer as for one that never left its producer.
    fn fail_unsent(
        &mut self,
        cx: &mut Context,
        ticket: Arc<Ticket>,
        refusal: SubmissionRefusal,
        message: &str,
    ) {
        cx.log.counts.batches_sent = cx.log.counts.batches_sent.saturating_add(1);
        let resolved = Resolved {
            owner: Owner::Ledger(ticket),
            rejoins: Vec::new(),
            outcome: not_admitted(refusal, message),
        };
        self.report_outcomes(cx, [resolved]);
    }

    /// Fails the buffered rows, and refuses later ones.
    pub(super) fn end_writer(&mut self, cx: &mut Context, id: WriterId, error: &Error) {
        self.fail_buffered(cx, id, false, &error.message);
        if let Some((_, ledger)) = self.writer(id) {
            ledger.refuse_rows(cx, id.group, error);
        }
    }

    /// Fails the batches of a writer that has waited too long for its producer to be restored.
    pub(super) fn expire_writer(&mut self, cx: &mut Context, id: WriterId, reason: &str) {
        self.fail_buffered(cx, id, true, reason);
        self.requeue(cx, id);
    }

    /// Gives credit to the next batch of the writer at the head of the queue, if there is enough.
    pub(super) fn admit_written(&mut self, cx: &mut Context, id: WriterId) -> bool {
        let entry = self.writers.by_id.get_mut(&id);
        let endpoint = (entry.as_ref()).and_then(|entry| self.by_id.get_mut(&entry.producer));
        let (
            Some(Entry { writer, .. }),
            Ok(ledger),
            Some(Endpoint {
                side: Side::Producer(producer),
                contract,
                ..
            }),
        ) = (entry, self.ledgers.get(id.ledger), endpoint)
        else {
            debug_assert!(false, "a writer was freed without leaving the queue");
            return false;
        };
        writer.clamp_to(contract);
        let size = writer.ready(cx.now);
        debug_assert!(size.is_some(), "only a ready writer has a place");
        let bytes = size.unwrap_or(0).min(contract.batch_limit());
        if !producer.has_credit(contract, bytes) {
            return false;
        }
        match writer.pop(ledger) {
            Some((ticket, Ok(ipc))) if ipc.len() <= bytes => {
                producer.insert(contract, ipc, Owner::Ledger(ticket));
                cx.log.counts.batches_sent = cx.log.counts.batches_sent.saturating_add(1);
            }
            Some((ticket, ipc)) => {
                let reason = ipc.err();
                let reason =
                    (reason.as_deref()).unwrap_or("it exceeds the reopened producer's limit");
                self.fail_unsent(cx, ticket, SubmissionRefusal::BatchTooLarge, reason);
            }
            None => {}
        }
        self.requeue(cx, id);
        true
    }

    /// Gives up a writer's place. If another batch is ready, it takes the last one.
    fn requeue(&mut self, cx: &mut Context, id: WriterId) {
        self.set_queued(cx, id, false);
        self.update_writer(cx, id);
    }

    fn set_queued(&mut self, cx: &Context, id: WriterId, is_queued: bool) {
        let Some(entry) = self.writers.by_id.get_mut(&id) else {
            return;
        };
        let side = (self.by_id.get_mut(&entry.producer)).map(|endpoint| &mut endpoint.side);
        match (side, entry.place, is_queued) {
            (Some(Side::Producer(producer)), None, true) => {
                entry.place = Some(producer.enqueue(Waiter::Writer(id), cx.deadline()));
            }
            (Some(Side::Producer(producer)), Some(place), false) => {
                producer.waiters.remove(&place);
                entry.place = None;
            }
            _ => {}
        }
    }

    pub(super) fn update_writers(&mut self, cx: &mut Context) {
        let lingering = self.writers.lingering.iter();
        let due = lingering.take_while(|(due, _)| *due <= cx.now);
        self.writers.changed.extend(due.map(|(_, id)| *id));
        while let Some(id) = self.writers.changed.pop_first() {
            self.update_writer(cx, id);
        }
    }

    /// Applies the producer's state to a writer, completes its writes, and renews its entries in
    /// the queue and the indexes.
    fn update_writer(&mut self, cx: &mut Context, id: WriterId) {
        let Some(Entry {
            writer, producer, ..
        }) = self.writers.by_id.get(&id)
        else {
            return; // It was freed after its last change.
        };
        let producer = *producer;
        let mut awaits_start = false;
        match (self.by_id.get(&producer)).map_or(AttachState::Closed, |e| e.attach_state) {
            AttachState::ReopenRequired(reason, _)
                if reason.is_restart() && writer.options.reopen =>
            {
                awaits_start = true;
            }
            AttachState::ReopenRequired(reason, refusal) => {
                self.end_writer(cx, id, &reopen_error(reason, refusal));
            }
            AttachState::Closing { .. } | AttachState::Closed => {
                let error = Error::new(ErrorKind::Closed, "the producer was closed");
                self.end_writer(cx, id, &error);
            }
            _ => {}
        }
        let Some((entry, ledger)) = self.writer(id) else {
            return debug_assert!(false, "a ledger was freed before its writer");
        };
        let was_overflowing = !ledger.overflowing.is_empty();
        let is_full = entry.writer.finish_writes(cx, ledger);
        let has_drained = was_overflowing && ledger.overflowing.is_empty();
        let is_ready = entry.writer.ready(cx.now).is_some();
        let timer = entry.writer.lingers_until(cx.now);
        if let Some(earlier) = std::mem::replace(&mut entry.timer, timer) {
            self.writers.lingering.remove(&(earlier, id));
        }
        self.writers.lingering.extend(timer.map(|due| (due, id)));
        match is_full {
            true => self.writers.full.insert(id),
            false => self.writers.full.remove(&id),
        };
        if has_drained {
            let waiting = self.writers.full.iter();
            (self.writers.changed).extend(waiting.filter(|other| other.ledger == id.ledger));
        }
        self.set_queued(cx, id, is_ready);
        if is_ready && awaits_start {
            self.reopen(cx, None, producer);
        }
    }
}

//! Sends the batches of writers through their producers.
//!
//! A batch stays with its writer, and keeps growing, until the producer is attached and has credit.

use std::collections::BTreeMap;
use std::sync::Arc;

use nervix_wire::types::SubmissionRefusal;

use super::state::{
    not_admitted, reopen_error, unknown_outcome, AttachState, Endpoint, Owner, SendState, Side,
};
use super::Endpoints;
use crate::api::{CallId, EndpointId, Error, ErrorKind, SubmissionOutcome, Uncertainty};
use crate::context::Context;
use crate::time::{Instant, Wakeup};
use crate::writer::{RowEncoder, Writer, WriterId, WriterOptions};

/// A session's writers. They outlive their producers, so that failures can still be read.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    next: u64,
    by_id: BTreeMap<WriterId, Entry>,
    has_new_failure: bool,
}

#[derive(Debug)]
struct Entry {
    writer: Writer,
    producer: EndpointId,
    /// The producer's number for the writer's latest batch.
    last_submission: u64,
    /// When to give up the batches that wait for a detached producer.
    deadline: Option<Instant>,
}

impl Writers {
    pub(crate) fn get(&mut self, id: WriterId) -> Option<&mut Writer> {
        self.by_id.get_mut(&id).map(|entry| &mut entry.writer)
    }

    /// Returns whether a batch has failed since the last call.
    pub(crate) fn take_new_failure(&mut self) -> bool {
        std::mem::take(&mut self.has_new_failure)
    }

    pub(super) fn resolve(&mut self, id: WriterId, batch: u64, outcome: SubmissionOutcome) {
        if let Some(entry) = self.by_id.get_mut(&id) {
            self.has_new_failure |= entry.writer.resolve(batch, outcome);
        }
    }

    /// Fails the batches that are ready to be sent, or else all unsent ones.
    fn fail_unsent(&mut self, id: WriterId, ready_at: Option<Instant>, reason: &str) {
        let message = format!("it was not sent: {reason}");
        while let Some(batch) = self
            .get(id)
            .filter(|writer| ready_at.is_none_or(|now| writer.ready(now).is_some()))
            .and_then(Writer::pop)
        {
            let outcome = not_admitted(SubmissionRefusal::ProducerEnded, &message);
            self.resolve(id, batch, outcome);
        }
    }

    /// Refuses later rows, and fails the unsent ones.
    fn end(&mut self, id: WriterId, error: &Error) {
        if let Some(writer) = self.get(id) {
            writer.refuse_writes(error.clone());
            self.fail_unsent(id, None, &error.message);
        }
    }

    /// Returns whether a batch is waiting for its producer to be restored.
    pub(super) fn any_stalled(&self) -> bool {
        self.by_id.values().any(|entry| entry.deadline.is_some())
    }

    /// Stops a waiting call, and returns what that means for the rows.
    pub(super) fn stop(&mut self, call: CallId) -> Option<&'static str> {
        let mut entries = self.by_id.values_mut();
        entries.find_map(|entry| entry.writer.stop(call))
    }

    pub(super) fn timers(&self, wakeup: &mut Wakeup) {
        for entry in self.by_id.values() {
            entry.writer.timers(wakeup);
            if let Some(deadline) = entry.deadline {
                wakeup.at(deadline);
            }
        }
    }
}

pub(crate) fn writer_closed() -> Error {
    Error::new(ErrorKind::Closed, "the writer was closed")
}

impl Endpoints {
    pub(crate) fn add_writer(
        &mut self,
        producer: EndpointId,
        options: WriterOptions,
        encoder: Arc<dyn RowEncoder>,
    ) -> WriterId {
        let id = WriterId(self.writers.next);
        self.writers.next = id.0.saturating_add(1);
        let entry = Entry {
            writer: Writer::new(options, encoder),
            producer,
            last_submission: 0,
            deadline: None,
        };
        self.writers.by_id.insert(id, entry);
        id
    }

    /// Closes a writer and gives each of its batches an outcome now.
    pub(crate) fn abort_writer(&mut self, cx: &mut Context, id: WriterId) {
        let Some(entry) = self.writers.by_id.get(&id) else {
            return;
        };
        if let Some(producer) = self.producer(entry.producer) {
            let message = "it was not sent: the writer was closed";
            let withdrawn = producer.resolve_where(|batch| match (&batch.owner, &batch.state) {
                (Owner::Writer(owner, _), SendState::Queued { .. }) if *owner == id => {
                    Some(not_admitted(SubmissionRefusal::ProducerEnded, message))
                }
                _ => None,
            });
            self.report_outcomes(cx, withdrawn);
        }
        let in_flight = self.writers.get(id).map(|writer| writer.sent_batches());
        for batch in in_flight.unwrap_or_default() {
            let message = "the writer was closed before the outcome arrived";
            let outcome = unknown_outcome(Uncertainty::Interrupted, message);
            self.writers.resolve(id, batch, outcome);
        }
        self.writers.end(id, &writer_closed());
    }

    pub(crate) fn free_writer(&mut self, cx: &mut Context, id: WriterId) {
        self.abort_writer(cx, id);
        if let Some(mut entry) = self.writers.by_id.remove(&id) {
            entry.writer.fail_calls(cx, &writer_closed());
        }
    }

    /// Gives free credit to writers and waiting submits in turn, so that neither starves.
    pub(super) fn share_credit(&mut self, cx: &mut Context, producer: EndpointId) {
        while self.send_written_batch(cx, producer, true) {}
        self.admit(cx, producer);
        while self.send_written_batch(cx, producer, false) {}
    }

    /// Submits a batch of the writer that has waited longest. Returns whether there was one.
    fn send_written_batch(&mut self, cx: &mut Context, id: EndpointId, take_turns: bool) -> bool {
        let Some(Endpoint {
            attach_state: AttachState::Attached(_),
            side: Side::Producer(producer),
            contract,
            ..
        }) = self.by_id.get_mut(&id)
        else {
            return false;
        };
        let latest = producer.next.saturating_sub(1);
        let sent_latest = |entry: &Entry| entry.producer == id && entry.last_submission == latest;
        if take_turns
            && !producer.submits.is_empty()
            && self.writers.by_id.values().any(sent_latest)
        {
            return false;
        }
        let ready = self.writers.by_id.iter_mut().filter_map(|(writer, entry)| {
            let size = entry.writer.ready(cx.now)?;
            (entry.producer == id).then_some((*writer, entry, size))
        });
        let Some((writer, entry, size)) = ready.min_by_key(|(_, entry, _)| entry.last_submission)
        else {
            return false;
        };
        let bytes = size.min(usize::try_from(contract.max_batch_bytes).unwrap_or(usize::MAX));
        if !producer.has_credit(contract, bytes) {
            return false;
        }
        let Some(batch) = entry.writer.pop() else {
            return false;
        };
        let encoded = entry.writer.encode(batch).and_then(|ipc| {
            let fits = ipc.len() <= bytes;
            let reason = "it exceeds the limit of the reopened producer";
            fits.then_some(ipc).ok_or_else(|| reason.to_owned())
        });
        match encoded {
            Ok(ipc) => {
                entry.last_submission =
                    producer.insert(contract, ipc, Owner::Writer(writer, batch));
                cx.log.counts.batches_sent = cx.log.counts.batches_sent.saturating_add(1);
            }
            Err(reason) => {
                let outcome = not_admitted(SubmissionRefusal::BatchTooLarge, &reason);
                self.writers.resolve(writer, batch, outcome);
            }
        }
        // The batch has left the buffer, which may have room for waiting rows now.
        if let Some(writer) = self.writers.get(writer) {
            writer.finish_calls(cx);
        }
        true
    }

    /// Applies each producer's state to its writers, and completes their calls.
    pub(super) fn update_writers(&mut self, cx: &mut Context) {
        for id in self.writers.by_id.keys().copied().collect::<Vec<_>>() {
            self.update_writer(cx, id);
            if let Some(writer) = self.writers.get(id) {
                writer.finish_calls(cx);
            }
        }
    }

    fn update_writer(&mut self, cx: &mut Context, id: WriterId) {
        let Some(entry) = self.writers.by_id.get_mut(&id) else {
            return;
        };
        let deadline = entry.deadline.take();
        let endpoint = self.by_id.get(&entry.producer);
        match endpoint.map_or(AttachState::Closed, |endpoint| endpoint.attach_state) {
            AttachState::Attached(_) => {}
            AttachState::Interrupted { .. } | AttachState::Restoring(_) => match deadline {
                Some(deadline) if deadline <= cx.now => {
                    let reason = "the producer could not be restored within the retry timeout";
                    self.writers.fail_unsent(id, Some(cx.now), reason);
                }
                _ if entry.writer.ready(cx.now).is_some() => {
                    entry.deadline = Some(deadline.unwrap_or(cx.deadline()));
                }
                _ => {}
            },
            AttachState::ReopenRequired(reason, _)
                if reason.is_restart() && entry.writer.options().reopen =>
            {
                if entry.writer.ready(cx.now).is_some() {
                    let producer = entry.producer;
                    self.reopen(cx, None, producer);
                }
            }
            AttachState::ReopenRequired(reason, refusal) => {
                self.writers.end(id, &reopen_error(reason, refusal));
            }
            AttachState::Closing { .. } | AttachState::Closed => {
                let error = Error::new(ErrorKind::Closed, "the producer was closed");
                self.writers.end(id, &error);
            }
        }
    }
}

//! Tracks producers and their outstanding submissions. Each admitted row holds a share of its
//! submission until every attached emitter has settled it. Each submission gets exactly one
//! outcome.

use std::collections::{BTreeMap, VecDeque};

use arrow_array::RecordBatch;
use nervix_wire::types::{
    ErrorClass, NodeRef, NoticeError, OutcomeUncertainty, ProcessingFailure, ProducerEndReason,
    SubmissionDisposition, SubmissionFailed, SubmissionNotAdmitted, SubmissionOutcomeUnknown,
    SubmissionRefusal,
};

use super::effects::Effect;
use super::emit::{REJECTED, TOO_LARGE};
use super::ids::{Now, Opener, ProducerId, Tag};
use super::ingest::VALIDATION;
use crate::plexus::ast::AckMode;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SubmissionId(u64);

/// A run of rows and their submission, or `None` if they are untracked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    pub submission: Option<SubmissionId>,
    pub rows: usize,
}

/// Appends a run, merging it with the previous one if they share a submission.
pub(crate) fn push_origin(origins: &mut Vec<Origin>, origin: Origin) {
    match origins.last_mut() {
        _ if origin.rows == 0 => (),
        Some(last) if last.submission == origin.submission => last.rows += origin.rows,
        _ => origins.push(origin),
    }
}

/// Returns the origins of `rows` rows starting at `start`.
pub(crate) fn slice_origins(origins: &[Origin], start: usize, rows: usize) -> Vec<Origin> {
    let mut sliced = Vec::new();
    let (mut offset, end) = (0, start + rows);
    for origin in origins {
        let (from, to) = (offset.max(start), (offset + origin.rows).min(end));
        if from < to {
            push_origin(
                &mut sliced,
                Origin {
                    rows: to - from,
                    ..*origin
                },
            );
        }
        offset += origin.rows;
    }
    sliced
}

/// Returns the origins of the given ascending row indices.
pub(crate) fn select_origins(origins: &[Origin], rows: &[usize]) -> Vec<Origin> {
    let mut selected = Vec::new();
    let mut end = 0;
    let mut taken = 0;
    for origin in origins {
        end += origin.rows;
        let rows = rows.partition_point(|row| *row < end) - taken;
        taken += rows;
        push_origin(&mut selected, Origin { rows, ..*origin });
    }
    selected
}

/// An ingestor's outstanding work, which includes the batches that wait for its window.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SourceCounts {
    pub outstanding_batches: u64,
    pub outstanding_bytes: u64,
    pub admitted_batches: u64,
}

/// A valid batch that holds credit but is not admitted yet.
#[derive(Debug, Clone)]
pub(crate) struct Queued {
    pub producer: ProducerId,
    pub tag: Tag,
    pub bytes: u64,
    pub batch: RecordBatch,
}

/// The state of one ingestor.
#[derive(Debug, Clone, Default)]
struct Source {
    counts: SourceCounts,
    in_window: u64,
    queue: VecDeque<Queued>,
}

#[derive(Debug, Clone)]
pub(crate) struct Producer {
    pub ingestor: String,
    pub opener: Opener,
    pub granted_batches: u64,
    pub granted_bytes: u64,
    pub max_batch_bytes: u64,
    pub outstanding_batches: u64,
    pub outstanding_bytes: u64,
    /// A close waits for the last outcome.
    pub draining: bool,
}

#[derive(Debug, Clone)]
struct Submission {
    ingestor: String,
    producer: ProducerId,
    tag: Tag,
    bytes: u64,
    /// Shares not settled yet.
    pending: u64,
    progress: Now,
    ack_timeout_nanos: u64,
}

impl Submission {
    fn deadline(&self) -> Now {
        self.progress.after(self.ack_timeout_nanos)
    }
}

/// Producers, submissions and their pending effects.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ledger {
    newest: u64,
    submissions: BTreeMap<SubmissionId, Submission>,
    producers: BTreeMap<ProducerId, Producer>,
    sources: BTreeMap<String, Source>,
    pub effects: Vec<Effect>,
}

pub(crate) fn not_admitted(refusal: SubmissionRefusal) -> SubmissionDisposition {
    SubmissionDisposition::SubmissionNotAdmitted(SubmissionNotAdmitted { refusal })
}

fn failed(failure: ProcessingFailure) -> SubmissionDisposition {
    SubmissionDisposition::SubmissionFailed(SubmissionFailed { failure })
}

fn unknown_outcome(cause: OutcomeUncertainty) -> SubmissionDisposition {
    SubmissionDisposition::SubmissionOutcomeUnknown(SubmissionOutcomeUnknown { cause })
}

fn count(rows: usize) -> u64 {
    u64::try_from(rows).unwrap_or(u64::MAX)
}

impl Ledger {
    // ---- producers

    pub(crate) fn add_producer(&mut self, id: ProducerId, producer: Producer) {
        self.producers.insert(id, producer);
    }

    pub(crate) fn producer(&self, id: ProducerId) -> Option<&Producer> {
        self.producers.get(&id)
    }

    pub(crate) fn producers(&self) -> impl Iterator<Item = (ProducerId, &Producer)> {
        self.producers.iter().map(|(id, producer)| (*id, producer))
    }

    pub(crate) fn ingestor_producers(&self, ingestor: &str) -> Vec<ProducerId> {
        self.producers()
            .filter(|(_, producer)| producer.ingestor == ingestor)
            .map(|(id, _)| id)
            .collect()
    }

    pub(crate) fn counts(&self, ingestor: &str) -> SourceCounts {
        self.sources
            .get(ingestor)
            .map_or_else(SourceCounts::default, |source| source.counts)
    }

    pub(crate) fn close_producer(&mut self, id: ProducerId) -> bool {
        let Some(producer) = self.producers.get_mut(&id) else {
            return false;
        };
        if producer.draining {
            return false;
        }
        producer.draining = true;
        self.finish_drained(id);
        true
    }

    fn finish_drained(&mut self, id: ProducerId) {
        let drained = self
            .producers
            .get(&id)
            .is_some_and(|producer| producer.draining && producer.outstanding_batches == 0);
        if drained {
            self.producers.remove(&id);
            self.effects.push(Effect::ProducerClosed { producer: id });
        }
    }

    /// Forgets a producer and its queued batches. Its admitted batches are still processed.
    pub(crate) fn abandon_producer(&mut self, id: ProducerId) {
        if let Some(producer) = self.producers.remove(&id) {
            for queued in self.dequeue_all(&producer.ingestor, id) {
                self.release(&producer.ingestor, id, queued.bytes);
            }
        }
    }

    /// Resolves a producer's outstanding submissions, then ends it.
    pub(crate) fn end_producer(
        &mut self,
        id: ProducerId,
        reason: ProducerEndReason,
        message: &str,
    ) {
        let cause = match reason {
            ProducerEndReason::OwnerLost => OutcomeUncertainty::OwnerLost,
            _ => OutcomeUncertainty::Interrupted,
        };
        let outstanding: Vec<SubmissionId> = self
            .submissions
            .iter()
            .filter(|(_, submission)| submission.producer == id)
            .map(|(id, _)| *id)
            .collect();
        for submission in outstanding {
            self.resolve(submission, unknown_outcome(cause), message);
        }
        self.refuse_queued(id, SubmissionRefusal::ProducerEnded, message);
        if self.producers.remove(&id).is_some() {
            self.effects.push(Effect::ProducerEnded {
                producer: id,
                reason,
                message: message.to_string(),
            });
        }
    }

    // ---- submissions

    pub(crate) fn answer(
        &mut self,
        producer: ProducerId,
        tag: Tag,
        disposition: SubmissionDisposition,
        message: impl Into<String>,
    ) {
        self.effects.push(Effect::Submission {
            producer,
            tag,
            disposition,
            message: message.into(),
        });
    }

    /// Queues a batch for the ingestor's window, and takes its credit.
    pub(crate) fn enqueue(&mut self, queued: Queued) {
        let Some(producer) = self.producers.get_mut(&queued.producer) else {
            return;
        };
        producer.outstanding_batches += 1;
        producer.outstanding_bytes += queued.bytes;
        let source = self.sources.entry(producer.ingestor.clone()).or_default();
        source.counts.outstanding_batches += 1;
        source.counts.outstanding_bytes += queued.bytes;
        source.queue.push_back(queued);
    }

    /// Admits an ingestor's oldest queued batch if its window allows. The submission has one share,
    /// which the caller releases after adding the rows' shares.
    pub(crate) fn admit(
        &mut self,
        now: Now,
        ingestor: &str,
        mode: AckMode,
    ) -> Option<(SubmissionId, RecordBatch)> {
        let source = self
            .sources
            .get_mut(ingestor)
            .filter(|source| source.in_window < mode.window.size())?;
        let queued = source.queue.pop_front()?;
        source.in_window += 1;
        source.counts.admitted_batches += 1;
        self.newest += 1;
        let id = SubmissionId(self.newest);
        self.submissions.insert(
            id,
            Submission {
                ingestor: ingestor.to_string(),
                producer: queued.producer,
                tag: queued.tag,
                bytes: queued.bytes,
                pending: 1,
                progress: now,
                ack_timeout_nanos: mode.ack_timeout_nanos,
            },
        );
        Some((id, queued.batch))
    }

    fn dequeue_all(&mut self, ingestor: &str, producer: ProducerId) -> VecDeque<Queued> {
        let Some(source) = self.sources.get_mut(ingestor) else {
            return VecDeque::new();
        };
        let (removed, kept) = std::mem::take(&mut source.queue)
            .into_iter()
            .partition(|queued| queued.producer == producer);
        source.queue = kept;
        removed
    }

    /// Refuses a producer's queued batches.
    pub(crate) fn refuse_queued(
        &mut self,
        id: ProducerId,
        refusal: SubmissionRefusal,
        message: &str,
    ) {
        let Some(ingestor) = self.producer(id).map(|producer| producer.ingestor.clone()) else {
            return;
        };
        for queued in self.dequeue_all(&ingestor, id) {
            self.release(&ingestor, id, queued.bytes);
            self.answer(id, queued.tag, not_admitted(refusal), message);
            self.finish_drained(id);
        }
    }

    /// Returns the credit of one batch.
    fn release(&mut self, ingestor: &str, producer: ProducerId, bytes: u64) {
        if let Some(Source { counts, .. }) = self.sources.get_mut(ingestor) {
            counts.outstanding_batches = counts.outstanding_batches.saturating_sub(1);
            counts.outstanding_bytes = counts.outstanding_bytes.saturating_sub(bytes);
        }
        if let Some(producer) = self.producers.get_mut(&producer) {
            producer.outstanding_batches = producer.outstanding_batches.saturating_sub(1);
            producer.outstanding_bytes = producer.outstanding_bytes.saturating_sub(bytes);
        }
    }

    /// Adds `times` shares for each row.
    pub(crate) fn add_shares(&mut self, origins: &[Origin], times: u64) {
        for origin in origins {
            if let Some(submission) = origin
                .submission
                .and_then(|id| self.submissions.get_mut(&id))
            {
                submission.pending += count(origin.rows) * times;
            }
        }
    }

    /// Releases one share for each row.
    pub(crate) fn acknowledge(&mut self, now: Now, origins: &[Origin]) {
        for origin in origins {
            let Some(id) = origin.submission else {
                continue;
            };
            let Some(submission) = self.submissions.get_mut(&id) else {
                continue;
            };
            submission.progress = now;
            submission.pending = submission.pending.saturating_sub(count(origin.rows));
            if submission.pending == 0 {
                self.resolve(id, SubmissionDisposition::SubmissionCompleted, "");
            }
        }
    }

    /// Fails the submissions of these rows.
    pub(crate) fn reject(&mut self, origins: &[Origin], message: &str) {
        for id in origins.iter().filter_map(|origin| origin.submission) {
            self.resolve(id, failed(ProcessingFailure::Rejected), message);
        }
    }

    /// Logs failed rows (ON MESSAGE ERROR LOG).
    pub(crate) fn log(&mut self, node: &NodeRef, code: &str, rows: usize, message: &str) {
        let class = match code {
            VALIDATION => ErrorClass::Validation,
            TOO_LARGE => ErrorClass::Limit,
            REJECTED => ErrorClass::Refused,
            _ => ErrorClass::Evaluation,
        };
        self.effects.push(Effect::Logged {
            message: format!("`{}`: rows that failed: {rows}: {message}", node.name),
            error: NoticeError {
                class,
                node: node.clone(),
            },
        });
    }

    /// Resolves the submissions of lost rows with an unknown outcome.
    pub(crate) fn mark_lost(&mut self, origins: &[Origin], message: &str) {
        for id in origins.iter().filter_map(|origin| origin.submission) {
            self.resolve(
                id,
                unknown_outcome(OutcomeUncertainty::Interrupted),
                message,
            );
        }
    }

    /// Restarts the ACK TIMEOUT of these rows' submissions.
    pub(crate) fn keep_alive(&mut self, now: Now, origins: &[Origin]) {
        for id in origins.iter().filter_map(|origin| origin.submission) {
            if let Some(submission) = self.submissions.get_mut(&id) {
                submission.progress = now;
            }
        }
    }

    /// Fails submissions that made no progress within the ACK TIMEOUT.
    pub(crate) fn expire(&mut self, now: Now) {
        self.time_out(|submission| submission.deadline() <= now);
    }

    /// Fails an ingestor's admitted submissions as timed out, and returns their count.
    pub(crate) fn expire_ingestor(&mut self, ingestor: &str) -> usize {
        self.time_out(|submission| submission.ingestor == ingestor)
    }

    fn time_out(&mut self, is_expired: impl Fn(&Submission) -> bool) -> usize {
        let expired: Vec<SubmissionId> = self
            .submissions
            .iter()
            .filter(|(_, submission)| is_expired(submission))
            .map(|(id, _)| *id)
            .collect();
        for id in &expired {
            self.resolve(
                *id,
                failed(ProcessingFailure::AckTimedOut),
                "the rows made no progress within the ingestor's ACK TIMEOUT",
            );
        }
        expired.len()
    }

    pub(crate) fn next_deadline(&self) -> Option<Now> {
        self.submissions.values().map(Submission::deadline).min()
    }

    fn resolve(&mut self, id: SubmissionId, disposition: SubmissionDisposition, message: &str) {
        let Some(submission) = self.submissions.remove(&id) else {
            return;
        };
        if let Some(source) = self.sources.get_mut(&submission.ingestor) {
            source.in_window = source.in_window.saturating_sub(1);
        }
        self.release(&submission.ingestor, submission.producer, submission.bytes);
        if self.producers.contains_key(&submission.producer) {
            self.answer(submission.producer, submission.tag, disposition, message);
            self.finish_drained(submission.producer);
        }
    }

    /// Resolves an ingestor's submissions and ends its producers.
    pub(crate) fn end_source(&mut self, ingestor: &str, reason: ProducerEndReason, message: &str) {
        for producer in self.ingestor_producers(ingestor) {
            self.end_producer(producer, reason, message);
        }
        // Submissions of abandoned producers.
        let remaining: Vec<SubmissionId> = self
            .submissions
            .iter()
            .filter(|(_, submission)| submission.ingestor == ingestor)
            .map(|(id, _)| *id)
            .collect();
        for id in remaining {
            self.resolve(
                id,
                unknown_outcome(OutcomeUncertainty::Interrupted),
                message,
            );
        }
        self.sources.remove(ingestor);
    }

    /// Whether every submission has its outcome.
    pub(crate) fn is_settled(&self) -> bool {
        self.submissions.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn queued(&self) -> impl Iterator<Item = &Queued> {
        self.sources.values().flat_map(|source| &source.queue)
    }

    /// Returns the total number of pending shares.
    #[cfg(test)]
    pub(crate) fn pending(&self) -> u64 {
        self.submissions
            .values()
            .map(|submission| submission.pending)
            .sum()
    }
}

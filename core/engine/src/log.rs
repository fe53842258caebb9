//! A session's bounded log buffer and statistics.

use std::collections::VecDeque;
use std::time::Duration;

use nervix_wire::types::{NoticeError, NoticeKind, NoticeLevel, ServerNotice};

use crate::api::{truncate_message, CallResult, Event, EventKind, Settlement, SubmissionResult};
use crate::ledger::{Counts, Warning};
use crate::time::Instant;

/// Shorter waits are routine, as during a relocation or a change of the graph.
pub(crate) const LOG_AFTER: Duration = Duration::from_secs(3);

/// The bound on unread records.
const MAX_RECORDS: usize = 1024;

/// A log record for the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// When the event happened.
    pub unix_millis: u64,
    pub level: NoticeLevel,
    /// Whether this is a server notice rather than a client message.
    pub notice: bool,
    pub message: String,
    /// The kind of notice, if the server reports it.
    pub kind: Option<NoticeKind>,
    pub error: Option<NoticeError>,
    /// The batches that a producer's warning is about.
    pub batches: Option<Counts>,
}

/// The retries of one request, which are logged once if they last.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    since: Option<Instant>,
    is_logged: bool,
}

impl Retries {
    /// Records a retry, and returns whether to log it.
    pub(crate) fn is_notable(&mut self, now: Instant) -> bool {
        let has_lasted = *self.since.get_or_insert(now) + LOG_AFTER <= now;
        has_lasted && !std::mem::replace(&mut self.is_logged, true)
    }
}

/// Cumulative session counters. They are never reset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    pub connections: u64,
    pub connections_lost: u64,
    pub commands: u64,
    pub events: u64,
    pub rows: u64,
    pub rows_dropped: u64,
    pub batches_sent: u64,
    pub batches_completed: u64,
    pub batches_failed: u64,
    pub batches_unknown: u64,
    pub deliveries: u64,
    pub settlements: u64,
    pub settlements_stale: u64,
    pub records_dropped: u64,
}

#[derive(Debug, Default)]
pub(crate) struct SessionLog {
    records: VecDeque<Record>,
    /// The records evicted since the last `take`.
    evicted: u64,
    /// The time of the input that the engine is handling.
    pub(crate) unix_millis: u64,
    pub(crate) counts: Stats,
}

impl SessionLog {
    pub(crate) fn info(&mut self, message: String) {
        self.record(NoticeLevel::Info, message, None);
    }

    pub(crate) fn warn(&mut self, message: String) {
        self.record(NoticeLevel::Warning, message, None);
    }

    pub(crate) fn warn_about_batches(&mut self, warning: Warning) {
        self.record(NoticeLevel::Warning, warning.message, Some(warning.counts));
    }

    pub(crate) fn notice(&mut self, notice: ServerNotice) {
        self.add(Record {
            unix_millis: self.unix_millis,
            level: notice.level,
            notice: true,
            message: notice.message,
            kind: notice.kind,
            error: notice.error,
            batches: None,
        });
    }

    fn record(&mut self, level: NoticeLevel, message: String, batches: Option<Counts>) {
        self.add(Record {
            unix_millis: self.unix_millis,
            level,
            notice: false,
            message,
            kind: None,
            error: None,
            batches,
        });
    }

    fn add(&mut self, mut record: Record) {
        if self.records.len() >= MAX_RECORDS {
            // Evict notices first, so that a flood of them cannot hide an outage.
            let oldest_notice = self.records.iter().position(|record| record.notice);
            self.records.remove(oldest_notice.unwrap_or(0));
            add(&mut self.evicted, 1);
            add(&mut self.counts.records_dropped, 1);
        }
        record.message = truncate_message(record.message);
        self.records.push_back(record);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(crate) fn take(&mut self) -> Vec<Record> {
        let mut records = std::mem::take(&mut self.records);
        if let evicted @ 1.. = std::mem::take(&mut self.evicted) {
            self.warn(format!(
                "dropped {evicted} log records that were not read in time"
            ));
            records.append(&mut self.records);
        }
        records.into()
    }

    /// Updates the counters for a completed call.
    pub(crate) fn count(&mut self, result: &CallResult) {
        let counts = &mut self.counts;
        let counter = match result {
            CallResult::Outcome(_) => &mut counts.commands,
            CallResult::Event(event) => return self.count_event(event),
            CallResult::Submitted(_) => &mut counts.batches_sent,
            CallResult::Delivery(delivery) if !delivery.arrival.is_counted => {
                &mut counts.deliveries
            }
            _ => return,
        };
        add(counter, 1);
    }

    pub(crate) fn count_event(&mut self, event: &Event) {
        if event.arrival.is_counted {
            return;
        }
        let counts = &mut self.counts;
        match &event.kind {
            EventKind::Rows(rows) => add(&mut counts.rows, rows.row_count()),
            EventKind::Overflow { dropped }
            | EventKind::DeliveryLost { rows: dropped }
            | EventKind::RowsSkipped { rows: dropped, .. } => {
                counts.rows_dropped = counts.rows_dropped.saturating_add(*dropped);
            }
            _ => {}
        }
        add(&mut counts.events, 1);
    }
}

impl Stats {
    /// Counts the server's reply to a settlement.
    pub(crate) fn count_settlement(&mut self, settlement: Settlement) {
        add(&mut self.settlements, 1);
        if settlement == Settlement::StaleReference {
            add(&mut self.settlements_stale, 1);
        }
    }

    /// Counts a batch's outcome.
    pub(crate) fn count_batch(&mut self, result: SubmissionResult) {
        let counter = match result {
            SubmissionResult::Completed => &mut self.batches_completed,
            SubmissionResult::OutcomeUnknown(_) => &mut self.batches_unknown,
            _ => &mut self.batches_failed,
        };
        add(counter, 1);
    }
}

fn add(count: &mut u64, amount: usize) {
    *count = count.saturating_add(u64::try_from(amount).unwrap_or(u64::MAX));
}

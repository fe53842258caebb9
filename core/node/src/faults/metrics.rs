//! Counters that tests can read and wait for.

use std::collections::{BTreeMap, HashMap, VecDeque};

use nervix_wire::types::{
    OutcomeUncertainty, ProcessingFailure, SubmissionDisposition, SubmissionRefusal,
};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{json, Map, Value};
use tokio::sync::watch;

/// History limits. The oldest entries are evicted first.
const SESSION_HISTORY_LEN: usize = 4096;
const REFERENCE_HISTORY_LEN: usize = 65_536;
const BATCH_HISTORY_LEN: usize = 65_536;

/// The direction of a frame, relative to the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Direction {
    In,
    Out,
}

/// How a session ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SessionEnd {
    /// The client half-closed.
    EndStream,
    /// The client reset the stream with this code.
    Reset(u32),
    /// The connection was lost.
    Lost(String),
    /// The node ended it.
    Server(String),
}

impl SessionEnd {
    fn kind(&self) -> &'static str {
        match self {
            Self::EndStream => "end_stream",
            Self::Reset(_) => "reset",
            Self::Lost(_) => "lost",
            Self::Server(_) => "server",
        }
    }

    fn detail(&self) -> Value {
        match self {
            Self::EndStream => Value::Null,
            Self::Reset(code) => json!(code),
            Self::Lost(detail) | Self::Server(detail) => json!(detail),
        }
    }
}

#[derive(Debug)]
struct SessionEntry {
    id: u64,
    node: String,
    user: String,
    end: Option<SessionEnd>,
}

/// The history of batches with identical content.
#[derive(Debug, Default)]
struct BatchEntry {
    bytes: usize,
    received: u64,
    /// The outcomes, in the order sent.
    outcomes: Vec<&'static str>,
}

impl BatchEntry {
    /// Whether every receipt so far has an outcome that permits an automatic resend.
    fn allows_resend(&self) -> bool {
        self.received == u64::try_from(self.outcomes.len()).unwrap_or(u64::MAX)
            && self
                .outcomes
                .iter()
                .all(|outcome| matches!(*outcome, "Suspended" | "Busy"))
    }
}

#[derive(Debug, Default)]
struct Batches {
    entries: HashMap<u64, BatchEntry>,
    order: VecDeque<u64>,
    received: u64,
    resent: u64,
    forbidden: u64,
}

/// Counts for the most recent references.
#[derive(Debug, Default)]
struct References {
    counts: BTreeMap<String, u64>,
    order: VecDeque<String>,
}

impl References {
    fn count(&mut self, reference: &str) {
        let count = self.counts.entry(reference.to_owned()).or_default();
        *count += 1;
        if *count > 1 {
            return;
        }
        self.order.push_back(reference.to_owned());
        if self.order.len() > REFERENCE_HISTORY_LEN {
            if let Some(oldest) = self.order.pop_front() {
                self.counts.remove(&oldest);
            }
        }
    }

    fn report(&self, filter: Option<&[String]>) -> Value {
        let Some(filter) = filter else {
            return json!(self.counts);
        };
        filter
            .iter()
            .filter_map(|reference| Some((reference.clone(), json!(self.counts.get(reference)?))))
            .collect::<Map<String, Value>>()
            .into()
    }
}

#[derive(Debug, Default)]
struct Totals {
    connections_opened: u64,
    connections_open: u64,
    connections_refused: u64,
    sessions_opened: u64,
    sessions_open: u64,
    ended: BTreeMap<&'static str, u64>,
    sessions: VecDeque<SessionEntry>,
    frames_in: BTreeMap<&'static str, u64>,
    frames_out: BTreeMap<&'static str, u64>,
    executed: References,
    applied: References,
    forbidden: BTreeMap<&'static str, u64>,
    violations: BTreeMap<&'static str, u64>,
    calls: BTreeMap<&'static str, u64>,
    unauthenticated: u64,
    unavailable: u64,
    subscriptions: u64,
    held: u64,
    blocked_publications: u64,
    published_rows: u64,
    clocks: u64,
    producers: u64,
    consumers: u64,
    parked_reads: u64,
    outstanding_batches: u64,
    batches: Batches,
}

/// The counters, with change notification.
#[derive(Debug)]
pub(crate) struct Counts {
    totals: Mutex<Totals>,
    changed: watch::Sender<u64>,
}

impl Default for Counts {
    fn default() -> Self {
        Self {
            totals: Mutex::new(Totals::default()),
            changed: watch::Sender::new(0),
        }
    }
}

impl Counts {
    fn change(&self, change: impl FnOnce(&mut Totals)) {
        change(&mut self.totals.lock());
        self.changed
            .send_modify(|version| *version = version.wrapping_add(1));
    }

    pub(crate) fn connection_opened(&self) {
        self.change(|totals| {
            totals.connections_opened += 1;
            totals.connections_open += 1;
        });
    }

    pub(crate) fn connection_closed(&self) {
        self.change(|totals| totals.connections_open = totals.connections_open.saturating_sub(1));
    }

    pub(crate) fn connection_refused(&self) {
        self.change(|totals| totals.connections_refused += 1);
    }

    pub(crate) fn session_opened(&self, id: u64, node: &str, user: &str) {
        self.change(|totals| {
            totals.sessions_opened += 1;
            totals.sessions_open += 1;
            if totals.sessions.len() >= SESSION_HISTORY_LEN {
                totals.sessions.pop_front();
            }
            totals.sessions.push_back(SessionEntry {
                id,
                node: node.to_owned(),
                user: user.to_owned(),
                end: None,
            });
        });
    }

    pub(crate) fn session_ended(&self, id: u64, end: SessionEnd) {
        self.change(|totals| {
            totals.sessions_open = totals.sessions_open.saturating_sub(1);
            *totals.ended.entry(end.kind()).or_default() += 1;
            if let Some(session) = totals.sessions.iter_mut().find(|session| session.id == id) {
                session.end = Some(end);
            }
        });
    }

    pub(crate) fn frame(&self, direction: Direction, kind: &'static str) {
        self.change(|totals| {
            let frames = match direction {
                Direction::In => &mut totals.frames_in,
                Direction::Out => &mut totals.frames_out,
            };
            *frames.entry(kind).or_default() += 1;
        });
    }

    pub(crate) fn count_execution(&self, reference: &str) {
        self.change(|totals| totals.executed.count(reference));
    }

    /// Counts a statement that a commit applied.
    pub(crate) fn count_applied(&self, reference: &str) {
        self.change(|totals| totals.applied.count(reference));
    }

    /// Counts a request that the session's open transaction forbids.
    pub(crate) fn count_forbidden(&self, kind: &'static str) {
        self.change(|totals| *totals.forbidden.entry(kind).or_default() += 1);
    }

    /// Counts a protocol violation by a client.
    pub(crate) fn count_violation(&self, kind: &'static str) {
        self.change(|totals| *totals.violations.entry(kind).or_default() += 1);
    }

    /// Counts an archive call.
    pub(crate) fn count_call(&self, kind: &'static str) {
        self.change(|totals| *totals.calls.entry(kind).or_default() += 1);
    }

    pub(crate) fn call_unauthenticated(&self) {
        self.change(|totals| totals.unauthenticated += 1);
    }

    pub(crate) fn call_unavailable(&self) {
        self.change(|totals| totals.unavailable += 1);
    }

    pub(crate) fn count_published(&self, rows: u64) {
        self.change(|totals| totals.published_rows = totals.published_rows.saturating_add(rows));
    }

    pub(crate) fn subscriptions(&self, open: usize) {
        self.change(|totals| totals.subscriptions = u64::try_from(open).unwrap_or(u64::MAX));
    }

    pub(crate) fn clocks(&self, followed: usize) {
        self.change(|totals| totals.clocks = u64::try_from(followed).unwrap_or(u64::MAX));
    }

    pub(crate) fn endpoints(&self, producers: usize, consumers: usize) {
        self.change(|totals| {
            totals.producers = u64::try_from(producers).unwrap_or(u64::MAX);
            totals.consumers = u64::try_from(consumers).unwrap_or(u64::MAX);
        });
    }

    /// Adjusts the number of reads waiting for a batch.
    pub(crate) fn adjust_parked_reads(&self, change: i64) {
        self.change(|totals| {
            totals.parked_reads = totals.parked_reads.saturating_add_signed(change);
        });
    }

    /// Adjusts the number of batches in flight.
    pub(crate) fn adjust_outstanding(&self, change: i64) {
        self.change(|totals| {
            totals.outstanding_batches = totals.outstanding_batches.saturating_add_signed(change);
        });
    }

    pub(crate) fn batch_received(&self, content: u64, bytes: usize) {
        self.change(|totals| {
            let batches = &mut totals.batches;
            batches.received += 1;
            let batch = batches.entries.entry(content).or_default();
            if batch.received == 0 {
                batches.order.push_back(content);
            } else {
                batches.resent += 1;
                batches.forbidden += u64::from(!batch.allows_resend());
            }
            batch.bytes = bytes;
            batch.received += 1;
            if batches.order.len() > BATCH_HISTORY_LEN {
                if let Some(oldest) = batches.order.pop_front() {
                    batches.entries.remove(&oldest);
                }
            }
        });
    }

    pub(crate) fn batch_concluded(&self, content: u64, disposition: &SubmissionDisposition) {
        self.change(|totals| {
            if let Some(batch) = totals.batches.entries.get_mut(&content) {
                batch.outcomes.push(outcome_name(disposition));
            }
        });
    }

    /// Counts a delayed request until the guard is dropped.
    pub(crate) fn track_delayed(&self) -> Gauge<'_> {
        Gauge::new(self, |totals| &mut totals.held)
    }

    /// Counts a publication that waits for a BLOCKING subscription, for as long as the guard lives.
    pub(crate) fn track_blocked(&self) -> Gauge<'_> {
        Gauge::new(self, |totals| &mut totals.blocked_publications)
    }

    /// Reports the counters. `references` limits the report to those and to open sessions.
    pub(crate) fn report(&self, references: Option<&[String]>) -> Value {
        let totals = self.totals.lock();
        let refusals = [
            ("unauthenticated", totals.unauthenticated),
            ("unavailable", totals.unavailable),
        ];
        let archive_calls = totals.calls.iter().map(|(kind, count)| (*kind, *count));
        let calls = refusals.into_iter().chain(archive_calls);
        let calls: serde_json::Map<String, Value> = calls
            .map(|(kind, count)| (kind.to_owned(), json!(count)))
            .collect();
        let sessions: Vec<Value> = totals
            .sessions
            .iter()
            .filter(|session| references.is_none() || session.end.is_none())
            .map(|session| {
                json!({
                    "id": session.id,
                    "node": session.node,
                    "user": session.user,
                    "ended": session.end.as_ref().map(SessionEnd::kind),
                    "detail": session.end.as_ref().map_or(Value::Null, SessionEnd::detail),
                })
            })
            .collect();
        json!({
            "connections": {
                "opened": totals.connections_opened,
                "open": totals.connections_open,
                "refused": totals.connections_refused,
            },
            "calls": calls,
            "sessions": {
                "opened": totals.sessions_opened,
                "open": totals.sessions_open,
                "ended": {
                    "end_stream": totals.ended.get("end_stream").unwrap_or(&0),
                    "reset": totals.ended.get("reset").unwrap_or(&0),
                    "lost": totals.ended.get("lost").unwrap_or(&0),
                    "server": totals.ended.get("server").unwrap_or(&0),
                },
                "list": sessions,
            },
            "frames": { "in": totals.frames_in, "out": totals.frames_out },
            "executed": totals.executed.report(references),
            "applied": totals.applied.report(references),
            "forbidden_in_transaction": totals.forbidden,
            "violations": totals.violations,
            "subscriptions": totals.subscriptions,
            "held": totals.held,
            "blocked_publications": totals.blocked_publications,
            "published_rows": totals.published_rows,
            "clocks": totals.clocks,
            "producers": totals.producers,
            "consumers": totals.consumers,
            "parked_reads": totals.parked_reads,
            "outstanding_batches": totals.outstanding_batches,
            "batches": {
                "received": totals.batches.received,
                "resent": totals.batches.resent,
                "forbidden_resends": totals.batches.forbidden,
                "contents": totals.batches.order.len(),
            },
        })
    }

    /// Reports each distinct batch and its outcomes, in order of first receipt.
    pub(crate) fn batches(&self) -> Value {
        let totals = self.totals.lock();
        let batches = &totals.batches;
        batches
            .order
            .iter()
            .filter_map(|content| Some((content, batches.entries.get(content)?)))
            .map(|(content, batch)| {
                json!({
                    "content": format!("{content:016x}"),
                    "bytes": batch.bytes,
                    "received": batch.received,
                    "outcomes": batch.outcomes,
                })
            })
            .collect()
    }

    fn value(&self, subject: &Subject) -> u64 {
        let totals = self.totals.lock();
        match subject {
            Subject::Sessions => totals.sessions_open,
            Subject::SessionsOpened => totals.sessions_opened,
            Subject::SessionsEnded => totals.ended.values().sum(),
            Subject::Connections => totals.connections_open,
            Subject::ConnectionsOpened => totals.connections_opened,
            Subject::ConnectionsRefused => totals.connections_refused,
            Subject::Unauthenticated => totals.unauthenticated,
            Subject::Unavailable => totals.unavailable,
            Subject::Subscriptions => totals.subscriptions,
            Subject::Held => totals.held,
            Subject::BlockedPublications => totals.blocked_publications,
            Subject::Clocks => totals.clocks,
            Subject::Producers => totals.producers,
            Subject::Consumers => totals.consumers,
            Subject::ParkedReads => totals.parked_reads,
            Subject::OutstandingBatches => totals.outstanding_batches,
            Subject::Batches => totals.batches.received,
            Subject::Frames(direction, kind) => {
                let frames = match direction {
                    Direction::In => &totals.frames_in,
                    Direction::Out => &totals.frames_out,
                };
                frames.get(kind.as_str()).copied().unwrap_or(0)
            }
            Subject::Ended(kind) => totals.ended.get(kind.as_str()).copied().unwrap_or(0),
            Subject::SessionEnded(id) => {
                let mut sessions = totals.sessions.iter();
                u64::from(sessions.any(|session| session.id == *id && session.end.is_some()))
            }
        }
    }

    /// Waits until all conditions hold at once. The caller applies the timeout.
    pub(crate) async fn wait(&self, conditions: &[Condition]) {
        let mut changed = self.changed.subscribe();
        loop {
            changed.borrow_and_update();
            if conditions
                .iter()
                .all(|condition| condition.is_met(self.value(&condition.subject)))
            {
                return;
            }
            if changed.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Returns an outcome's name in the control API.
fn outcome_name(disposition: &SubmissionDisposition) -> &'static str {
    match disposition {
        SubmissionDisposition::SubmissionCompleted => "Completed",
        SubmissionDisposition::SubmissionNotAdmitted(refused) => match refused.refusal {
            SubmissionRefusal::MalformedBatch => "MalformedBatch",
            SubmissionRefusal::UnexpectedMessage => "UnexpectedMessage",
            SubmissionRefusal::CompressedBatch => "CompressedBatch",
            SubmissionRefusal::SchemaMismatch => "SchemaMismatch",
            SubmissionRefusal::NotOneBatch => "NotOneBatch",
            SubmissionRefusal::TooManyRows => "TooManyRows",
            SubmissionRefusal::BatchTooLarge => "BatchTooLarge",
            SubmissionRefusal::InvalidData => "InvalidData",
            SubmissionRefusal::Suspended => "Suspended",
            SubmissionRefusal::Busy => "Busy",
            SubmissionRefusal::Draining => "Draining",
            SubmissionRefusal::ProducerEnded => "ProducerEnded",
            SubmissionRefusal::CreditExceeded => "CreditExceeded",
        },
        SubmissionDisposition::SubmissionFailed(failed) => match failed.failure {
            ProcessingFailure::AckTimedOut => "AckTimedOut",
            ProcessingFailure::Rejected => "Rejected",
        },
        SubmissionDisposition::SubmissionOutcomeUnknown(unknown) => match unknown.cause {
            OutcomeUncertainty::Interrupted => "Interrupted",
            OutcomeUncertainty::OwnerLost => "OwnerLost",
        },
    }
}

/// A guard that increments a counter until it is dropped.
pub(crate) struct Gauge<'a> {
    counts: &'a Counts,
    counter: fn(&mut Totals) -> &mut u64,
}

impl<'a> Gauge<'a> {
    fn new(counts: &'a Counts, counter: fn(&mut Totals) -> &mut u64) -> Self {
        counts.change(|totals| *counter(totals) += 1);
        Self { counts, counter }
    }
}

impl Drop for Gauge<'_> {
    fn drop(&mut self) {
        self.counts.change(|totals| {
            let count = (self.counter)(totals);
            *count = count.saturating_sub(1);
        });
    }
}

/// A counter that can be waited for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Subject {
    Sessions,
    SessionsOpened,
    SessionsEnded,
    Connections,
    ConnectionsOpened,
    ConnectionsRefused,
    Unauthenticated,
    Unavailable,
    Subscriptions,
    Held,
    BlockedPublications,
    Clocks,
    Producers,
    Consumers,
    ParkedReads,
    OutstandingBatches,
    Batches,
    Frames(Direction, String),
    Ended(String),
    /// Whether the session with this id has ended.
    SessionEnded(u64),
}

/// A minimum or exact value of a counter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Condition {
    pub subject: Subject,
    pub count: u64,
    pub exactly: bool,
}

impl Condition {
    fn is_met(&self, value: u64) -> bool {
        if self.exactly {
            value == self.count
        } else {
            value >= self.count
        }
    }

    /// Parses the body of `/wait`. Each counter maps to a minimum, to 0 for exactly none, or to
    /// `{"exactly": n}`. `frames` and `ended` nest counters by kind.
    pub(crate) fn parse_all(body: &Map<String, Value>) -> Result<Vec<Self>, String> {
        let mut conditions = Vec::new();
        for (name, value) in body {
            let subject = match name.as_str() {
                "sessions" => Subject::Sessions,
                "sessions_opened" => Subject::SessionsOpened,
                "sessions_ended" => Subject::SessionsEnded,
                "connections" => Subject::Connections,
                "connections_opened" => Subject::ConnectionsOpened,
                "connections_refused" => Subject::ConnectionsRefused,
                "unauthenticated" => Subject::Unauthenticated,
                "unavailable" => Subject::Unavailable,
                "subscriptions" => Subject::Subscriptions,
                "held" => Subject::Held,
                "blocked_publications" => Subject::BlockedPublications,
                "clocks" => Subject::Clocks,
                "producers" => Subject::Producers,
                "consumers" => Subject::Consumers,
                "parked_reads" => Subject::ParkedReads,
                "outstanding_batches" => Subject::OutstandingBatches,
                "batches" => Subject::Batches,
                "frames" => {
                    for (direction, kinds) in object(name, value)? {
                        let direction = match direction.as_str() {
                            "in" => Direction::In,
                            "out" => Direction::Out,
                            other => {
                                return Err(format!("`frames` has `in` and `out`, not `{other}`"))
                            }
                        };
                        for (kind, count) in object("frames", kinds)? {
                            conditions.push(Self::parse(
                                Subject::Frames(direction, kind.clone()),
                                kind,
                                count,
                            )?);
                        }
                    }
                    continue;
                }
                "session_over" => {
                    let id = value
                        .as_u64()
                        .ok_or("`session_over` must be the number of a session")?;
                    conditions.push(Self {
                        subject: Subject::SessionEnded(id),
                        count: 1,
                        exactly: false,
                    });
                    continue;
                }
                "ended" => {
                    for (kind, count) in object(name, value)? {
                        conditions.push(Self::parse(Subject::Ended(kind.clone()), kind, count)?);
                    }
                    continue;
                }
                other => return Err(format!("`{other}` cannot be waited for")),
            };
            conditions.push(Self::parse(subject, name, value)?);
        }
        if conditions.is_empty() {
            return Err("name at least one count to wait for".to_owned());
        }
        Ok(conditions)
    }

    fn parse(subject: Subject, name: &str, value: &Value) -> Result<Self, String> {
        let invalid = || format!("`{name}` must be a count or {{\"exactly\": count}}");
        if let Some(count) = value.as_u64() {
            return Ok(Self {
                subject,
                count,
                exactly: count == 0,
            });
        }
        let count = value
            .get("exactly")
            .and_then(Value::as_u64)
            .ok_or_else(invalid)?;
        Ok(Self {
            subject,
            count,
            exactly: true,
        })
    }
}

fn object<'a>(name: &str, value: &'a Value) -> Result<&'a Map<String, Value>, String> {
    value
        .as_object()
        .ok_or_else(|| format!("`{name}` must be an object of counts by kind"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn conditions(body: Value) -> Result<Vec<Condition>, String> {
        Condition::parse_all(body.as_object().unwrap())
    }

    #[test]
    fn keeps_newest_references() {
        let counts = Counts::default();
        for number in 0..REFERENCE_HISTORY_LEN + 10 {
            let reference = format!("{number:08}");
            counts.count_execution(&reference);
            counts.count_applied(&reference);
            counts.count_applied(&reference);
        }
        let newest = format!("{:08}", REFERENCE_HISTORY_LEN + 9);
        let report = counts.report(None);
        let filtered_report = counts.report(Some(&[newest.clone(), "00000009".to_owned()]));
        for (kind, times) in [("executed", 1), ("applied", 2)] {
            let by_reference = report.get(kind).and_then(Value::as_object).unwrap();
            assert_eq!(by_reference.len(), REFERENCE_HISTORY_LEN);
            assert!(!by_reference.contains_key("00000009"));
            assert_eq!(by_reference.get(&newest).unwrap(), times);
            assert_eq!(filtered_report.get(kind).unwrap(), &json!({&newest: times}));
        }
    }

    #[test]
    fn filtered_report_lists_open_sessions() {
        let counts = Counts::default();
        for id in 1..=3 {
            counts.session_opened(id, "node-1", "ann");
        }
        counts.session_ended(2, SessionEnd::EndStream);
        let session_ids = |report: Value| -> Vec<u64> {
            let list = report.pointer("/sessions/list").and_then(Value::as_array);
            list.unwrap()
                .iter()
                .filter_map(|session| session.get("id")?.as_u64())
                .collect()
        };
        assert_eq!(session_ids(counts.report(None)), [1, 2, 3]);
        assert_eq!(session_ids(counts.report(Some(&[]))), [1, 3]);
    }

    #[test]
    fn parses_conditions() {
        assert_eq!(
            conditions(json!({"sessions": 2, "frames": {"in": {"CommandRequest": 1}}}))
                .unwrap()
                .len(),
            2
        );
        assert!(
            conditions(json!({"sessions": 0}))
                .unwrap()
                .first()
                .unwrap()
                .exactly
        );
        assert!(
            conditions(json!({"sessions": {"exactly": 1}}))
                .unwrap()
                .first()
                .unwrap()
                .exactly
        );
        for body in [
            json!({}),
            json!({"moons": 1}),
            json!({"sessions": "two"}),
            json!({"frames": {"up": {}}}),
            json!({"session_over": {"exactly": 1}}),
        ] {
            assert!(conditions(body).is_err());
        }
    }

    // rule: X-7
    #[test]
    fn counts_session_ends_by_kind() {
        let counts = Counts::default();
        for (id, end) in [
            (1, SessionEnd::EndStream),
            (2, SessionEnd::Reset(8)),
            (3, SessionEnd::Lost("gone".to_owned())),
            (4, SessionEnd::Server("cut".to_owned())),
        ] {
            counts.session_opened(id, "node-1", "default");
            counts.session_ended(id, end);
        }
        let report = counts.report(None);
        let ended = report.pointer("/sessions/ended").unwrap();
        assert_eq!(
            ended,
            &json!({"end_stream": 1, "reset": 1, "lost": 1, "server": 1})
        );
        assert_eq!(report.pointer("/sessions/open").unwrap(), 0);
    }

    #[tokio::test]
    async fn wait_returns_at_count() {
        let counts = std::sync::Arc::new(Counts::default());
        let waiting = tokio::spawn({
            let counts = counts.clone();
            async move { counts.wait(&conditions(json!({"held": 1})).unwrap()).await }
        });
        tokio::task::yield_now().await;
        let guard = counts.track_delayed();
        waiting.await.unwrap();
        drop(guard);
        counts.wait(&conditions(json!({"held": 0})).unwrap()).await;
    }
}

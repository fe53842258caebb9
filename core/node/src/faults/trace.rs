//! An ordered trace of frames, injected faults, deliveries and settlements.

use std::collections::VecDeque;

use nervix_wire::types::{ClientRequest, EmitterBatchDecision, EmitterSettlement};
use parking_lot::Mutex;
use serde_json::{json, Map, Value};

use crate::faults::metrics::Direction;
use crate::faults::When;

/// The oldest entries are evicted beyond this number.
const MAX_ENTRIES: usize = 65_536;

/// The details that identify a request in the trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RequestDetails {
    Nothing,
    /// The name of a domain, transaction, endpoint or subscription.
    Name(String),
    Command {
        reference: String,
        position: Option<u64>,
    },
}

impl RequestDetails {
    pub(crate) fn request(request: &ClientRequest) -> Self {
        let name = match request {
            ClientRequest::CommandRequest(command) => {
                return Self::Command {
                    reference: command.execution_reference.clone(),
                    position: command.expected_transaction_position,
                }
            }
            ClientRequest::AttachTransactionRequest(attach) => &attach.transaction_id,
            ClientRequest::SubscribeRequest(subscribe) => &subscribe.statement,
            ClientRequest::UnsubscribeRequest(unsubscribe) => &unsubscribe.subscription,
            ClientRequest::AttachDomainClockRequest(attach) => &attach.domain,
            ClientRequest::DetachDomainClockRequest(detach) => &detach.domain,
            ClientRequest::OpenIngestorRequest(open) => &open.ingestor,
            ClientRequest::OpenEmitterRequest(open) => &open.emitter,
            _ => return Self::Nothing,
        };
        Self::Name(name.clone())
    }
}

/// A fault that a frame triggered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    Cut,
    LeaderMoved,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    /// A frame was decoded or written.
    Frame {
        direction: Direction,
        kind: &'static str,
        details: RequestDetails,
    },
    Fault {
        fault: FaultKind,
        direction: Direction,
        kind: &'static str,
        when: When,
    },
    /// A batch was delivered to a consumer.
    Delivered {
        identity: [u8; 16],
        reference: [u8; 16],
    },
    Settled {
        reference: [u8; 16],
        decision: EmitterBatchDecision,
        settlement: EmitterSettlement,
    },
}

#[derive(Debug, Default)]
struct Entries {
    /// The count of evicted entries, which is also the number of the oldest remaining one.
    evicted: u64,
    events: VecDeque<(u64, Event)>,
}

#[derive(Debug, Default)]
pub(crate) struct Trace {
    entries: Mutex<Entries>,
}

impl Trace {
    /// Records an event.
    pub(crate) fn record(&self, session: u64, event: Event) {
        let mut entries = self.entries.lock();
        if entries.events.len() >= MAX_ENTRIES {
            entries.events.pop_front();
            entries.evicted = entries.evicted.saturating_add(1);
        }
        entries.events.push_back((session, event));
    }

    /// Reports the entries from `since` onward, and the next entry's number.
    pub(crate) fn report(&self, since: u64) -> Value {
        let entries = self.entries.lock();
        let skipped = usize::try_from(since.saturating_sub(entries.evicted)).unwrap_or(usize::MAX);
        let mut number = entries.evicted;
        let mut reported = Vec::new();
        for (index, (session, event)) in entries.events.iter().enumerate() {
            if index >= skipped {
                reported.push(entry_to_json(number, *session, event));
            }
            number = number.saturating_add(1);
        }
        json!({ "next": number, "entries": reported })
    }
}

fn direction_name(direction: Direction) -> &'static str {
    match direction {
        Direction::In => "in",
        Direction::Out => "out",
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn entry_to_json(number: u64, session: u64, event: &Event) -> Value {
    let mut entry = Map::new();
    let mut put = |name: &str, value: Value| {
        entry.insert(name.to_owned(), value);
    };
    put("number", json!(number));
    put("session", json!(session));
    match event {
        Event::Frame {
            direction,
            kind,
            details,
        } => {
            put("what", json!("frame"));
            put("direction", json!(direction_name(*direction)));
            put("kind", json!(kind));
            match details {
                RequestDetails::Nothing => {}
                RequestDetails::Name(name) => put("name", json!(name)),
                RequestDetails::Command {
                    reference,
                    position,
                } => {
                    put("reference", json!(reference));
                    put("position", json!(position));
                }
            }
        }
        Event::Fault {
            fault,
            direction,
            kind,
            when,
        } => {
            let label = match fault {
                FaultKind::Cut => "cut",
                FaultKind::LeaderMoved => "leader",
            };
            let when = match when {
                When::Before => "before",
                When::After => "after",
            };
            put("what", json!(label));
            put("direction", json!(direction_name(*direction)));
            put("kind", json!(kind));
            put("when", json!(when));
        }
        Event::Delivered {
            identity,
            reference,
        } => {
            put("what", json!("delivered"));
            put("identity", json!(hex(identity)));
            put("reference", json!(hex(reference)));
        }
        Event::Settled {
            reference,
            decision,
            settlement,
        } => {
            put("what", json!("settled"));
            put("reference", json!(hex(reference)));
            put("decision", json!(format!("{decision:?}")));
            put("settlement", json!(format!("{settlement:?}")));
        }
    }
    Value::Object(entry)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::indexing_slicing)]
    use super::*;

    fn frame(kind: &'static str) -> Event {
        Event::Frame {
            direction: Direction::Out,
            kind,
            details: RequestDetails::Nothing,
        }
    }

    #[test]
    fn reports_entries_since() {
        let trace = Trace::default();
        for kind in ["LeadershipObserved", "DomainsObserved", "CommandOutcome"] {
            trace.record(4, frame(kind));
        }
        let report = trace.report(2);
        assert_eq!(report["next"], 3);
        assert_eq!(
            report["entries"],
            json!([{
                "number": 2, "session": 4, "what": "frame",
                "direction": "out", "kind": "CommandOutcome"
            }])
        );
        assert_eq!(trace.report(7)["entries"], json!([]));
    }

    #[test]
    fn eviction_preserves_numbers() {
        let trace = Trace::default();
        for _ in 0..=MAX_ENTRIES {
            trace.record(1, frame("DomainsObserved"));
        }
        let report = trace.report(0);
        assert_eq!(report["next"], MAX_ENTRIES + 1);
        let entries = report["entries"].as_array().unwrap();
        assert_eq!(entries.len(), MAX_ENTRIES);
        assert_eq!(entries.first().unwrap()["number"], 1);
    }
}

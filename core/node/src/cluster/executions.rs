//! Execution records, which map a reference to its command and outcome.

use std::collections::{HashMap, HashSet};

use nervix_wire::types::{
    CommandOutcome, ExecutionReferenceConflictKind, TransactionPreviewIdentity,
};

/// How far a client's clock may be ahead of the cluster's.
const FUTURE_TOLERANCE_MILLIS: i64 = 5 * 60 * 1000;
/// Insertions between sweeps of expired records.
const INSERTS_PER_SWEEP: usize = 1024;
const MAX_REFERENCE_BYTES: usize = 128;

/// The parts of a command that must be identical in a retry.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Content {
    pub query: String,
    pub domain: Option<String>,
    pub owner: String,
    pub position: Option<u64>,
    pub preview: Option<TransactionPreviewIdentity>,
}

impl Content {
    fn conflict_with(&self, repeated: &Self) -> Option<ExecutionReferenceConflictKind> {
        if self.owner != repeated.owner {
            Some(ExecutionReferenceConflictKind::Owner)
        } else if self.query != repeated.query || self.preview != repeated.preview {
            Some(ExecutionReferenceConflictKind::Content)
        } else if self.domain != repeated.domain {
            Some(ExecutionReferenceConflictKind::Domain)
        } else if self.position != repeated.position {
            Some(ExecutionReferenceConflictKind::Position)
        } else {
            None
        }
    }
}

/// The result of looking up a reference.
#[derive(Debug)]
pub(crate) enum Admission {
    New,
    Recovered(Box<CommandOutcome>),
    Conflict(ExecutionReferenceConflictKind),
    Expired,
    /// The reference cannot stand for a command, for this reason.
    Invalid(&'static str),
}

#[derive(Debug)]
struct Record {
    content: Content,
    recorded_at: i64,
    outcome: CommandOutcome,
}

#[derive(Debug)]
pub(crate) struct Records {
    validity_nanos: i64,
    records: HashMap<String, Record>,
    reclaimed: HashSet<String>,
    added_since_sweep: usize,
}

impl Records {
    pub(crate) fn new(validity_nanos: i64) -> Self {
        Self {
            validity_nanos,
            records: HashMap::new(),
            reclaimed: HashSet::new(),
            added_since_sweep: 0,
        }
    }

    /// Looks up a reference. Records age by `now`, the node's clock. A new reference is checked
    /// against `machine_now`, because the client created it from system time.
    pub(crate) fn admit(
        &mut self,
        now: i64,
        machine_now: i64,
        reference: &str,
        content: &Content,
    ) -> Admission {
        let Some(created_millis) = uuid_v7_millis(reference) else {
            return Admission::Invalid("the execution reference of this command must be a UUIDv7");
        };
        if let Some(record) = self.records.get(reference) {
            if now.saturating_sub(record.recorded_at) <= self.validity_nanos {
                return match record.content.conflict_with(content) {
                    Some(kind) => Admission::Conflict(kind),
                    None => Admission::Recovered(Box::new(record.outcome.clone())),
                };
            }
            self.expire(reference);
        }
        if self.reclaimed.contains(reference) {
            return Admission::Expired;
        }
        let age_millis = (machine_now / 1_000_000).saturating_sub(created_millis);
        if age_millis < -FUTURE_TOLERANCE_MILLIS {
            return Admission::Invalid(
                "the execution reference is more than five minutes ahead of the cluster's clock",
            );
        }
        if age_millis > self.validity_nanos / 1_000_000 {
            return Admission::Expired;
        }
        Admission::New
    }

    pub(crate) fn record(
        &mut self,
        now: i64,
        reference: &str,
        content: Content,
        outcome: CommandOutcome,
    ) {
        self.added_since_sweep += 1;
        if self.added_since_sweep >= INSERTS_PER_SWEEP {
            self.sweep(now);
        }
        self.records.insert(
            reference.to_owned(),
            Record {
                content,
                recorded_at: now,
                outcome,
            },
        );
    }

    pub(crate) fn outcome_mut(&mut self, reference: &str) -> Option<&mut CommandOutcome> {
        Some(&mut self.records.get_mut(reference)?.outcome)
    }

    /// Whether a recorded reference has expired.
    pub(crate) fn is_expired(&self, now: i64, reference: &str) -> bool {
        self.reclaimed.contains(reference)
            || self
                .records
                .get(reference)
                .is_some_and(|record| now.saturating_sub(record.recorded_at) > self.validity_nanos)
    }

    pub(crate) fn validity_nanos(&self) -> i64 {
        self.validity_nanos
    }

    /// Expires a record early. Returns false if there is none.
    pub(crate) fn expire(&mut self, reference: &str) -> bool {
        let existed = self.records.remove(reference).is_some();
        if existed {
            self.reclaimed.insert(reference.to_owned());
        }
        existed
    }

    pub(crate) fn expire_all(&mut self) -> usize {
        let count = self.records.len();
        self.reclaimed
            .extend(self.records.drain().map(|(reference, _)| reference));
        count
    }

    fn sweep(&mut self, now: i64) {
        self.added_since_sweep = 0;
        let validity = self.validity_nanos;
        let reclaimed = &mut self.reclaimed;
        self.records.retain(|reference, record| {
            let keep = now.saturating_sub(record.recorded_at) <= validity;
            if !keep {
                reclaimed.insert(reference.clone());
            }
            keep
        });
    }
}

/// Whether a reference is well formed.
pub(crate) fn is_reference(reference: &str) -> bool {
    (1..=MAX_REFERENCE_BYTES).contains(&reference.len())
        && reference
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'))
}

/// Returns a UUIDv7's timestamp in Unix milliseconds, or `None` for any other string.
fn uuid_v7_millis(reference: &str) -> Option<i64> {
    if reference.len() != 36 {
        return None;
    }
    let mut digits = 0_u128;
    for (index, byte) in reference.bytes().enumerate() {
        if matches!(index, 8 | 13 | 18 | 23) {
            if byte != b'-' {
                return None;
            }
            continue;
        }
        let digit = char::from(byte).to_digit(16)?;
        digits = (digits << 4) | u128::from(digit);
    }
    let version = (digits >> 76) & 0xf;
    let variant = (digits >> 62) & 0x3;
    (version == 7 && variant == 2).then(|| i64::try_from(digits >> 80).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;
    use nervix_wire::types::{CommandCompleted, CommandDisposition};

    const NOW: i64 = 1_700_000_000_000_000_000;
    const MINUTE: i64 = 60 * 1_000_000_000;

    fn reference(nanos: i64, tail: u64) -> String {
        let millis = nanos / 1_000_000;
        format!(
            "{:08x}-{:04x}-7000-8000-{tail:012x}",
            millis >> 16,
            millis & 0xffff
        )
    }

    fn content() -> Content {
        Content {
            query: "START;".to_owned(),
            domain: Some("d".to_owned()),
            owner: "default".to_owned(),
            position: None,
            preview: None,
        }
    }

    fn outcome(reference: &str) -> CommandOutcome {
        CommandOutcome::plain(
            reference,
            CommandDisposition::CommandCompleted(CommandCompleted {
                already_existed: false,
            }),
            "done",
        )
    }

    fn records() -> (Records, String) {
        let mut records = Records::new(15 * MINUTE);
        let reference = reference(NOW, 1);
        assert!(matches!(
            records.admit(NOW, NOW, &reference, &content()),
            Admission::New
        ));
        records.record(NOW, &reference, content(), outcome(&reference));
        (records, reference)
    }

    // rule: E-1
    #[test]
    fn validates_reference_syntax() {
        assert!(is_reference("a-Z_0."));
        assert!(is_reference(&"x".repeat(128)));
        for invalid_reference in ["", "a b", "é", "a/b", &"x".repeat(129)] {
            assert!(!is_reference(invalid_reference), "{invalid_reference}");
        }
    }

    // rule: E-1
    #[test]
    fn requires_uuid_v7() {
        let mut records = Records::new(15 * MINUTE);
        for invalid_reference in [
            "read-1".to_owned(),
            "018bcfe5-6800-4000-8000-000000000001".to_owned(),
            "018bcfe5-6800-7000-c000-000000000001".to_owned(),
            "018bcfe5x6800-7000-8000-000000000001".to_owned(),
            reference(NOW + 6 * MINUTE, 1),
        ] {
            let admission = records.admit(NOW, NOW, &invalid_reference, &content());
            assert!(
                matches!(admission, Admission::Invalid(_)),
                "{invalid_reference}"
            );
        }
        let admission = records.admit(NOW, NOW, &reference(NOW + 4 * MINUTE, 1), &content());
        assert!(matches!(admission, Admission::New));
        assert_eq!(uuid_v7_millis(&reference(NOW, 1)), Some(NOW / 1_000_000));
    }

    // rule: E-3, E-8
    #[test]
    fn retry_recovers_outcome() {
        let (mut records, reference) = records();
        match records.admit(NOW + 14 * MINUTE, NOW, &reference, &content()) {
            Admission::Recovered(recovered) => assert_eq!(recovered.message, "done"),
            other => panic!("{other:?}"),
        }
    }

    // rule: E-2, E-6
    #[test]
    fn changed_content_conflicts() {
        let (mut records, reference) = records();
        let cases = [
            (
                ExecutionReferenceConflictKind::Content,
                Content {
                    query: "STOP;".to_owned(),
                    ..content()
                },
            ),
            (
                ExecutionReferenceConflictKind::Domain,
                Content {
                    domain: None,
                    ..content()
                },
            ),
            (
                ExecutionReferenceConflictKind::Owner,
                Content {
                    owner: "ann".to_owned(),
                    ..content()
                },
            ),
            (
                ExecutionReferenceConflictKind::Position,
                Content {
                    position: Some(0),
                    ..content()
                },
            ),
        ];
        for (expected, repeated) in cases {
            match records.admit(NOW, NOW, &reference, &repeated) {
                Admission::Conflict(kind) => assert_eq!(kind, expected),
                other => panic!("{other:?}"),
            }
        }
    }

    // rule: E-4
    #[test]
    fn old_references_expire() {
        let (mut records, recorded) = records();
        let later_time = NOW + 16 * MINUTE;
        assert!(matches!(
            records.admit(later_time, NOW, &recorded, &content()),
            Admission::Expired
        ));
        assert!(matches!(
            records.admit(later_time, NOW, &recorded, &content()),
            Admission::Expired
        ));
        assert!(matches!(
            records.admit(NOW, later_time, &reference(NOW, 2), &content()),
            Admission::Expired
        ));
        assert!(matches!(
            records.admit(later_time, NOW, &reference(NOW, 3), &content()),
            Admission::New
        ));
        assert!(!records.expire("unknown"));
    }
}

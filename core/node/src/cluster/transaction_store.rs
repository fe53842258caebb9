//! Transactions, their owners and their session bindings.

use std::collections::{BTreeMap, HashMap};

use nervix_wire::types::{
    Fingerprint, TransactionFailed, TransactionImpactReport, TransactionInspected,
    TransactionOperation, TransactionOperationAdmission, TransactionPreviewIdentity,
    TransactionState, TransactionStatus,
};
use nervix_wire::ProtocolVersion;
use serde_json::{json, Value};

use crate::cluster::impact::{self, report};

/// The holder after an injected takeover. No real session has this id.
pub(crate) const HIDDEN_SESSION: u64 = 0;

/// One accepted statement.
#[derive(Debug, Clone)]
pub(crate) struct Operation {
    /// The reference of the command that appended it.
    pub reference: String,
    pub statement: String,
    pub operation: TransactionOperation,
    /// The protocol version of the session that appended it.
    pub protocol: ProtocolVersion,
}

impl Operation {
    /// Returns whether it creates, alters or drops a model. Consecutive model changes form one
    /// step.
    pub(crate) fn changes_model(&self) -> bool {
        matches!(
            self.operation,
            TransactionOperation::CreateConfigurationOperation(_)
                | TransactionOperation::AlterConfigurationOperation(_)
                | TransactionOperation::DropConfigurationOperation(_)
        )
    }
}

/// Splits operations into execution steps, each with the number of its first operation.
pub(crate) fn steps(operations: &[Operation]) -> impl Iterator<Item = (u64, &[Operation])> {
    let mut next = 1_u64;
    operations
        .chunk_by(|a, b| a.changes_model() && b.changes_model())
        .map(move |step| {
            let first = next;
            next = next.saturating_add(number(step.len()));
            (first, step)
        })
}

/// The result of planning a transaction against its domain.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// A hash of the domain's state at the time.
    pub basis: [u8; 32],
    /// Why a commit would fail.
    pub failure: Option<TransactionFailed>,
}

#[derive(Debug)]
pub(crate) struct Transaction {
    pub id: String,
    pub owner: String,
    pub domain: String,
    pub operations: Vec<Operation>,
    /// As of the last append, inspection or commit.
    pub plan: Plan,
    state: TransactionState,
    applied: u64,
    /// The time of the last activity.
    last_active_at: i64,
    finished_at: Option<i64>,
}

fn number(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

impl Transaction {
    pub(crate) fn is_open(&self) -> bool {
        self.state == TransactionState::TransactionOpen
    }

    pub(crate) fn position(&self) -> u64 {
        number(self.operations.len())
    }

    pub(crate) fn status(&self) -> TransactionStatus {
        TransactionStatus {
            transaction_id: self.id.clone(),
            domain: self.domain.clone(),
            state: self.state.clone(),
            accepted_operations: self.position(),
            applied_operations: self.applied,
        }
    }

    pub(crate) fn state_name(&self) -> &'static str {
        match self.state {
            TransactionState::TransactionOpen => "OPEN",
            TransactionState::TransactionCommitting => "COMMITTING",
            TransactionState::TransactionCommitted => "COMMITTED",
            TransactionState::TransactionFailed(_) => "FAILED",
            TransactionState::TransactionReverted => "REVERTED",
            TransactionState::TransactionExpired => "EXPIRED",
        }
    }

    /// Returns the identity of the current preview.
    pub(crate) fn preview(&self) -> TransactionPreviewIdentity {
        let mut basis = blake3::Hasher::new();
        basis.update(&self.plan.basis);
        for operation in &self.operations {
            let text = operation.statement.as_bytes();
            basis.update(&number(text.len()).to_le_bytes());
            basis.update(text);
        }
        TransactionPreviewIdentity {
            transaction_id: self.id.clone(),
            position: self.position(),
            planning_basis: Fingerprint {
                bytes: *basis.finalize().as_bytes(),
            },
        }
    }

    /// Returns the latest operation's number and the resulting preview.
    pub(crate) fn admission(&self) -> TransactionOperationAdmission {
        TransactionOperationAdmission {
            operation: self.position(),
            preview: self.preview(),
        }
    }

    pub(crate) fn append(&mut self, now: i64, operation: Operation) {
        self.operations.push(operation);
        self.last_active_at = now;
    }

    pub(crate) fn touch(&mut self, now: i64) {
        self.last_active_at = now;
    }

    fn finish(&mut self, now: i64, state: TransactionState) {
        self.state = state;
        self.finished_at = Some(now);
    }

    pub(crate) fn commit(&mut self, now: i64) {
        self.applied = self.position();
        self.finish(now, TransactionState::TransactionCommitted);
    }

    pub(crate) fn fail(&mut self, now: i64, failed: TransactionFailed) {
        self.finish(now, TransactionState::TransactionFailed(failed));
    }

    pub(crate) fn revert(&mut self, now: i64) {
        self.finish(now, TransactionState::TransactionReverted);
    }

    pub(crate) fn report(&self) -> TransactionImpactReport {
        let committed = self.state == TransactionState::TransactionCommitted;
        report(
            &self.domain,
            self.preview(),
            &self.operations,
            self.plan.failure.as_ref(),
            committed,
        )
    }

    pub(crate) fn inspect(&self, operation: Option<u64>) -> TransactionInspected {
        TransactionInspected {
            transaction: self.status(),
            operation,
            report: self.report(),
        }
    }

    /// Returns the text of DESCRIBE TRANSACTION, for all operations or only one.
    pub(crate) fn describe(&self, operation_filter: Option<u64>) -> String {
        let (accepted, applied) = (self.position(), self.applied);
        let pending = accepted.saturating_sub(applied);
        let mut lines = vec![
            format!("transaction: {}", self.id),
            format!("domain: {}", self.domain),
            format!("state: {}", self.state_name()),
            format!("operations: {accepted} accepted, {applied} applied, {pending} pending"),
        ];
        match &self.plan.failure {
            None => lines.push("report: COMPLETE".to_owned()),
            Some(failure) => lines.push(format!(
                "report: INCOMPLETE\n- kind=PLANNING operation={} {}",
                failure.failing_operation, failure.error
            )),
        }
        let basis = blake3::Hash::from_bytes(self.preview().planning_basis.bytes);
        lines.push(format!("planning basis: {basis}"));
        lines.extend(impact::describe(
            &self.operations,
            operation_filter,
            applied > 0,
        ));
        lines.join("\n")
    }
}

/// Returns the impact report of uncommitted operations.
pub(crate) fn plan(domain: &str, operations: Vec<Operation>) -> TransactionImpactReport {
    let planned = Transaction {
        id: String::new(),
        owner: String::new(),
        domain: domain.to_owned(),
        operations,
        state: TransactionState::TransactionOpen,
        plan: Plan::default(),
        applied: 0,
        last_active_at: 0,
        finished_at: None,
    };
    planned.report()
}

/// A session's binding to a transaction, which the client may not have learned yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Binding {
    Bound(String),
    /// Reported to each command until the session reattaches.
    Detached(String),
    /// Reported to the session's next command.
    TakenOver(String),
}

impl Binding {
    pub(crate) fn id(&self) -> &str {
        match self {
            Self::Bound(id) | Self::Detached(id) | Self::TakenOver(id) => id,
        }
    }
}

/// The result of an attach.
#[derive(Debug)]
pub(crate) enum Attach {
    Attached(TransactionStatus),
    Finished(TransactionStatus),
    Refused(String),
}

#[derive(Debug)]
pub(crate) struct Transactions {
    idle_nanos: i64,
    /// How long a finished transaction is retained.
    retention_nanos: i64,
    newest: u64,
    all: BTreeMap<String, Transaction>,
    bindings: HashMap<u64, Binding>,
}

impl Transactions {
    pub(crate) fn new(idle_nanos: i64, retention_nanos: i64) -> Self {
        Self {
            idle_nanos,
            retention_nanos,
            newest: 0,
            all: BTreeMap::new(),
            bindings: HashMap::new(),
        }
    }

    /// Expires idle transactions and removes old finished ones. Call it before any lookup.
    pub(crate) fn sweep(&mut self, now: i64) {
        for transaction in self.all.values_mut() {
            let due = transaction.last_active_at.saturating_add(self.idle_nanos);
            if transaction.is_open() && due <= now {
                transaction.finish(due, TransactionState::TransactionExpired);
            }
        }
        let retention = self.retention_nanos;
        self.all.retain(|_, transaction| {
            transaction
                .finished_at
                .is_none_or(|ended_at| now.saturating_sub(ended_at) <= retention)
        });
    }

    pub(crate) fn begin(&mut self, now: i64, session: u64, owner: &str, domain: &str) -> String {
        self.newest = self.newest.saturating_add(1);
        let id = format!("transaction-{}", self.newest);
        self.all.insert(
            id.clone(),
            Transaction {
                id: id.clone(),
                owner: owner.to_owned(),
                domain: domain.to_owned(),
                operations: Vec::new(),
                state: TransactionState::TransactionOpen,
                plan: Plan::default(),
                applied: 0,
                last_active_at: now,
                finished_at: None,
            },
        );
        self.bindings.insert(session, Binding::Bound(id.clone()));
        id
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Transaction> {
        self.all.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: &str) -> Option<&mut Transaction> {
        self.all.get_mut(id)
    }

    pub(crate) fn binding(&self, session: u64) -> Option<&Binding> {
        self.bindings.get(&session)
    }

    pub(crate) fn unbind(&mut self, session: u64) {
        self.bindings.remove(&session);
    }

    /// The open transaction that a session holds.
    pub(crate) fn current(&self, session: u64) -> Option<&Transaction> {
        match self.bindings.get(&session)? {
            Binding::Bound(id) => self.all.get(id).filter(|transaction| transaction.is_open()),
            Binding::Detached(_) | Binding::TakenOver(_) => None,
        }
    }

    fn holder(&self, id: &str) -> Option<u64> {
        self.bindings
            .iter()
            .find(|(_, binding)| matches!(binding, Binding::Bound(bound) if bound == id))
            .map(|(session, _)| *session)
    }

    /// Attaches a transaction to a session, taking it over if necessary.
    pub(crate) fn attach(&mut self, now: i64, session: u64, owner: &str, id: &str) -> Attach {
        if let Some(current) = self.current(session).filter(|current| current.id != id) {
            return Attach::Refused(format!("the session holds {} already", current.id));
        }
        let refusal = match self.all.get_mut(id) {
            None => Some(format!("there is no transaction `{id}`")),
            Some(found) if found.owner != owner => {
                Some(format!("transaction `{id}` is another user's"))
            }
            Some(found) if !found.is_open() => {
                let status = found.status();
                self.unbind(session);
                return Attach::Finished(status);
            }
            Some(found) => {
                found.touch(now);
                None
            }
        };
        if let Some(refusal) = refusal {
            self.unbind(session);
            return Attach::Refused(refusal);
        }
        self.take_over(session, id);
        match self.all.get(id) {
            Some(found) => Attach::Attached(found.status()),
            None => Attach::Refused(format!("there is no transaction `{id}`")),
        }
    }

    /// Binds a transaction to a session and marks its other bindings as taken over.
    pub(crate) fn take_over(&mut self, session: u64, id: &str) {
        for (other, binding) in &mut self.bindings {
            if *other != session && binding.id() == id {
                *binding = Binding::TakenOver(id.to_owned());
            }
        }
        self.bindings.insert(session, Binding::Bound(id.to_owned()));
    }

    /// Records a detached binding for a session that recovered an earlier session's BEGIN.
    pub(crate) fn bind_detached(&mut self, session: u64, id: &str) {
        let open = self.all.get(id).is_some_and(Transaction::is_open);
        if open && !self.bindings.contains_key(&session) && self.holder(id).is_none() {
            self.bindings
                .insert(session, Binding::Detached(id.to_owned()));
        }
    }

    /// Removes a session. A clean close reverts its open transaction.
    pub(crate) fn close(&mut self, now: i64, session: u64, is_clean: bool) {
        if let Some(Binding::Bound(id)) = self.bindings.remove(&session) {
            if let Some(transaction) = self.all.get_mut(&id) {
                if is_clean && transaction.is_open() {
                    transaction.revert(now);
                }
            }
        }
    }

    pub(crate) fn detach(&mut self, id: &str) -> bool {
        let Some(holder) = self.holder(id) else {
            return false;
        };
        self.bindings
            .insert(holder, Binding::Detached(id.to_owned()));
        true
    }

    /// Detaches all transactions, because bindings do not survive a leader change.
    pub(crate) fn detach_all(&mut self) {
        for binding in self.bindings.values_mut() {
            if let Binding::Bound(id) = binding {
                *binding = Binding::Detached(id.clone());
            }
        }
    }

    pub(crate) fn expire(&mut self, now: i64, id: &str) -> bool {
        match self.all.get_mut(id) {
            Some(transaction) if transaction.is_open() => {
                transaction.finish(now, TransactionState::TransactionExpired);
                true
            }
            _ => false,
        }
    }

    pub(crate) fn only_open(&self) -> Option<String> {
        let mut open = self
            .all
            .values()
            .filter(|transaction| transaction.is_open());
        match (open.next(), open.next()) {
            (Some(only), None) => Some(only.id.clone()),
            _ => None,
        }
    }

    /// Formats one line per transaction.
    pub(crate) fn show(&self) -> String {
        let lines: Vec<String> = self
            .all
            .values()
            .map(|transaction| {
                format!(
                    "{}: domain {}, owner {}, {}, accepted {}, applied {}",
                    transaction.id,
                    transaction.domain,
                    transaction.owner,
                    transaction.state_name(),
                    transaction.position(),
                    transaction.applied
                )
            })
            .collect();
        lines.join("\n")
    }

    /// Lists the transactions for the control endpoint.
    pub(crate) fn list(&self) -> Vec<Value> {
        self.all
            .values()
            .map(|transaction| {
                let operations: Vec<Value> = transaction
                    .operations
                    .iter()
                    .map(|operation| {
                        let Operation {
                            reference,
                            statement,
                            ..
                        } = operation;
                        json!({ "reference": reference, "statement": statement })
                    })
                    .collect();
                json!({
                    "id": transaction.id,
                    "domain": transaction.domain,
                    "owner": transaction.owner,
                    "state": transaction.state_name(),
                    "accepted": transaction.position(),
                    "applied": transaction.applied,
                    "session": self.holder(&transaction.id),
                    "operations": operations,
                })
            })
            .collect()
    }
}

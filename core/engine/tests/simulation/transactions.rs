//! Simulated transactions and execution records.

use nervix_engine::ConnId;
use nervix_wire::types::*;

use crate::cluster::{Answer, Cluster, FaultRates, Record};
use crate::common::frames::*;
use crate::common::invariants::verb;
use crate::common::Rng;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Holder {
    Unbound,
    Session(ConnId),
    /// Another client took it over.
    OtherClient,
}

#[derive(Debug)]
pub(crate) struct Transaction {
    pub id: String,
    pub domain: String,
    pub state: TransactionState,
    /// The references of what was appended, in order.
    pub operations: Vec<String>,
    pub holder: Holder,
    basis: u8,
}

impl Transaction {
    pub(crate) fn is_open(&self) -> bool {
        self.state == TransactionState::TransactionOpen
    }

    pub(crate) fn is_held(&self) -> bool {
        self.is_open() && matches!(self.holder, Holder::Session(_))
    }

    fn status(&self) -> TransactionStatus {
        TransactionStatus {
            transaction_id: self.id.clone(),
            domain: self.domain.clone(),
            state: self.state.clone(),
            accepted_operations: self.operations.len() as u64,
            applied_operations: 0,
        }
    }

    fn preview(&self) -> TransactionPreviewIdentity {
        preview(&self.id, self.operations.len() as u64, self.basis)
    }
}

fn executed(reference: &str, disposition: CommandDisposition, message: &str) -> ReplyBody {
    outcome(reference, OutcomeOrigin::Executed, disposition, message)
}

fn completed_disposition() -> CommandDisposition {
    CommandDisposition::CommandCompleted(CommandCompleted {
        already_existed: false,
    })
}

impl Cluster {
    fn bound_transaction(&self, conn: ConnId) -> Option<&Transaction> {
        let id = self.sessions.get(&conn)?.transaction.as_ref()?;
        let active = &self.transactions[id];
        (active.holder == Holder::Session(conn)).then_some(active)
    }

    fn bind(&mut self, conn: ConnId, id: &str) {
        for session in self.sessions.values_mut() {
            if session.transaction.as_deref() == Some(id) {
                session.transaction = None;
            }
        }
        if let Some(session) = self.sessions.get_mut(&conn) {
            session.transaction = Some(id.to_owned());
            self.transactions.get_mut(id).unwrap().holder = Holder::Session(conn);
        }
    }

    pub(crate) fn unbind(&mut self, conn: ConnId) {
        for transaction in self.transactions.values_mut() {
            if transaction.holder == Holder::Session(conn) {
                transaction.holder = Holder::Unbound;
            }
        }
    }

    fn finish(&mut self, id: &str, state: TransactionState) {
        let transaction = self.transactions.get_mut(id).unwrap();
        assert!(transaction.is_open());
        transaction.state = state;
        transaction.holder = Holder::Unbound;
        for session in self.sessions.values_mut() {
            if session.transaction.as_deref() == Some(id) {
                session.transaction = None;
            }
        }
    }

    fn apply(&mut self, id: &str) {
        for reference in self.transactions[id].operations.clone() {
            let record = self.records.get_mut(&reference).unwrap();
            record.effects += 1;
            assert_eq!(record.effects, 1, "an operation applied twice");
        }
    }

    /// Expires the transactions that no session of this client holds.
    pub(crate) fn expire_transactions(&mut self) {
        let orphans = self.transactions.values();
        let orphans = orphans.filter(|transaction| transaction.is_open() && !transaction.is_held());
        let orphans: Vec<String> = orphans.map(|transaction| transaction.id.clone()).collect();
        for id in orphans {
            self.finish(&id, TransactionState::TransactionExpired);
        }
    }

    /// Injects a random transaction fault.
    pub(crate) fn disturb_transaction(&mut self, rng: &mut Rng) {
        let open: Vec<String> = self
            .transactions
            .values()
            .filter(|transaction| transaction.is_open())
            .map(|transaction| transaction.id.clone())
            .collect();
        if open.is_empty() {
            return;
        }
        let id = &open[rng.index(open.len())];
        match rng.within(0, 10) {
            0 => {
                let holder = self.transactions[id].holder.clone();
                self.finish(id, TransactionState::TransactionExpired);
                // The session may stay bound until it is notified.
                if let (Holder::Session(conn), true) = (holder, rng.chance(50.0)) {
                    self.sessions.get_mut(&conn).unwrap().transaction = Some(id.clone());
                }
            }
            1 => {
                let transaction = self.transactions.get_mut(id).unwrap();
                transaction.holder = Holder::OtherClient;
            }
            _ => {
                let transaction = self.transactions.get_mut(id).unwrap();
                transaction.basis = transaction.basis.wrapping_add(1);
            }
        }
    }

    pub(crate) fn attach_transaction(
        &mut self,
        rng: &mut Rng,
        odds: &FaultRates,
        conn: ConnId,
        id: &str,
    ) -> Answer {
        let node = self.sessions[&conn].node;
        if !self.leads(node) {
            let leader = self.nodes[node].view.filter(|leader| *leader != node);
            let uri = leader.map(crate::cluster::uri);
            return Answer::now(transaction_attach_redirect(uri.as_deref()));
        }
        let transaction = &self.transactions[id];
        if !transaction.is_open() {
            return Answer::now(transaction_finished(transaction.status()));
        }
        if rng.chance(odds.not_opened / 5.0) {
            return Answer::now(transaction_attach_failed());
        }
        self.bind(conn, id);
        Answer::now(transaction_attached(self.transactions[id].status()))
    }

    /// Serves a command.
    pub(crate) fn command(
        &mut self,
        rng: &mut Rng,
        odds: &FaultRates,
        now: u64,
        conn: ConnId,
        command: CommandRequest,
    ) -> Answer {
        let node = self.sessions[&conn].node;
        let reference = command.execution_reference.clone();
        if verb(&command.query) == "SHOW" {
            let message = format!("outcome of {reference}");
            return Answer::now(executed(&reference, completed_disposition(), &message));
        }
        if !self.leads(node) {
            let leader = self.nodes[node].view.filter(|leader| *leader != node);
            let leader_endpoints = leader.map(|leader| {
                let uri = crate::cluster::uri(leader);
                endpoints("leader", (!rng.chance(10.0)).then_some(uri.as_str()))
            });
            return Answer::now(redirect(&reference, leader_endpoints));
        }
        let recovered = self.records.contains_key(&reference);
        if !recovered {
            if let Some(refusal) = self.execute(rng, odds, now, conn, &command) {
                return Answer::now(refusal);
            }
        }
        let record = &self.records[&reference];
        assert_eq!(record.request, command, "a repetition that differs (E-2)");
        let is_applying = record.done_at > now;
        if rng.chance(odds.unknown) || (is_applying && rng.chance(30.0)) {
            return Answer::now(unknown(&reference));
        }
        if rng.chance(odds.too_large) {
            return Answer::now(rejected(RequestRejection::ReplyTooLarge));
        }
        let delay = record.done_at.saturating_sub(now);
        let mut body = record.body.clone();
        let begun_transaction = record.begun_transaction.clone();
        if let (ReplyBody::CommandOutcome(outcome), true) = (&mut body, recovered) {
            outcome.origin = OutcomeOrigin::Recovered;
            // A recovered outcome carries either the original status or the current one.
            let omit_status = verb(&command.query) != "BEGIN" && rng.chance(50.0);
            if !omit_status {
                outcome.transaction = self.bound_transaction(conn).map(Transaction::status);
            }
            // A recovered BEGIN may or may not bind the requesting session.
            if let (Some(id), None) = (&begun_transaction, &outcome.transaction) {
                let open = self.transactions[id].is_open();
                let free = self.transactions[id].holder != Holder::OtherClient;
                if open && free && rng.chance(40.0) {
                    self.bind(conn, id);
                    outcome.transaction = self.bound_transaction(conn).map(Transaction::status);
                } else if free && rng.chance(80.0) {
                    outcome.transaction = Some(self.transactions[id].status());
                }
            }
        }
        Answer {
            body: Some(body),
            delay,
        }
    }

    fn record(&mut self, command: &CommandRequest, body: ReplyBody, effects: u32, done_at: u64) {
        let record = Record {
            request: command.clone(),
            effects,
            body,
            done_at,
            begun_transaction: None,
        };
        let before = self
            .records
            .insert(command.execution_reference.clone(), record);
        assert!(before.is_none());
    }

    /// Admits a command and records its outcome, or refuses it without a record.
    fn execute(
        &mut self,
        rng: &mut Rng,
        odds: &FaultRates,
        now: u64,
        conn: ConnId,
        command: &CommandRequest,
    ) -> Option<ReplyBody> {
        let reference = command.execution_reference.as_str();
        let message = format!("outcome of {reference}");
        let verb = verb(&command.query);
        let bound = self.sessions[&conn].transaction.clone();
        let duration = if rng.chance(30.0) {
            rng.within(0, 3_000_000_000)
        } else {
            0
        };
        let fails = rng.chance(20.0);
        if let Some(id) = bound
            .as_ref()
            .filter(|_| self.bound_transaction(conn).is_none())
        {
            // Taken over behind its back.
            let id = id.clone();
            self.sessions.get_mut(&conn).unwrap().transaction = None;
            if !self.transactions[&id].is_open() {
                let failure = command_failed(reference, &message);
                let body = bound_to(failure, &self.transactions[&id]);
                self.record(command, body, 0, now);
                return None;
            }
            let takeover = TransactionTakenOver { transaction_id: id };
            let disposition = CommandDisposition::TransactionTakenOver(takeover);
            return Some(executed(reference, disposition, "taken over"));
        }
        let Some(position) = command.expected_transaction_position else {
            let is_refused = bound.is_some() || matches!(&*verb, "COMMIT" | "REVERT");
            let mut body = if is_refused || fails {
                command_failed(reference, &message)
            } else {
                executed(reference, completed_disposition(), &message)
            };
            let mut begun_transaction = None;
            if verb == "BEGIN" && !is_refused && !fails {
                let id = format!("t{}", self.transactions.len());
                let transaction = Transaction {
                    id: id.clone(),
                    domain: command.domain.clone().unwrap(),
                    state: TransactionState::TransactionOpen,
                    operations: Vec::new(),
                    holder: Holder::Unbound,
                    basis: 0,
                };
                self.transactions.insert(id.clone(), transaction);
                self.bind(conn, &id);
                begun_transaction = Some(id);
            }
            if let ReplyBody::CommandOutcome(outcome) = &mut body {
                outcome.transaction = self.bound_transaction(conn).map(Transaction::status);
                outcome.backup = (verb == "BACKUP" && !is_refused && !fails).then(backup_summary);
            }
            let effects = u32::from(!is_refused);
            self.record(command, body, effects, now + duration);
            self.records.get_mut(reference).unwrap().begun_transaction = begun_transaction;
            return None;
        };
        let original_transaction = self.original_transaction[reference].clone();
        let original_transaction =
            original_transaction.expect("a position outside a transaction (X-2)");
        let Some(id) = bound else {
            let transaction = &self.transactions[&original_transaction];
            if transaction.is_open() && transaction.holder == Holder::OtherClient {
                let takeover = TransactionTakenOver {
                    transaction_id: original_transaction,
                };
                let disposition = CommandDisposition::TransactionTakenOver(takeover);
                return Some(executed(reference, disposition, "taken over"));
            }
            if transaction.is_open() {
                return Some(detached(reference, &original_transaction));
            }
            self.record(command, command_failed(reference, &message), 0, now);
            return None;
        };
        let transaction = &self.transactions[&id];
        let accepted = transaction.operations.len() as u64;
        if position != accepted {
            let conflict = ExecutionReferenceConflict {
                conflict: ExecutionReferenceConflictKind::Position,
            };
            let disposition = CommandDisposition::ExecutionReferenceConflict(conflict);
            return Some(bound_to(
                executed(reference, disposition, "another position"),
                transaction,
            ));
        }
        assert_eq!(
            original_transaction, id,
            "a command of one transaction in another: {command:?}"
        );
        if command.domain.as_ref() != Some(&transaction.domain) {
            let body = bound_to(command_failed(reference, &message), transaction);
            self.record(command, body, 0, now);
            return None;
        }
        match &*verb {
            "COMMIT" => {
                let current = transaction.preview();
                match &command.expected_preview {
                    Some(expected) if *expected != current => {
                        let stale_preview = PreviewStale {
                            expected: expected.clone(),
                            current,
                        };
                        let disposition = CommandDisposition::PreviewStale(stale_preview);
                        return Some(bound_to(
                            executed(reference, disposition, "stale"),
                            transaction,
                        ));
                    }
                    _ => {}
                }
                let (state, body) = if fails {
                    let failure = TransactionFailed {
                        failing_operation: 1,
                        error: "no".into(),
                    };
                    (
                        TransactionState::TransactionFailed(failure),
                        command_failed(reference, &message),
                    )
                } else {
                    self.apply(&id);
                    (
                        TransactionState::TransactionCommitted,
                        executed(reference, completed_disposition(), &message),
                    )
                };
                self.finish(&id, state);
                let body = bound_to(body, &self.transactions[&id]);
                self.record(command, body, u32::from(!fails), now + duration);
            }
            "BEGIN" => {
                let body = bound_to(command_failed(reference, &message), transaction);
                self.record(command, body, 0, now);
            }
            "REVERT" => {
                self.finish(&id, TransactionState::TransactionReverted);
                let mut body = executed(reference, completed_disposition(), &message);
                if rng.chance(50.0) {
                    body = bound_to(body, &self.transactions[&id]);
                }
                self.record(command, body, 1, now + duration);
            }
            _ if fails || rng.chance(odds.not_opened / 10.0) => {
                let body = bound_to(command_failed(reference, &message), transaction);
                self.record(command, body, 0, now);
            }
            _ => {
                let transaction = self.transactions.get_mut(&id).unwrap();
                transaction.operations.push(reference.to_owned());
                let mut body = bound_to(
                    executed(reference, completed_disposition(), &message),
                    transaction,
                );
                if let ReplyBody::CommandOutcome(outcome) = &mut body {
                    outcome.transaction_admission = Some(TransactionOperationAdmission {
                        operation: transaction.operations.len() as u64,
                        preview: transaction.preview(),
                    });
                }
                self.record(command, body, 0, now + duration);
            }
        }
        None
    }
}

fn bound_to(body: ReplyBody, transaction: &Transaction) -> ReplyBody {
    bound(body, transaction.status())
}

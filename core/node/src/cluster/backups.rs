//! Taking backups and retaining their archives for download.

use std::sync::Arc;

use nervix_wire::types::{
    BackupArchiveHolder, BackupArchiveSummary, BackupCut, BackupCutKind, BackupDomainSummary,
    BackupDownloadFailed, BackupDownloadFailure, BackupDownloadPart, BackupResources,
    CommandCompleted, CommandDisposition, CommandOutcome, CommandRequest, Fingerprint,
};
use nervix_wire::ProtocolVersion;
use tokio::task::block_in_place;

use super::transactions::leader_redirect;
use super::{endpoints, recorded_outcome, redirect, Cluster, State};
use crate::archive::spool::Spool;
use crate::cluster::executions::{is_reference, Content};
use crate::cluster::session::Session;
use crate::graph::backup_format::{Backup, DomainBackup};
use crate::plexus::ast::{BackupScope, Cut, Statement};
use crate::plexus::lex::without_strings;
use crate::plexus::parse::parse;
use crate::plexus::split;

/// An archive awaiting download.
pub(super) struct RetainedBackup {
    pub node: usize,
    owner: String,
    archive: Arc<Spool>,
}

pub(super) fn completed() -> CommandDisposition {
    CommandDisposition::CommandCompleted(CommandCompleted {
        already_existed: false,
    })
}

pub(super) fn number(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

fn summarize(domain: &DomainBackup, revision: u64, cut: Cut, now: i64) -> BackupDomainSummary {
    let kind = match cut {
        Cut::WithoutState => BackupCutKind::ConfigurationOnly,
        _ if !domain.running => BackupCutKind::Stopped,
        Cut::WithoutPause => BackupCutKind::Live,
        Cut::Paused { .. } => BackupCutKind::Quiesced,
    };
    let paused = (kind == BackupCutKind::Quiesced).then_some(now);
    let sections = domain.sections();
    BackupDomainSummary {
        domain: domain.name.clone(),
        revision,
        cut: BackupCut {
            kind,
            engaged_at: paused,
            released_at: paused,
            buffered_records: 0,
            buffered_bytes: 0,
            dropped_records: 0,
            rejected_records: 0,
        },
        sections: sections.count,
        section_bytes: sections.bytes,
    }
}

impl Cluster {
    // ---- backups

    /// Executes a lone BACKUP. Returns `None` for other commands, or during a transaction.
    pub(super) fn backup(
        &self,
        session: &Session,
        request: &CommandRequest,
        statements: &[split::Statement<'_>],
    ) -> Option<CommandOutcome> {
        let [only_statement] = statements else {
            return None;
        };
        let statement = parse(only_statement.text).ok()?;
        if !matches!(statement, Statement::Backup { .. })
            || request.expected_transaction_position.is_some()
            || self.state.lock().transactions.binding(session.id).is_some()
        {
            return None;
        }
        Some(block_in_place(|| {
            self.take_backup(session, request, &statement)
        }))
    }

    fn take_backup(
        &self,
        session: &Session,
        request: &CommandRequest,
        statement: &Statement,
    ) -> CommandOutcome {
        let _guard = self.archive_lock.lock();
        let reference = request.execution_reference.as_str();
        let content = Content {
            // A retry may name a different file.
            query: without_strings(&statement.to_string()),
            domain: request.domain.clone(),
            owner: session.user.clone(),
            position: None,
            preview: None,
        };
        let captured = {
            let mut state = self.state.lock();
            if state.leader != Some(session.node) {
                return redirect(&state, reference);
            }
            if let Some(outcome) = recorded_outcome(&mut state, reference, &content) {
                return outcome;
            }
            self.capture(&state, request.domain.as_deref(), statement)
        };
        // Resources may be large, so copy them outside the state lock.
        let written = captured.and_then(|(backup, summary)| {
            let archive = backup.write().map_err(|error| error.to_string())?;
            Ok((archive, summary))
        });
        let mut state = self.state.lock();
        let now = state.clock.now();
        let outcome = match written {
            Err(message) => {
                CommandOutcome::plain(reference, CommandDisposition::RequestFailed, message)
            }
            Ok((archive, mut summary)) => {
                summary.total_bytes = archive.bytes;
                summary.digest.bytes = archive.digest;
                summary.retained_until = now.saturating_add(state.records.validity_nanos());
                let State {
                    records, backups, ..
                } = &mut *state;
                backups.retain(|reference, _| !records.is_expired(now, reference));
                let retained = RetainedBackup {
                    node: session.node,
                    owner: session.user.clone(),
                    archive: Arc::new(archive),
                };
                backups.insert(reference.to_owned(), retained);
                let message = format!("the backup has {} bytes", summary.total_bytes);
                CommandOutcome {
                    backup: Some(summary),
                    ..CommandOutcome::plain(reference, completed(), message)
                }
            }
        };
        self.counts.count_execution(reference);
        let recorded = outcome.clone();
        state.records.record(now, reference, content, recorded);
        outcome
    }

    fn capture(
        &self,
        state: &State,
        selected: Option<&str>,
        statement: &Statement,
    ) -> Result<(Backup, BackupArchiveSummary), String> {
        let Statement::Backup {
            scope,
            resources,
            cut,
            ..
        } = statement
        else {
            return Err("expected a BACKUP statement".to_owned());
        };
        let (names, users) = match scope {
            BackupScope::Cluster => {
                let domains = state.world.domains().into_iter();
                let names: Vec<String> = domains.map(|domain| domain.domain).collect();
                (names, Some(self.accounts.lock().clone()))
            }
            BackupScope::Domain(name) => {
                let name = name.as_ref().map(|name| name.text.as_str()).or(selected);
                let name = name.ok_or("BACKUP DOMAIN names no domain, and none is selected")?;
                (vec![name.to_owned()], None)
            }
        };
        let now = state.clock.now();
        let mut domains = Vec::new();
        let mut summaries = Vec::new();
        for name in names {
            let (domain, revision) = state
                .world
                .capture(&name, *resources)
                .ok_or_else(|| state.world.unknown_domain_message(&name))?;
            summaries.push(summarize(&domain, revision, *cut, now));
            domains.push(domain);
        }
        let summary = BackupArchiveSummary {
            total_bytes: 0,
            digest: Fingerprint { bytes: [0; 32] },
            captured_at: now,
            retained_until: now,
            resources: if *resources {
                BackupResources::Included
            } else {
                BackupResources::Omitted
            },
            users: users.as_ref().map(|users| number(users.len())),
            domains: summaries,
        };
        let backup = Backup {
            captured_at: now,
            users,
            domains,
        };
        Ok((backup, summary))
    }

    /// Returns the archive for a reference, or the reply that refuses its download.
    pub(crate) fn retained_backup(
        &self,
        node: usize,
        protocol: ProtocolVersion,
        user: &str,
        reference: &str,
    ) -> Result<Arc<Spool>, BackupDownloadPart> {
        let state = self.state.lock();
        // Older servers always serve backups from the leader.
        let holder = state.backups.get(reference).map(|retained| retained.node);
        let holder = holder.filter(|_| protocol != ProtocolVersion::Nxsm);
        if let Some(holder) = holder.filter(|holder| *holder != node) {
            if let Some(holder) = state.nodes.get(holder).map(endpoints) {
                let holder = BackupArchiveHolder { holder };
                return Err(BackupDownloadPart::BackupArchiveHolder(holder));
            }
        }
        if holder.is_none() && state.leader != Some(node) {
            return Err(BackupDownloadPart::LeaderRedirect(leader_redirect(&state)));
        }
        let (failure, message) = if !is_reference(reference) {
            (
                BackupDownloadFailure::InvalidRequest,
                "the execution reference is malformed",
            )
        } else if state.records.is_expired(state.clock.now(), reference) {
            (
                BackupDownloadFailure::Expired,
                "the execution reference is older than its retry validity",
            )
        } else {
            match state.backups.get(reference) {
                Some(retained) if retained.owner == user => return Ok(retained.archive.clone()),
                Some(_) => (
                    BackupDownloadFailure::NotOwner,
                    "another user made this backup",
                ),
                None => (
                    BackupDownloadFailure::NotRetained,
                    "no archive is kept under this reference",
                ),
            }
        };
        Err(BackupDownloadPart::BackupDownloadFailed(
            BackupDownloadFailed {
                failure,
                message: message.to_owned(),
            },
        ))
    }

    /// Moves all retained archives to `node` and returns their count.
    pub(crate) fn move_backups(&self, node: usize) -> usize {
        let mut state = self.state.lock();
        for retained in state.backups.values_mut() {
            retained.node = node;
        }
        state.backups.len()
    }

    /// Discards an archive after a complete download.
    pub(crate) fn forget_backup(&self, reference: &str) {
        self.state.lock().backups.remove(reference);
    }
}

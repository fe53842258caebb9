//! Planning and applying restores.

use std::sync::Arc;

use nervix_wire::types::{
    CommandDisposition, CommandOutcome, DomainStatus, Fingerprint, RestoreDisposition, RestoreMode,
    RestoreReport, RestoreStart, RestoreStepKind, RestoreStepOutcome, RestoreStepReport,
    RestoreUploadFailed, RestoreUploadFailure, RestoredDomain, RestoredUsers,
};
use nervix_wire::ProtocolVersion;

use super::archives::MAX_ARCHIVE_BYTES;
use super::backups::{completed, number};
use super::{recorded_outcome, redirect, Cluster, State};
use crate::archive::spool::Spool;
use crate::cluster::executions::{is_reference, Content};
use crate::cluster::transaction_store::{plan, Operation};
use crate::config::Account;
use crate::graph::backup_format::{Backup, DomainBackup};
use crate::graph::{Disposition, TransactionEffect};
use crate::plexus::ast::{ExistingUser, RestoreScope, Statement};
use crate::plexus::lex::without_strings;
use crate::plexus::parse::parse;
use crate::plexus::print::print_domain;

/// One step of a restore, with its data.
#[derive(Clone, Copy)]
enum Step<'a> {
    Users(&'a [Account]),
    Create(&'a DomainBackup),
    Resources(&'a DomainBackup),
    Models(&'a DomainBackup),
}

impl Step<'_> {
    fn report(self, outcome: RestoreStepOutcome) -> RestoreStepReport {
        let (kind, domain) = match self {
            Self::Users(_) => (RestoreStepKind::Users, None),
            Self::Create(domain) => (RestoreStepKind::CreateDomain, Some(domain)),
            Self::Resources(domain) => (RestoreStepKind::ImportResources, Some(domain)),
            Self::Models(domain) => (RestoreStepKind::ApplyModels, Some(domain)),
        };
        RestoreStepReport {
            kind,
            domain: domain.map(|domain| domain.name.clone()),
            outcome,
        }
    }
}

fn execution_content(user: &str, start: &RestoreStart) -> Content {
    let digest = blake3::Hash::from_bytes(start.digest.bytes).to_hex();
    Content {
        query: format!("{} {} {digest}", start.statement, start.total_bytes),
        domain: None,
        owner: user.to_owned(),
        position: None,
        preview: None,
    }
}

/// Parses a RESTORE statement, which must be in canonical form.
fn parse_restore(text: &str) -> Result<Statement, String> {
    let statement = parse(text).map_err(|error| error.to_string())?;
    if !matches!(statement, Statement::Restore { .. }) {
        return Err("expected a RESTORE statement".to_owned());
    }
    let canonical = format!("{statement};");
    if without_strings(text) != without_strings(&canonical) {
        return Err(format!("the canonical form is `{canonical}`"));
    }
    Ok(statement)
}

/// Filters and renames the backup's domains to match `scope`. Returns their original names.
fn apply_scope(backup: &mut Backup, scope: &RestoreScope) -> Result<Vec<String>, String> {
    if let RestoreScope::Domain { name, .. } = scope {
        backup.users = None;
        backup.domains.retain(|domain| domain.name == name.text);
        if backup.domains.is_empty() {
            return Err(format!("the backup holds no domain `{}`", name.text));
        }
    } else if backup.users.is_none() {
        return Err("this is the backup of a domain: restore it with RESTORE DOMAIN".to_owned());
    }
    let sources = backup.domains.iter().map(|domain| domain.name.clone());
    let sources = sources.collect();
    if let RestoreScope::Domain {
        rename: Some(rename),
        ..
    } = scope
    {
        for domain in &mut backup.domains {
            if let Ok(Statement::CreateDomain { pace, .. }) = parse(&domain.create) {
                domain.create = format!("CREATE {};", print_domain(&rename.text, pace));
            }
            domain.name.clone_from(&rename.text);
        }
    }
    Ok(sources)
}

/// Converts a domain's models to transaction operations.
fn operations(domain: &DomainBackup) -> Vec<Operation> {
    let operations = domain.models.iter().filter_map(|statement| {
        let TransactionEffect::Operation(operation) =
            TransactionEffect::classify(Some(&domain.name), statement)
        else {
            return None;
        };
        Some(Operation {
            reference: String::new(),
            statement: statement.clone(),
            operation,
            protocol: nervix_wire::ProtocolVersion::default(),
        })
    });
    operations.collect()
}

/// Builds the final message, which lists the domains that need a START.
fn completion_message(report: &RestoreReport) -> String {
    let domains = report.domains.iter();
    let stopped = domains.filter(|domain| domain.status == DomainStatus::Stopped);
    let names: Vec<&str> = stopped.map(|domain| domain.domain.as_str()).collect();
    match names.first() {
        _ if report.mode == RestoreMode::DryRun => "this was a dry run: nothing changed".to_owned(),
        Some(first) => format!(
            "the restore is complete. Stopped domains: {}. \
             To start one, run USE {first}; and START;",
            names.join(", ")
        ),
        None => "the restore is complete".to_owned(),
    }
}

impl Cluster {
    /// Returns a refusal if the start frame alone warrants one.
    pub(crate) fn refuse_restore(
        &self,
        node: usize,
        user: &str,
        start: &RestoreStart,
    ) -> Option<RestoreDisposition> {
        let refusal = |failure, message: String| {
            let failed = RestoreUploadFailed { failure, message };
            Some(RestoreDisposition::RestoreUploadFailed(failed))
        };
        let reference = start.execution_reference.as_str();
        let mut state = self.state.lock();
        if !is_reference(reference) {
            let message = "an execution reference is 1 to 128 ASCII letters, digits, -, _ and .";
            return refusal(RestoreUploadFailure::InvalidStream, message.to_owned());
        }
        if state.leader != Some(node) {
            let outcome = redirect(&state, reference);
            return Some(RestoreDisposition::CommandOutcome(outcome));
        }
        if let Err(message) = parse_restore(&start.statement) {
            return refusal(RestoreUploadFailure::InvalidStatement, message);
        }
        let content = execution_content(user, start);
        if let Some(outcome) = recorded_outcome(&mut state, reference, &content) {
            return Some(RestoreDisposition::CommandOutcome(outcome));
        }
        if start.total_bytes > MAX_ARCHIVE_BYTES {
            let message = format!("an archive has at most {MAX_ARCHIVE_BYTES} bytes");
            return refusal(RestoreUploadFailure::QuotaExceeded, message);
        }
        None
    }

    /// Restores an archive. A fault may fail one step, counted from 1.
    pub(crate) fn restore(
        self: &Arc<Self>,
        node: usize,
        user: &str,
        start: &RestoreStart,
        archive: &Spool,
        failing_step: Option<u64>,
    ) -> RestoreDisposition {
        let _guard = self.archive_lock.lock();
        // Another call may have restored it meanwhile.
        if let Some(refusal) = self.refuse_restore(node, user, start) {
            return refusal;
        }
        let reference = start.execution_reference.as_str();
        let read = Backup::read(archive);
        let outcome = self.update(|state| {
            let result = read.and_then(|backup| {
                self.restore_backup(state, &start.statement, archive, backup, failing_step)
            });
            let (restore, result) = match result {
                Ok((report, result)) => {
                    let result = result.map(|()| completion_message(&report));
                    (Some(report), result)
                }
                Err(message) => (None, Err(message)),
            };
            let (disposition, message) = match result {
                Ok(message) => (completed(), message),
                Err(message) => (CommandDisposition::RequestFailed, message),
            };
            let outcome = CommandOutcome {
                restore,
                ..CommandOutcome::plain(reference, disposition, message)
            };
            let now = state.clock.now();
            let content = execution_content(user, start);
            let recorded = outcome.clone();
            state.records.record(now, reference, content, recorded);
            outcome
        });
        self.counts.count_execution(reference);
        RestoreDisposition::CommandOutcome(outcome)
    }

    /// Returns the report and the failure message, if any. `Err` means that planning never began.
    fn restore_backup(
        &self,
        state: &mut State,
        statement: &str,
        archive: &Spool,
        mut backup: Backup,
        failing_step: Option<u64>,
    ) -> Result<(RestoreReport, Result<(), String>), String> {
        let Statement::Restore {
            scope,
            resume,
            existing_user,
            dry_run,
            ..
        } = parse_restore(statement)?
        else {
            return Err("expected a RESTORE statement".to_owned());
        };
        let sources = apply_scope(&mut backup, &scope)?;
        let users = backup.users.as_deref().map(Step::Users);
        let steps: Vec<Step<'_>> = users
            .into_iter()
            .chain(backup.domains.iter().flat_map(|domain| {
                [
                    Step::Create(domain),
                    Step::Resources(domain),
                    Step::Models(domain),
                ]
            }))
            .collect();
        let restored_users = backup.users.as_deref().map(|users| {
            let existing = number(self.count_existing_users(users));
            let replaced = existing_user == ExistingUser::Replace;
            RestoredUsers {
                created: number(users.len()).saturating_sub(existing),
                skipped: if replaced { 0 } else { existing },
                replaced: if replaced { existing } else { 0 },
            }
        });
        // Apply nothing if any step is known to fail.
        let conflict = steps.iter().enumerate().find_map(|(index, step)| {
            let obstacle = self.find_conflict(state, *step, existing_user)?;
            Some((index, obstacle))
        });
        let refused_at = conflict.as_ref().map(|(index, _)| *index);
        let mut result = conflict.map_or(Ok(()), |(_, message)| Err(message));
        let mut reports = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            let outcome = if refused_at == Some(index) {
                RestoreStepOutcome::Failed
            } else if result.is_err() {
                RestoreStepOutcome::NotAttempted
            } else if dry_run {
                RestoreStepOutcome::Planned
            } else {
                result = if failing_step == Some(number(index + 1)) {
                    Err("failure injected by the control endpoint".to_owned())
                } else {
                    self.apply(state, *step, existing_user)
                };
                match result {
                    Ok(()) => RestoreStepOutcome::Applied,
                    Err(_) => RestoreStepOutcome::Failed,
                }
            };
            reports.push(step.report(outcome));
        }
        let resumed = resume && result.is_ok();
        if resumed && !dry_run {
            for domain in backup.domains.iter().filter(|domain| domain.running) {
                result = result.and_then(|()| self.resume(state, domain));
            }
        }
        if !dry_run {
            self.broadcast_domains(state);
        }
        let domains = backup.domains.iter().zip(sources).map(|(domain, source)| {
            let versions = domain.resources.iter().map(|(_, versions)| versions.len());
            RestoredDomain {
                source,
                domain: domain.name.clone(),
                resource_versions: number(versions.sum()),
                models: number(domain.models.len()),
                status: if resumed && domain.running {
                    DomainStatus::Running
                } else {
                    DomainStatus::Stopped
                },
                start_version: domain.start_version,
                planned_models: (dry_run && !domain.models.is_empty())
                    .then(|| plan(&domain.name, operations(domain))),
            }
        });
        let report = RestoreReport {
            mode: if dry_run {
                RestoreMode::DryRun
            } else {
                RestoreMode::Apply
            },
            total_bytes: archive.bytes,
            digest: Fingerprint {
                bytes: archive.digest,
            },
            captured_at: backup.captured_at,
            users: restored_users,
            domains: domains.collect(),
            steps: reports,
        };
        Ok((report, result))
    }

    fn count_existing_users(&self, users: &[Account]) -> usize {
        let accounts = self.accounts.lock();
        let exists = |user: &&Account| accounts.iter().any(|account| account.user == user.user);
        users.iter().filter(exists).count()
    }

    /// Returns the reason that a step would fail, checked before any step is applied.
    fn find_conflict(
        &self,
        state: &State,
        step: Step<'_>,
        existing: ExistingUser,
    ) -> Option<String> {
        match step {
            Step::Users(users)
                if existing == ExistingUser::Fail && self.count_existing_users(users) > 0 =>
            {
                Some("a user of the backup exists: add ON EXISTING USER SKIP or REPLACE".to_owned())
            }
            Step::Create(domain) if state.world.has_domain(&domain.name) => {
                Some(format!("the domain `{}` exists already", domain.name))
            }
            _ => None,
        }
    }

    fn apply(
        &self,
        state: &mut State,
        step: Step<'_>,
        existing: ExistingUser,
    ) -> Result<(), String> {
        match step {
            Step::Users(users) => {
                let mut accounts = self.accounts.lock();
                for user in users {
                    match accounts
                        .iter_mut()
                        .find(|account| account.user == user.user)
                    {
                        Some(account) if existing == ExistingUser::Replace => {
                            account.password = user.password;
                        }
                        Some(_) => {}
                        None => accounts.push(user.clone()),
                    }
                }
            }
            Step::Create(domain) => {
                self.run_checked(state, None, &domain.create)?;
                let start_version = domain.start_version;
                state.world.set_start_version(&domain.name, start_version);
            }
            Step::Resources(domain) => {
                for (resource, versions) in &domain.resources {
                    let declared = format!("CREATE RESOURCE {resource};");
                    self.run_checked(state, Some(&domain.name), &declared)?;
                    let versions = versions.clone();
                    state.world.import(&domain.name, resource, versions);
                }
            }
            Step::Models(domain) => {
                let protocol = super::status(state).protocol;
                for archived in &domain.models {
                    // Archives use the `nxsm` statement heads, so that both versions can read them.
                    let statement = match parse(archived) {
                        Ok(Statement::CreateModel { model, .. })
                            if protocol == ProtocolVersion::Nxel =>
                        {
                            format!("CREATE {model:#};")
                        }
                        _ => archived.clone(),
                    };
                    self.run_checked(state, Some(&domain.name), &statement)?;
                }
            }
        }
        Ok(())
    }

    /// Restarts a domain in its archived generation.
    fn resume(&self, state: &mut State, domain: &DomainBackup) -> Result<(), String> {
        let before = domain.start_version.saturating_sub(1);
        state.world.set_start_version(&domain.name, before);
        let start = match domain.time_rate {
            Some(rate) => format!("START AT NOW TIME RATE {rate};"),
            None => "START;".to_owned(),
        };
        self.run_checked(state, Some(&domain.name), &start)
    }

    fn run_checked(
        &self,
        state: &mut State,
        domain: Option<&str>,
        statement: &str,
    ) -> Result<(), String> {
        let result = self.run(state, &super::status(state), domain, statement);
        match result.disposition {
            Disposition::Completed { .. } => Ok(()),
            Disposition::Failed => Err(result.message),
        }
    }
}

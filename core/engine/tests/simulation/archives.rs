//! A simulated runner for archive steps, and the servers that answer them.

use std::collections::{BTreeMap, HashMap};

use nervix_engine::{
    ArchiveEnd, ArchiveStep, Cause, ConnId, ExecutionId, Input, Origin, ARCHIVE_REQUEST_ID,
};
use nervix_wire::types::*;
use nervix_wire::Limits;

use crate::cluster::uri;
use crate::common::frames::*;
use crate::common::MS;
use crate::world::{SimEvent, World};

const UNAVAILABLE: u32 = 14;
const UNAUTHENTICATED: u32 = 16;

/// The longest that a step takes.
pub(crate) const MAX_STEP: u64 = 400 * MS;

#[derive(Default)]
pub(crate) struct Archives {
    steps: BTreeMap<ConnId, (ExecutionId, ArchiveStep, Limits)>,
    /// Whether each admitted upload or restore succeeded, by reference. All of them had an effect.
    pub records: HashMap<String, bool>,
    /// The server and the limits of each execution's last step, if it was refused for its limits.
    required_limits: HashMap<ExecutionId, (Origin, Limits)>,
    /// When each execution's local preparation last finished.
    pub prepared_at: HashMap<ExecutionId, u64>,
    /// The references of the backups whose archives were saved.
    pub saved: Vec<String>,
}

impl World {
    pub(crate) fn begin_step(
        &mut self,
        conn: ConnId,
        id: ExecutionId,
        step: ArchiveStep,
        limits: Limits,
    ) {
        self.note(|| format!("{conn:?} begins {step:?}"));
        if let Some((origin, required)) = self.archives.required_limits.remove(&id) {
            let is_same_server = server_of(&step) == Some(&origin);
            assert!(
                !is_same_server || limits == required,
                "outdated limits again (F-10)"
            );
        }
        let steps = &mut self.archives.steps;
        assert!(
            steps.values().all(|(other, ..)| *other != id),
            "two steps of {id:?} at once"
        );
        steps.insert(conn, (id, step, limits));
        let duration = self.rng.within(MS, MAX_STEP);
        self.schedule(self.now + duration, SimEvent::Archived(conn));
    }

    pub(crate) fn abort_step(&mut self, conn: ConnId) {
        let (_, step, limits) = self.archives.steps.remove(&conn).expect("a running step");
        // The server may have the whole archive already.
        if self.rng.chance(50.0) {
            self.run_step(&step, limits);
        }
    }

    pub(crate) fn end_step(&mut self, conn: ConnId) {
        let Some((id, step, limits)) = self.archives.steps.remove(&conn) else {
            return;
        };
        let end = self.run_step(&step, limits);
        self.note(|| format!("{conn:?} ends with {end:?}"));
        let status = match &end {
            ArchiveEnd::Lost {
                cause: Cause::Status { code, .. },
                ..
            } => Some(*code),
            _ => None,
        };
        if matches!((&step, &end), (ArchiveStep::Prepare(_), ArchiveEnd::Done)) {
            self.archives.prepared_at.insert(id, self.now);
        }
        if let (Some(origin), ArchiveEnd::LimitsChanged(limits)) = (server_of(&step), &end) {
            self.archives
                .required_limits
                .insert(id, (origin.clone(), *limits));
        }
        if status == Some(UNAUTHENTICATED) {
            self.expect_shutdown();
        }
        self.engine
            .input(self.time(), Input::Archived { conn, end });
        self.pump();
        if status.is_some_and(|code| code != UNAVAILABLE) {
            assert!(
                !self.is_running(id),
                "a transfer is repeated after status {status:?}"
            );
        }
    }

    fn is_faulty(&mut self, percent: f64) -> bool {
        !self.calm && self.rng.chance(percent)
    }

    fn run_step(&mut self, step: &ArchiveStep, offered: Limits) -> ArchiveEnd {
        if self.is_faulty(4.0) {
            return ArchiveEnd::Failed("the file cannot be used".into());
        }
        let Some(origin) = server_of(step) else {
            return ArchiveEnd::Done;
        };
        let node = self.node_at(origin);
        if !self.cluster.nodes[node].up {
            let cause = Cause::Unreachable("connection refused".into());
            return ArchiveEnd::Lost {
                cause,
                fully_sent: false,
            };
        }
        if self.is_faulty(15.0) {
            let fully_sent = self.rng.chance(50.0);
            return self.lose_step(fully_sent);
        }
        let limits = self.cluster.nodes[node].limits;
        let end = match step {
            ArchiveStep::Download { reference, .. } => return self.download(node, reference),
            _ if offered != limits => return ArchiveEnd::LimitsChanged(limits),
            ArchiveStep::Upload { identity, .. } => self.upload(node, identity),
            ArchiveStep::Restore { reference, .. } => self.restore(node, reference),
            ArchiveStep::Prepare(_) => unreachable!(),
        };
        match self.is_faulty(55.0) {
            true => self.lose_step(true),
            false => end,
        }
    }

    fn node_at(&self, origin: &Origin) -> usize {
        let node = (0..self.cluster.nodes.len()).find(|node| uri(*node) == origin.to_string());
        node.expect("an address that no seed and no server named (D-2)")
    }

    /// Ends a call without its reply.
    fn lose_step(&mut self, fully_sent: bool) -> ArchiveEnd {
        let status = |code| Cause::Status {
            code,
            message: "the model says so".into(),
        };
        let cause = match self.rng.within(0, 100) {
            // This closes the session, and so ends the run early.
            0 => status(UNAUTHENTICATED),
            1..=30 => status(self.rng.within(1, 16) as u32),
            31..=45 => status(UNAVAILABLE),
            46..=75 => Cause::Violation("the server did not echo the offered limits".into()),
            _ => Cause::Lost("reset by peer".into()),
        };
        ArchiveEnd::Lost { cause, fully_sent }
    }

    /// Returns the redirect with which a node answers, unless it leads.
    fn redirect_from(&self, node: usize) -> Option<LeaderRedirect> {
        let leader = self.cluster.nodes[node]
            .view
            .filter(|leader| *leader != node);
        let leader = leader.map(|leader| endpoints("leader", Some(&uri(leader))));
        (!self.cluster.leads(node)).then_some(LeaderRedirect { leader })
    }

    /// Admits an upload or a restore once. Returns whether it succeeded, and the outcome's origin.
    fn admit_transfer(&mut self, reference: &str) -> (bool, OutcomeOrigin) {
        if let Some(succeeded) = self.archives.records.get(reference) {
            return (*succeeded, OutcomeOrigin::Recovered);
        }
        let succeeded = !self.is_faulty(15.0);
        self.archives
            .records
            .insert(reference.to_owned(), succeeded);
        self.counts.transfers += 1;
        (succeeded, OutcomeOrigin::Executed)
    }

    fn upload(&mut self, node: usize, identity: &str) -> ArchiveEnd {
        let failed = |failure| {
            UploadDisposition::UploadFailed(UploadFailed {
                upload_identity: None,
                failure,
                assigned_version: None,
            })
        };
        let mut message = "refused".to_owned();
        let disposition = if let Some(redirect) = self.redirect_from(node) {
            UploadDisposition::LeaderRedirect(redirect)
        } else if self.is_faulty(35.0) {
            failed(UploadFailure::QuotaExceeded)
        } else {
            message = format!("outcome of {identity}");
            match self.admit_transfer(identity) {
                // It was installed, but that could not be confirmed (U-4).
                (true, _) if self.is_faulty(15.0) => failed(UploadFailure::InstallationFailed),
                (true, origin) => UploadDisposition::ResourceInstalled(ResourceInstalled {
                    upload_identity: identity.into(),
                    version: 1,
                    origin,
                }),
                (false, _) => failed(UploadFailure::InstallationFailed),
            }
        };
        ArchiveEnd::Uploaded(UploadReply {
            request_id: Some(ARCHIVE_REQUEST_ID),
            disposition,
            message,
            diagnostics: Vec::new(),
        })
    }

    fn restore(&mut self, node: usize, reference: &str) -> ArchiveEnd {
        let reply = |disposition| {
            let request_id = Some(ARCHIVE_REQUEST_ID);
            ArchiveEnd::Restored(Box::new(RestoreReply {
                request_id,
                disposition,
            }))
        };
        let body = if let Some(to_leader) = self.redirect_from(node) {
            redirect(reference, to_leader.leader)
        } else if self.is_faulty(25.0) {
            return reply(RestoreDisposition::RestoreUploadFailed(
                RestoreUploadFailed {
                    failure: RestoreUploadFailure::QuotaExceeded,
                    message: "refused".into(),
                },
            ));
        } else if self.is_faulty(25.0) {
            command_failed(reference, "refused")
        } else {
            let message = format!("outcome of {reference}");
            match self.admit_transfer(reference) {
                (true, origin) => {
                    let completed = CommandCompleted {
                        already_existed: false,
                    };
                    outcome(
                        reference,
                        origin,
                        CommandDisposition::CommandCompleted(completed),
                        &message,
                    )
                }
                // The model has no reports, so a failure is known only once it is recovered.
                (false, OutcomeOrigin::Executed) => unknown(reference),
                (false, origin) => outcome(
                    reference,
                    origin,
                    CommandDisposition::RequestFailed,
                    &message,
                ),
            }
        };
        let ReplyBody::CommandOutcome(outcome) = body else {
            unreachable!()
        };
        reply(RestoreDisposition::CommandOutcome(outcome))
    }

    fn download(&mut self, node: usize, reference: &str) -> ArchiveEnd {
        assert!(
            !self.cluster.records[reference].failed(),
            "the download of a failed backup (A-1)"
        );
        if self.is_faulty(20.0) {
            let holder = uri(self.rng.index(self.cluster.nodes.len()));
            return ArchiveEnd::StoredElsewhere(endpoints("holder", Some(&holder)));
        }
        if let Some(redirect) = self.redirect_from(node).filter(|_| self.is_faulty(50.0)) {
            return ArchiveEnd::Redirected(redirect);
        }
        if self.is_faulty(20.0) {
            let failure =
                BackupDownloadFailure::ALL[self.rng.index(BackupDownloadFailure::ALL.len())];
            let message = "refused".into();
            return ArchiveEnd::Refused(BackupDownloadFailed { failure, message });
        }
        self.archives.saved.push(reference.to_owned());
        self.counts.transfers += 1;
        ArchiveEnd::Done
    }
}

fn server_of(step: &ArchiveStep) -> Option<&Origin> {
    match step {
        ArchiveStep::Prepare(_) => None,
        ArchiveStep::Upload { origin, .. }
        | ArchiveStep::Restore { origin, .. }
        | ArchiveStep::Download { origin, .. } => Some(origin),
    }
}

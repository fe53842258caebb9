//! Dispatches incoming frames and handles unsolicited ones (S-2 to S-5, K-2, K-3, P-2, P-6).

use std::sync::Arc;

use nervix_wire::types::{Leadership, ServerBody, ServerMessage, SessionEndReason};
use nervix_wire::{Dialect, Violation};

use super::Engine;
use crate::api::{truncate_message, Cause, ConnId, EventKind, Now, Output};
use crate::endpoint::AttachmentId;
use crate::invariant::expected;

impl Engine {
    pub(super) fn on_frame(
        &mut self,
        now: Now,
        conn: ConnId,
        dialect: Dialect,
        message: Result<ServerMessage, Violation>,
    ) {
        let attempt = self.candidates.is_attempt(conn);
        if let Some(exchange) = self.exchanges.get_mut(&conn) {
            exchange.last_received = now.mono;
        } else if !attempt {
            return;
        }
        let result = message.and_then(|message| {
            if attempt {
                self.on_handshake_message(now, conn, dialect, message);
                Ok(())
            } else {
                self.on_message(now, conn, message)
            }
        });
        if let Err(violation) = result {
            let cause = Cause::Violation(violation.to_string());
            if attempt {
                self.on_attempt_failed(now, conn, cause, true);
            } else {
                self.on_exchange_lost(now, conn, cause, true);
            }
        }
    }

    /// Handles a message received before the connection attempt has completed.
    pub(super) fn on_handshake_message(
        &mut self,
        now: Now,
        conn: ConnId,
        dialect: Dialect,
        message: ServerMessage,
    ) {
        match message.body {
            ServerBody::LeadershipObserved(observed) => {
                if self.yields_to_leader(conn, &observed.leadership) {
                    self.candidates.finish(conn);
                    return self.outputs.push_back(Output::Reset { conn });
                }
                self.on_opened(now, conn, dialect);
                self.on_leadership(now, &observed.leadership);
            }
            ServerBody::SessionEnding(ending) => {
                let cause = self.on_ending(&ending.reason);
                self.on_attempt_failed(now, conn, cause, true);
            }
            _ => {}
        }
    }

    /// Returns whether a search has found a follower of a leader that is being connected to. Moving
    /// there would end that attempt, so a leader that is slow to greet would never be reached.
    fn yields_to_leader(&mut self, conn: ConnId, leadership: &Leadership) -> bool {
        let (Leadership::LeaderIsRemote(remote), true) = (leadership, self.is_searching) else {
            return false;
        };
        let leader = self.servers.learn_leader(&remote.leader);
        leader.is_ok_and(|leader| self.candidates.has_other_attempt(conn, &leader))
    }

    pub(super) fn on_message(
        &mut self,
        now: Now,
        conn: ConnId,
        message: ServerMessage,
    ) -> Result<(), Violation> {
        let current = self.current == Some(conn);
        match message.body {
            ServerBody::Reply(reply) => return self.on_reply(now, conn, reply),
            ServerBody::SessionEnding(ending) => {
                let cause = self.on_ending(&ending.reason);
                self.on_exchange_lost(now, conn, cause, true);
            }
            // Clocks and endpoints may still be attached to a retired exchange.
            ServerBody::DomainClockObserved(observed) => {
                self.clocks
                    .on_observed(&observed.domain, conn, observed.clock)
            }
            ServerBody::DomainClockTicked(ticked) => self.clocks.on_tick(conn, &ticked),
            ServerBody::DomainClockAttachmentEnded(ended) => {
                if self.clocks.is_attached_on(&ended.domain, conn) {
                    self.clocks.on_ended(&ended.domain, ended.reason);
                }
            }
            ServerBody::ProducerAdmissionChanged(changed) => {
                self.endpoints.on_admission_changed(
                    now.mono,
                    AttachmentId {
                        conn,
                        id: changed.producer,
                    },
                    changed.admission,
                );
            }
            ServerBody::ProducerEnded(ended) => {
                let (endpoints, cx) = &mut self.endpoints(now);
                endpoints.on_producer_ended(
                    cx,
                    AttachmentId {
                        conn,
                        id: ended.producer,
                    },
                    ended.reason,
                    &ended.message,
                );
            }
            // A retired exchange's subscription and leadership messages are stale.
            _ if !current => {}
            ServerBody::LeadershipObserved(observed) => {
                self.on_leadership(now, &observed.leadership)
            }
            ServerBody::SubscriptionRows(rows) => {
                let Some(id) = self.subscriptions.by_handle(&rows.subscription) else {
                    return Ok(());
                };
                let Some(sub) = expected(self.subscriptions.get(id)) else {
                    return Ok(());
                };
                if !sub.accepts_events() {
                    let rows = u64::try_from(rows.row_count()).unwrap_or(u64::MAX);
                    self.subscriptions.count_missed_rows(id, rows);
                    return Ok(());
                }
                let rows = rows.check(Arc::clone(&sub.schema))?;
                let bytes = rows.held_bytes();
                self.subscriptions.push(id, EventKind::Rows(rows), bytes);
            }
            ServerBody::SubscriptionDeliveryLost(lost) => {
                if let Some(id) = self.subscriptions.by_handle(&lost.subscription) {
                    self.subscriptions.push(
                        id,
                        EventKind::DeliveryLost {
                            rows: lost.dropped_rows,
                        },
                        0,
                    );
                }
            }
            ServerBody::SubscriptionRowsSkipped(skipped) => {
                if let Some(id) = self.subscriptions.by_handle(&skipped.subscription) {
                    let bytes = skipped.message.len();
                    let kind = EventKind::RowsSkipped {
                        rows: skipped.skipped_rows,
                        cause: skipped.cause,
                        message: skipped.message,
                    };
                    self.subscriptions.push(id, kind, bytes);
                }
            }
            ServerBody::SubscriptionEnded(ended) => {
                if let Some(id) = self.subscriptions.by_handle(&ended.subscription) {
                    self.subscriptions.on_ended(
                        id,
                        EventKind::Ended {
                            reason: ended.reason,
                            message: ended.message,
                        },
                    );
                }
            }
            ServerBody::ServerNotice(notice) => self.log.notice(notice),
            ServerBody::DomainSnapshotObserved(snapshot) => self.on_snapshot(&snapshot),
            ServerBody::DomainsObserved(_) | ServerBody::ClusterObserved(_) => {}
        }
        Ok(())
    }

    pub(super) fn on_leadership(&mut self, now: Now, leadership: &Leadership) {
        let is_leader = match leadership {
            Leadership::LeaderIsRemote(remote) => {
                // An unusable address is reported when a command is redirected to it.
                let leader = self.servers.learn_leader(&remote.leader);
                if let (Ok(leader), true) = (leader, self.is_searching) {
                    self.candidates.add(leader.into());
                }
                false
            }
            Leadership::LeaderIsServingNode(_) => {
                if self.is_searching {
                    self.reset_attempts();
                }
                true
            }
            Leadership::LeaderUnknown => return,
        };
        self.with_commands(now, |commands, cx| commands.on_leader_known(cx, is_leader));
    }

    pub(super) fn on_ending(&mut self, reason: &SessionEndReason) -> Cause {
        Cause::Lost(match reason {
            SessionEndReason::ServerShuttingDown => "the server is shutting down".to_owned(),
            SessionEndReason::LeaderRedirect(redirect) => {
                if let Some(leader) = &redirect.leader {
                    let _ = self.servers.learn_leader(leader);
                }
                "the server ended the session because it is not the leader".to_owned()
            }
            SessionEndReason::ProtocolViolated(violated) => {
                format!(
                    "the server reported a protocol violation: {}",
                    truncate_message(violated.message.clone())
                )
            }
        })
    }
}

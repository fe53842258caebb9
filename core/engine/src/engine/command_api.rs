//! Connects [`Commands`] to the host and to the rest of the session.

use std::sync::{Arc, OnceLock};

use super::Engine;
use crate::api::{Cause, Error, ExecutionId, Now, PrepareOptions, SentParams, TransactionBinding};
use crate::commands::{CommandContext, Commands, ConnectionChange};
use crate::context::Context;
use crate::reference::uuid_v7;

impl Engine {
    /// Prepares a command. Unless the options recover an earlier one, its reference is a UUIDv7
    /// built from `now` and `entropy` (E-1).
    pub fn prepare(
        &mut self,
        now: Now,
        query: &str,
        entropy: [u8; 10],
        options: PrepareOptions,
    ) -> Result<(ExecutionId, Arc<str>), Error> {
        let reference = uuid_v7(now.unix_millis, entropy);
        self.commands.prepare(query, reference, options)
    }

    /// Returns a cell that receives the command's parameters when it is first sent.
    pub fn sent_params(&self, id: ExecutionId) -> Option<Arc<OnceLock<SentParams>>> {
        self.commands.sent_params(id)
    }

    /// Releases a prepared command. Calls that are running it are unaffected.
    pub fn release(&mut self, id: ExecutionId) {
        self.with_commands(self.driven_at, |commands, cx| commands.release(cx, id));
    }

    /// Abandons the transaction that `begin` started or may have started. Before any other command
    /// runs, an uncertain COMMIT is resolved or the open transaction is reverted.
    pub fn abandon_transaction(&mut self, now: Now, begin: ExecutionId, entropy: [u8; 10]) {
        self.with_commands(now, |commands, cx| {
            commands.abandon_transaction(cx, begin, entropy)
        });
        self.drive(now);
    }

    /// Closes the subscription or clock that a command opens or closes, in the background. A clock
    /// stays attached if it has another reader.
    pub fn abandon_open(&mut self, now: Now, id: ExecutionId) {
        self.commands.abandon_open(id);
        self.drive(now);
    }

    /// Returns the state of the transaction that `begin` started.
    pub fn transaction_binding(&self, begin: ExecutionId) -> TransactionBinding {
        match self.commands.transaction_binding(begin) {
            TransactionBinding::Bound if self.closed.is_some() => TransactionBinding::Lost,
            binding => binding,
        }
    }

    /// Returns the domain for new commands: the transaction's, or else the selected one (L-1).
    pub fn domain(&self) -> Option<&str> {
        self.commands.domain()
    }

    /// Runs `f` on the commands, then applies the change of connection that they asked for.
    pub(super) fn with_commands<R>(
        &mut self,
        now: Now,
        f: impl FnOnce(&mut Commands, &mut CommandContext<'_>) -> R,
    ) -> R {
        let mut cx = CommandContext {
            session: Context {
                now: now.mono,
                config: &self.config,
                jitter: &mut self.jitter,
                log: &mut self.log,
                exchanges: &mut self.exchanges,
                outputs: &mut self.outputs,
            },
            unix_millis: now.unix_millis,
            current: self.current,
            is_connecting: !self.candidates.is_exhausted(),
            outage: self.outage.as_ref().map(|outage| &outage.error),
            next_conn: &mut self.next_conn,
            servers: &mut self.servers,
            subscriptions: &mut self.subscriptions,
            clocks: &mut self.clocks,
            change: None,
        };
        let result = f(&mut self.commands, &mut cx);
        match cx.change {
            Some(ConnectionChange::MoveTo(origin)) => {
                self.candidates.add(origin.into());
                self.start_attempts(now);
            }
            Some(ConnectionChange::Drop(conn, reason)) => {
                self.on_exchange_lost(now, conn, Cause::Lost(reason.to_owned()), true);
            }
            Some(ConnectionChange::CredentialsRefused(text)) => self.on_credentials_refused(&text),
            None => {}
        }
        result
    }
}

//! Applies the clients' shares of memory and disk to the requests of HTTP and SQS clients, and
//! keeps the inputs of those shares up to date.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use trellis_api::permissions::Permissions;
use trellis_queue::{Command, Machine};

use super::DataPlane;
use crate::{
    request::command_bytes,
    tube_shares::storage::{Load, NewJobs, StorageClaim, StorageShareExhausted},
};

/// The pause between two steps of a count, in which `apply` has the state machine to itself.
const COUNT_PAUSE: Duration = Duration::from_millis(10);

impl DataPlane {
    /// Sets the permissions of all clients for which memory and disk space are kept.
    pub fn set_producers(&self, producers: &[Permissions]) {
        self.0.storage_shares.set_producers(producers);
    }

    /// Whether the producers are worth fetching: a limited client is storing jobs through this
    /// node, or the shard is half full.
    pub fn needs_producers(&self) -> bool {
        self.0.storage_shares.needs_producers()
    }

    /// Counts what each client's tubes hold, if the running totals may be incomplete. Call this
    /// periodically.
    pub async fn count_storage(&self) {
        let shares = &self.0.storage_shares;
        let mut next = shares.begin_count();
        while let Some(start) = next {
            next = self
                .with_machine(|machine| shares.continue_count(machine, start))
                .flatten();
            sleep(COUNT_PAUSE).await;
        }
    }

    /// Checks the jobs that `command` stores, if any, against the share of `client`. Keep the claim
    /// until the command has its reply.
    pub async fn claim_storage(
        &self,
        client: &str,
        permissions: &Permissions,
        command: &Command,
    ) -> Result<Option<StorageClaim<'_>>, StorageShareExhausted> {
        let (tube, jobs) = match command {
            Command::Put { tube, .. } => (tube, 1),
            Command::Send(send) => (&send.tube, send.messages.len()),
            _ => return Ok(None),
        };
        let bytes = command_bytes(command);
        let jobs = NewJobs {
            client,
            permissions,
            tube,
            load: Load { jobs, bytes },
        };
        let shares = &self.0.storage_shares;
        let deadline = Instant::now() + self.0.settings.commit_timeout;
        let error = match shares.claim(&jobs, deadline).await {
            Ok(claim) => return Ok(Some(claim)),
            Err(error) => error,
        };
        if self.with_machine(|machine| has_other_reply(machine, command)) == Some(true) {
            return Ok(None);
        }
        self.0
            .with_sessions(|sessions| shares.report(&sessions.metrics, &error));
        Err(error)
    }
}

/// Whether a refusal for the client's share would mislead: the shard refuses every client, or the
/// command repeats a send that has succeeded.
fn has_other_reply(machine: &Machine, command: &Command) -> bool {
    machine.server().puts_refused
        || matches!(command, Command::Send(send) if machine.is_repeated_send(send))
}

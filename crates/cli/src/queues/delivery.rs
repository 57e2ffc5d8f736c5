//! `trellis queues pull`, `ack` and `fail`.

use trellis_api::{
    Operation as _,
    delivery::{Fail, Lease, Pull, Settle, SettleStatus},
    routes::{PullMessages, SettleMessages},
};

use super::tables::body_line;
use crate::{
    args::CommonArgs,
    client::queue_name,
    exit::{Exit, Failure},
};

/// Runs `trellis queues pull`, which prints the lease ID and the body of each message.
pub(super) fn pull(
    queue: &str,
    pull: Pull,
    key: Option<&str>,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let request = PullMessages::request(queue_name(queue)?, pull);
    let response = common.connect()?.call_with_key(&request, key)?;
    common.print(&response, |pulled| {
        let lines = pulled.messages.iter().map(|message| {
            let lease = message.lease_id.as_deref().unwrap_or_default();
            format!("{lease} {}\n", body_line(message))
        });
        lines.collect()
    })
}

/// Runs `trellis queues ack`.
pub(super) fn ack(queue: &str, leases: &[String], common: &CommonArgs) -> Result<(), Failure> {
    let outcomes = Settle {
        ack: leases.iter().cloned().map(Lease).collect(),
        ..Settle::default()
    };
    settle(queue, outcomes, common)
}

/// Runs `trellis queues fail`.
pub(super) fn fail(
    queue: &str,
    leases: &[String],
    error: &str,
    delay: Option<u32>,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let failures = leases.iter().map(|lease| Fail {
        lease_id: Lease(lease.clone()),
        delay_s: Some(delay.unwrap_or_default()),
        error: error.to_owned(),
    });
    let outcomes = Settle {
        fail: failures.collect(),
        ..Settle::default()
    };
    settle(queue, outcomes, common)
}

/// Sends the settlements, and fails if any of them did not take effect.
fn settle(queue: &str, outcomes: Settle, common: &CommonArgs) -> Result<(), Failure> {
    let response = common
        .connect()?
        .call(&SettleMessages::request(queue_name(queue)?, outcomes))?;
    let mut errors = Vec::new();
    for (lease, result) in response.parse()?.results {
        errors.push(match result.status {
            SettleStatus::Done => continue,
            SettleStatus::Stale => {
                format!("lease {lease} has ended: its message was or will be delivered again")
            }
            SettleStatus::Unknown => format!("{lease}: the message no longer exists"),
        });
    }
    if common.json {
        response.print();
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(Exit::Failed, errors.join("; ")))
    }
}

//! `trellis queues pull`, `ack` and `fail`.

use serde_json::value::RawValue;
use trellis_api::{
    Operation as _,
    delivery::{Fail, Lease, Pull, Settle, SettleStatus},
    messages::Message,
    routes::{PullMessages, SettleMessages},
};
use trellis_types::is_unprintable;

use super::tables::body_line;
use crate::{
    args::CommonArgs,
    client::queue_name,
    exit::{Exit, Failure},
    output::notice,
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
            format!("{lease} {}\n", worker_line(message))
        });
        lines.collect()
    })
}

/// Returns the body on one line, for a worker in a shell script. JSON keeps its value. If any other
/// body has to be altered, a notice says so.
fn worker_line(message: &Message) -> String {
    let bytes = message.exact_body().unwrap_or_default();
    if let Ok(json) = serde_json::from_slice::<&RawValue>(&bytes) {
        return json_line(json.get());
    }
    let line = body_line(message);
    if line.as_bytes() != bytes {
        notice(&format!(
            "{} is printed with unprintable characters replaced; for its exact bytes, use --json or `trellis worker`",
            message.id
        ));
    }
    line
}

/// In valid JSON, tabs and line breaks occur only between tokens, and all other unprintable
/// characters only within strings.
fn json_line(json: &str) -> String {
    let mut line = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            '\t' | '\n' | '\r' => line.push(' '),
            _ if is_unprintable(character) => line += &format!(r"\u{:04x}", u32::from(character)),
            _ => line.push(character),
        }
    }
    line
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

//! Settling leases.

use trellis_api::{
    Code, Problem, Request,
    delivery::{Lease, Settle, Settled},
    fields::{LeaseId, check_range},
    routes,
};
use trellis_queue::managed::{Disposition, QueuePosition};
use trellis_types::{Seconds, limits};

use super::{
    error_text::{full_error, shorten_error},
    leases,
};
use crate::context::Context;

pub(crate) async fn settle(
    cx: &Context<'_>,
    request: Request<routes::SettleMessages>,
) -> Result<Settled, Problem> {
    let Request {
        path: queue, body, ..
    } = request;
    let found =
        body.ack.len() + body.fail.len() + body.release.len() + body.extend.len() + body.dead.len();
    let max = limits::MESSAGES_PER_COMMAND_MAX;
    if found > max {
        let detail = format!("the request has {found} outcomes; the limit is {max}");
        return Err(Problem::new(Code::BatchTooLarge, detail));
    }
    let outcomes = parse_outcomes(body)?;
    let ids: Vec<_> = outcomes.iter().map(|(lease, _)| *lease).collect();
    let mut command = leases::settle_command(&queue, outcomes);
    for item in &mut command.items {
        if let Disposition::Fail { error, .. } | Disposition::Reject { error } =
            &mut item.disposition
        {
            item.response = full_error(error, "").filter(|_| cx.local.keeps_full_errors(&queue));
            *error = shorten_error(std::mem::take(error));
        }
    }
    let results = cx.local.execute(command).await?;
    Ok(Settled::new(ids.into_iter(), results))
}

/// If a lease appears more than once, its first outcome applies.
fn parse_outcomes(body: Settle) -> Result<Vec<(LeaseId, Disposition)>, Problem> {
    let mut outcomes: Vec<(LeaseId, Disposition)> = Vec::new();
    let mut add = |field: &str, lease: &Lease, disposition| -> Result<(), Problem> {
        let lease = LeaseId::parse(field, &lease.0)?;
        if outcomes.iter().all(|(existing, _)| *existing != lease) {
            outcomes.push((lease, disposition));
        }
        Ok(())
    };
    let delay_ms = |field: &str, delay: Option<u32>| {
        let max = limits::MESSAGE_DELAY_SECONDS_MAX;
        let delay = check_range(field, delay.unwrap_or(0), 0..=max)?;
        Ok::<_, Problem>(u64::from(delay) * 1_000)
    };
    for lease in &body.ack {
        add("ack", lease, Disposition::Ack)?;
    }
    for failed in body.fail {
        let disposition = Disposition::Fail {
            delay_ms: delay_ms("fail.delay_s", failed.delay_s)?,
            error: failed.error,
        };
        add("fail.lease_id", &failed.lease_id, disposition)?;
    }
    for released in body.release {
        let disposition = Disposition::Release {
            delay_ms: delay_ms("release.delay_s", released.delay_s)?,
            position: QueuePosition::Default,
            priority: None,
        };
        add("release.lease_id", &released.lease_id, disposition)?;
    }
    for extended in body.extend {
        let max = limits::LEASE_SECONDS_MAX;
        let timeout = extended.timeout_s;
        let timeout = timeout.map(|timeout| check_range("extend.timeout_s", timeout, 1..=max));
        let disposition = Disposition::Extend(Seconds(timeout.transpose()?.unwrap_or(0)));
        add("extend.lease_id", &extended.lease_id, disposition)?;
    }
    for rejected in body.dead {
        let error = rejected.error;
        add(
            "dead.lease_id",
            &rejected.lease_id,
            Disposition::Reject { error },
        )?;
    }
    Ok(outcomes)
}

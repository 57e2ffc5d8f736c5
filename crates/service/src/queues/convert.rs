//! Converts a tube on behalf of a worker, which may choose no settings (ADR 0042).

use bytes::Bytes;
use trellis_api::{
    Code, Problem, Request,
    conversion::{Conversion, HISTORY_DEFAULT_S, default_policy},
    permissions::Permission,
    routes,
    tokens::Access,
};
use trellis_queue::{
    Feature, Machine,
    managed::{Policy, QueueError, SetQueue},
};
use trellis_types::{TubeName, limits, shell_word};

use super::{settings::ATTEMPTS_MAX, share::claim_tube};
use crate::{
    auth::access::Caller, context::Context, error::tube_limit_problem, local::LocalQueues,
};

const CONVERTED: Conversion = Conversion {
    converted: true,
    objection: None,
};

pub(crate) async fn convert(
    cx: &Context<'_>,
    request: Request<routes::ConvertTube>,
) -> Result<Conversion, Problem> {
    let name = &request.path;
    for _ in 0..ATTEMPTS_MAX {
        let Some(command) = prepare(cx.local, cx.caller, name).await? else {
            let objection = cx.local.read_local(|replica| {
                let (config, _) = replica.machine.settings(name)?;
                objection(name, &config.policy)
            })?;
            return Ok(Conversion {
                converted: false,
                objection,
            });
        };
        // A token that may also produce must not exceed its share of tubes by converting.
        claim_tube(cx.local, cx.caller, name).await?;
        if request.query.dry_run {
            return Ok(CONVERTED);
        }
        match cx.local.execute(command).await {
            // Another request has created this queue or reached a limit. The next check says which.
            Err(problem) if matches!(problem.code(), Code::Conflict | Code::MemoryFull) => {}
            result => return result.map(|_| CONVERTED),
        }
    }
    Err(Problem::new(
        Code::Conflict,
        "other requests keep creating queues: try again",
    ))
}

/// Returns why an existing queue does not suit a framework's workers. Unlike `trellis tubes
/// convert`, it accepts a backoff, and a retry limit that keeps the job: the manual advises both
/// for jobs that kill their worker.
fn objection(name: &TubeName, policy: &Policy) -> Option<String> {
    let mut faults = Vec::new();
    let mut flags = Vec::new();
    if policy.drops_exhausted() {
        faults.push("drops a job at its retry limit");
        flags.push("--max-retries unlimited --retry-delay 0 --exhausted bury".to_owned());
    }
    if policy.history.is_none() {
        faults.push("keeps no failed jobs");
        flags.push(format!("--history {HISTORY_DEFAULT_S}"));
    }
    if faults.is_empty() {
        return None;
    }
    Some(format!(
        "queue {name} {}: run `trellis queues set {word} {}`",
        faults.join(" and "),
        flags.join(" "),
        word = shell_word(name)
    ))
}

/// Returns the command that converts the tube, or `None` if it already is a queue. Every worker
/// repeats its request, so a refusal must not cost a log entry.
async fn prepare(
    local: &LocalQueues,
    caller: &Caller,
    name: &TubeName,
) -> Result<Option<SetQueue>, Problem> {
    let at = local.catch_up().await?;
    if local.read_local(|replica| is_queue(replica.machine, name))?? {
        return Ok(None);
    }
    let caller = caller.clone();
    let name = name.clone();
    local
        .read_page_after(at, move |replica| {
            checked_command(replica.machine, &caller, name)
        })
        .await?
}

/// Fails for a queue that is being deleted, because a worker would remember it as converted.
fn is_queue(machine: &Machine, name: &TubeName) -> Result<bool, QueueError> {
    match machine.settings(name) {
        Some((config, _)) if config.deleting => Err(QueueError::Deleting),
        found => Ok(found.is_some()),
    }
}

fn checked_command(
    machine: &Machine,
    caller: &Caller,
    name: TubeName,
) -> Result<Option<SetQueue>, Problem> {
    if is_queue(machine, &name)? {
        return Ok(None);
    }
    let mut command = SetQueue {
        tube: name,
        version: Some(0),
        policy: default_policy(Feature::LastingFailedJobs.is_enabled_at(machine.feature_level())),
        salt: rand::random(),
        queues_max: None,
        annotations: Bytes::new(),
    };
    // This comes first, because the limits of a shard that does not own the name do not matter.
    machine.check_set_queue(&command)?;
    command.queues_max = Some(queues_max(machine, caller, &command.tube)?);
    if machine.tube_id(&command.tube).is_none() && machine.server().tubes >= machine.tubes_max() {
        return Err(tube_limit_problem(machine.tubes_max()));
    }
    Ok(Some(command))
}

/// Returns the number of queues at which `apply` must refuse this conversion, so that concurrent
/// requests cannot exceed a limit. If the shard has 1,200 queues and the caller may convert 990 of
/// them, it has room for 10 more, and the result is 1,210.
fn queues_max(machine: &Machine, caller: &Caller, name: &TubeName) -> Result<u64, Problem> {
    let refusal = |cause: String| {
        let detail = format!(
            "{name} stays a plain tube, because {cause}: exclude tubes that exist for each customer \
             (TRELLIS_CONVERT_EXCLUDE in the PHP package) and delete their queues, or run \
             `trellis tubes convert {word}`, which has no such limit",
            word = shell_word(name)
        );
        Problem::new(Code::ConversionLimit, detail)
    };
    let total = machine.queue_count();
    // Nodes with little memory allow few tubes, and queues must not occupy them all.
    let shard_max =
        limits::CONVERSION_SHARD_QUEUES_MAX.min(machine.tubes_max() / limits::TUBE_SHARES);
    if total >= shard_max {
        return Err(refusal(format!(
            "automatic conversion stops at {shard_max} queues in a shard"
        )));
    }
    let client_max = limits::CONVERSION_CLIENT_QUEUES_MAX;
    let own = machine
        .queues()
        .filter(|(queue, _)| caller.may(Permission::Queue(Access::Convert, queue.as_str())))
        .count() as u64;
    if own >= client_max {
        return Err(refusal(format!(
            "automatic conversion stops at {client_max} queues that one token may convert"
        )));
    }
    Ok(shard_max.min(total + client_max - own))
}

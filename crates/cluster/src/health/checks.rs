//! The health checks behind the liveness, readiness and startup probes.

use std::{sync::atomic::Ordering, time::Duration};

use serde::Serialize;
use trellis_api::phrases::{CHECK_REFUSED, CHECK_STALLED, CHECK_UNKNOWN, CHECK_UNRESOLVED};
use trellis_consensus::{Consensus, time};
use trellis_queue::ServerView;

use super::{
    stall::STALL_TIMEOUT,
    writes::{self, Writes},
};
use crate::{
    ClusterContext, lifecycle::Stage, maintenance::capacity::CapacityLimits,
    membership::activity::own_copy_progress, startup::missing, timeouts::QUORUM_ACK_AGE_MAX,
};

/// The process is not live if its check for stalls has not run for this long.
const STALL_CHECK_AGE_MAX: Duration = Duration::from_secs(30);

/// A node is not ready if its applied index trails the leader's by more entries than this. That is
/// about ten seconds in a busy cluster.
const READY_LAG_MAX: u64 = 5_000;

/// The names of all checks, in the order in which they are reported.
pub const CHECKS: [&str; 14] = [
    "runtime",
    "cluster",
    "member",
    "leader",
    "listeners",
    "lag",
    "quarantine",
    "digest",
    "drain",
    "disk",
    "writes",
    "puts",
    "speed",
    "commits",
];

/// The results of a node's health checks. See design 9.
#[derive(Clone, Debug, Serialize)]
pub struct Health {
    /// Whether the process is working. If not, it should be killed. This does not depend on the
    /// leader, peers or disk space.
    pub live: bool,
    /// Whether all checks pass, so that clients should be sent to this node. Among other things,
    /// its listeners are open and it has had recent contact with a valid leader (design 9.2).
    pub ready: bool,
    /// Whether storage is open and the log has been replayed. The node need not have joined a
    /// cluster or found a leader.
    pub started: bool,
    /// Whether the node is draining, and so should get no new clients.
    pub draining: bool,
    /// Every check, in the order of [`CHECKS`].
    pub checks: Vec<Check>,
}

/// The result of one health check.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// One of the names in [`CHECKS`].
    pub name: &'static str,
    /// False if the check makes the node unready. A check without a result does not.
    pub ok: bool,
    /// A description of what the check found. If it is a problem that leaves the node ready, it
    /// starts with `refused:`, `stalled:` or `unresolved:`, which `trellis health` recognizes.
    pub found: String,
}

impl Health {
    /// Whether the node is unready only because it is behind. It still serves the clients that it
    /// has.
    pub fn is_only_slow(&self) -> bool {
        self.fails_only(&["lag", "speed"])
    }

    /// Whether the node is unready, but still serves the clients that it has. It is behind, or
    /// cannot write to its data directory.
    pub fn is_only_impaired(&self) -> bool {
        self.fails_only(&["lag", "speed", "writes"])
    }

    fn fails_only(&self, names: &[&str]) -> bool {
        let is_tolerable = |check: &Check| check.ok || names.contains(&check.name);
        !self.ready && self.checks.iter().all(is_tolerable)
    }

    /// Returns the descriptions of the checks that failed.
    pub fn reasons(&self) -> impl Iterator<Item = &str> {
        self.checks
            .iter()
            .filter(|check| !check.ok)
            .map(|check| check.found.as_str())
    }
}

pub(crate) fn health(context: &ClusterContext) -> Health {
    let stage = context.stage.borrow().clone();
    let draining = context.is_draining();
    let stall_check_age = time::since(*context.stall_checked_at.lock());
    // A removed node stays live while it waits to be stopped. A restart by its supervisor could
    // make it join again.
    let live = stall_check_age < STALL_CHECK_AGE_MAX
        && !matches!(&stage, Stage::Stopped(reason) if !reason.is_removal());
    let mut checks = vec![Check {
        name: "runtime",
        ok: stall_check_age < STALL_CHECK_AGE_MAX,
        found: format!("last active {} ms ago", stall_check_age.as_millis()),
    }];
    let (running, found) = match &stage {
        Stage::Bootstrapping(reason) => (false, format!("not part of a cluster: {reason}")),
        Stage::Hello(reason) => (false, format!("not participating: {reason}")),
        Stage::Running if !context.has_log() => (
            false,
            match own_copy_progress(context) {
                Some(progress) => format!("{} {progress}", context.name()),
                None => "participating; waiting for the cluster's first log entry".to_owned(),
            },
        ),
        Stage::Running => match missing::client_refusal(context) {
            Some(reason) => (false, reason),
            None => (true, "participating".to_owned()),
        },
        Stage::Stopped(reason) => (false, reason.to_string()),
    };
    checks.push(Check {
        name: "cluster",
        ok: running,
        found,
    });

    let voter = context.membership().is_voter(context.id());
    let found = if voter { "voter" } else { "not a voter yet" };
    checks.push(Check {
        name: "member",
        ok: voter,
        found: found.to_owned(),
    });

    let data_plane = context.data_plane.get();
    checks.push(leader_check(context));
    // A node stays ready through an election, but what it knows of the cluster may be outdated.
    let has_leader = majority_contact_age(context).is_some_and(|age| age <= QUORUM_ACK_AGE_MAX);

    let open = data_plane.is_some_and(|data_plane| data_plane.incarnation().is_some());
    checks.push(Check {
        name: "listeners",
        ok: open,
        found: match data_plane {
            Some(_) if open => "open".to_owned(),
            Some(data_plane) => match context.faults.level_obstacles.lock().clone() {
                Some(obstacles) => format!("the feature level must rise first, but {obstacles}"),
                None => {
                    let reason = data_plane.closed_reason();
                    match context.port_hint.lock().clone() {
                        Some(hint) => format!("{reason}; {hint}"),
                        None => reason,
                    }
                }
            },
            None => "closed: the node is starting".to_owned(),
        },
    });

    let lag = apply_lag(context);
    checks.push(Check {
        name: "lag",
        ok: lag <= READY_LAG_MAX,
        found: if has_leader || lag > 0 {
            format!("{lag} entries behind the leader")
        } else {
            CHECK_UNKNOWN.to_owned()
        },
    });

    let quarantined = context.faults.quarantine_reason.get();
    checks.push(Check {
        name: "quarantine",
        ok: quarantined.is_none(),
        found: match quarantined {
            Some(reason) => format!("quarantined: {reason}; repair it with `trellis rebuild`"),
            None => "not quarantined".to_owned(),
        },
    });
    checks.push(digest_check(context));
    checks.push(Check {
        name: "drain",
        ok: !draining,
        found: if draining { "draining" } else { "not draining" }.to_owned(),
    });
    checks.push(disk_check(context));
    checks.push(writes_check(context));
    checks.push(puts_check(context, has_leader, open, draining));
    checks.push(speed_check(context, has_leader));
    checks.push(commits_check(context, has_leader));
    Health {
        live,
        ready: checks.iter().all(|check| check.ok),
        started: context.consensus.get().is_some(),
        draining,
        checks,
    }
}

/// Fails during an unresolved divergence. The leader keeps serving, so its check passes but still
/// shows the message.
fn digest_check(context: &ClusterContext) -> Check {
    let divergence = context.faults.unresolved_divergence.lock().clone();
    let last_match = context.divergence.lock().last_match(context.id());
    let is_quarantined = context.faults.quarantine_reason.get().is_some();
    Check {
        name: "digest",
        ok: divergence.is_none() || context.role().leader_term().is_some(),
        found: match (divergence, last_match) {
            (Some((_, reason)), _) => format!("{CHECK_UNRESOLVED} {reason}"),
            _ if is_alone(context) => "no other replica to compare with".to_owned(),
            (None, Some(index)) if !is_quarantined => {
                format!("matched another replica at index {index}")
            }
            _ => CHECK_UNKNOWN.to_owned(),
        },
    }
}

fn is_alone(context: &ClusterContext) -> bool {
    context.membership().members.len() == 1
}

/// Fails if this node is excluded for lack of disk space, or has no space for a snapshot that it
/// needs.
fn disk_check(context: &ClusterContext) -> Check {
    const MIB: u64 = 1024 * 1024;
    let own_row = context.member_table.get(context.id());
    let free = own_row.and_then(|(report, _)| Some(report.disk.if_known()?.free / MIB));
    let excluded = context.faults.excluded.load(Ordering::Relaxed);
    let snapshot_space_error = context
        .consensus
        .get()
        .and_then(Consensus::snapshot_space_error);
    if let Some(found) = snapshot_space_error {
        return Check {
            name: "disk",
            ok: false,
            found,
        };
    }
    let found = match free {
        Some(free) if excluded => format!(
            "low on disk space ({free} MiB free); the cluster continues without this node until space is freed"
        ),
        Some(free) => format!("{free} MiB free"),
        None => CHECK_UNKNOWN.to_owned(),
    };
    Check {
        name: "disk",
        ok: !excluded,
        found,
    }
}

/// Fails if this node cannot write to its data directory, unless clients have no better node.
fn writes_check(context: &ClusterContext) -> Check {
    const FAULT: &str = "cannot write to the data directory";
    let verdict = writes::judge(context);
    Check {
        name: "writes",
        ok: verdict != Writes::Failing,
        found: match verdict {
            Writes::Working => "no lasting failure seen".to_owned(),
            Writes::FailingButNeeded => {
                format!("{CHECK_UNRESOLVED} {FAULT}, but no other voter is known to be healthy")
            }
            Writes::Failing => FAULT.to_owned(),
        },
    }
}

/// Reports whether puts are accepted. This check always passes, because a node that refuses puts
/// can still serve all other commands.
fn puts_check(
    context: &ClusterContext,
    has_leader: bool,
    is_open: bool,
    is_draining: bool,
) -> Check {
    let is_serving = has_leader && is_open;
    let data_plane = context.data_plane.get();
    let is_refused_here = data_plane.is_some_and(|data_plane| data_plane.refuses_puts());
    let refused = context.consensus.get().and_then(|consensus| {
        let server = consensus.with_machine(|machine| machine.server());
        puts_refused_reason(context, &server)
    });
    Check {
        name: "puts",
        ok: true,
        found: match refused {
            Some(reason) => format!("{CHECK_REFUSED} {reason}"),
            None if is_refused_here => match context.separate_cluster.lock().clone() {
                Some(cause) => format!("{CHECK_REFUSED} {cause}"),
                None => format!("{CHECK_REFUSED} this node has received SIGUSR1"),
            },
            None if is_draining && is_serving => {
                "accepted from connected clients until the drain ends".to_owned()
            }
            None if is_draining && !is_open => format!("{CHECK_REFUSED} this node is draining"),
            None if is_serving => "accepted".to_owned(),
            None => CHECK_UNKNOWN.to_owned(),
        },
    }
}

/// Fails if the leader has found this node slower than its peers (design 18.2).
fn speed_check(context: &ClusterContext, has_leader: bool) -> Check {
    let reason = context.slow_reason(context.id());
    Check {
        name: "speed",
        ok: reason.is_none(),
        found: match reason {
            Some(reason) => format!("{} is slow: {reason}", context.name()),
            None if is_alone(context) => "no peer to compare with".to_owned(),
            None if has_leader => "not slower than its peers".to_owned(),
            None => CHECK_UNKNOWN.to_owned(),
        },
    }
}

/// Reports whether entries commit. This check always passes, because no other node would serve
/// clients any better.
fn commits_check(context: &ClusterContext, has_leader: bool) -> Check {
    let wait = *context.commit_wait.lock();
    Check {
        name: "commits",
        ok: true,
        found: if wait > STALL_TIMEOUT {
            format!(
                "{CHECK_STALLED} entries have waited {} s for a majority to sync them",
                wait.as_secs()
            )
        } else if has_leader {
            "not stalled".to_owned()
        } else {
            CHECK_UNKNOWN.to_owned()
        },
    }
}

/// The time since the last contact with a valid leader. A leader keeps receiving its own pings for
/// a while after it has lost its majority, so the age of its last quorum acknowledgement also
/// counts.
fn majority_contact_age(context: &ClusterContext) -> Option<Duration> {
    let contact_age = context.leader_contact_age()?;
    let quorum_ack_age = context
        .consensus
        .get()
        .and_then(|consensus| consensus.quorum_ack_age());
    Some(contact_age.max(quorum_ack_age.unwrap_or_default()))
}

/// Checks for recent contact with a valid leader.
pub(crate) fn leader_check(context: &ClusterContext) -> Check {
    let data_plane = context.data_plane.get();
    let contact_age = majority_contact_age(context);
    let age_max = data_plane.map_or(Duration::ZERO, |data_plane| {
        data_plane.ready_contact_age_max()
    });
    Check {
        name: "leader",
        ok: contact_age.is_some_and(|age| age <= age_max),
        found: match contact_age {
            Some(age) => format!(
                "last contact with a majority-backed leader {} ms ago",
                age.as_millis()
            ),
            None if own_copy_progress(context).is_some() => {
                "waiting for the leader's state".to_owned()
            }
            None => "no contact with a leader since startup".to_owned(),
        },
    }
}

/// The number of entries that this node has not applied, among those that it knows to be committed
/// or applied by the leader.
fn apply_lag(context: &ClusterContext) -> u64 {
    let Some(consensus) = context.consensus.get() else {
        return 0;
    };
    let applied = consensus.metrics().applied.unwrap_or_default();
    let leader = context
        .active_leader()
        .and_then(|leader| context.member_table.get(leader));
    let leader_index = leader
        .map_or(0, |(report, _)| report.applied)
        .max(consensus.committed());
    leader_index.saturating_sub(applied)
}

/// Returns why all nodes reply `OUT_OF_MEMORY` to puts, or `None` if puts are accepted.
pub(crate) fn puts_refused_reason(context: &ClusterContext, server: &ServerView) -> Option<String> {
    if !server.puts_refused {
        return context
            .consensus
            .get()?
            .with_machine(CapacityLimits::refusal_reason);
    }
    let failed_job_bytes = context
        .consensus
        .get()
        .and_then(|consensus| consensus.with_machine(|machine| machine.notable_failed_job_bytes()));
    let low_disk = context.low_disk_voters.lock();
    let names: Vec<&str> = low_disk.values().map(String::as_str).collect();
    let mut reason = if names.is_empty() {
        "disk: a majority of nodes is about to run low on space".to_owned()
    } else {
        format!("disk: low on space: {}", names.join(", "))
    };
    if let Some(bytes) = failed_job_bytes {
        let mebibytes = bytes / (1024 * 1024);
        reason +=
            &format!("; failed jobs take {mebibytes} MiB, which `trellis queues dismiss` frees");
    }
    Some(reason)
}

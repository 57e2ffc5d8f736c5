use std::{sync::atomic::Ordering, time::Duration};

use serde::Serialize;
use trellis_consensus::Consensus;

use super::{CapacityLimits, status::puts_refused_reason};
use crate::membership::{ClusterContext, Stage};

/// A runtime that has not turned for so long is dead.
const HEARTBEAT_AGE_MAX: Duration = Duration::from_secs(30);

/// A node whose state is further behind the leader's is not ready, in entries: about ten seconds
/// of a busy cluster.
const READY_LAG_MAX: u64 = 5_000;

/// The names of all checks, in the order in which they are told.
pub const CHECKS: [&str; 11] = [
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
    "puts",
];

/// How a node is, for probes. Source: design 9.
#[derive(Clone, Debug, Serialize)]
pub struct Health {
    /// The process works; if not, it should be killed. Says nothing of leader, peers or room.
    pub live: bool,
    /// It serves clients: listeners open, and a counting leader heard within 5 s, or within
    /// `commit_timeout` where that is less.
    pub ready: bool,
    /// Storage is open and the log replayed. Says nothing of joining or of a leader.
    pub started: bool,
    /// It is on its way out: no new clients, please.
    pub draining: bool,
    /// Every check, in a fixed order.
    pub checks: Vec<Check>,
}

/// One line of a probe's answer.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// Its fixed name.
    pub name: &'static str,
    /// Whether it passed.
    pub ok: bool,
    /// What was found.
    pub found: String,
}

impl Health {
    /// What was found by the checks that failed.
    pub fn reasons(&self) -> impl Iterator<Item = &str> {
        self.checks
            .iter()
            .filter(|check| !check.ok)
            .map(|check| check.found.as_str())
    }
}

pub(crate) fn health(context: &ClusterContext) -> Health {
    let stage = context.stage.borrow().clone();
    let draining = *context.draining.borrow();
    let heartbeat_age = crate::since(*context.last_heartbeat.lock());
    // One that was removed may wait for its end: a new start would bring it back.
    let live = heartbeat_age < HEARTBEAT_AGE_MAX
        && !matches!(&stage, Stage::Stopped(reason) if !reason.is_removal());
    let mut checks = vec![Check {
        name: "runtime",
        ok: heartbeat_age < HEARTBEAT_AGE_MAX,
        found: format!("last active {} ms ago", heartbeat_age.as_millis()),
    }];
    let (running, found) = match &stage {
        Stage::Bootstrapping(reason) => (false, format!("not part of a cluster: {reason}")),
        Stage::Hello(reason) => (false, format!("not participating: {reason}")),
        Stage::Running if !context.has_log() => (
            false,
            "participating; waiting for the cluster's first log entry".to_owned(),
        ),
        Stage::Running => match context.expected_elsewhere.get() {
            Some(reason) => (false, reason.clone()),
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

    let open = data_plane.is_some_and(|data_plane| data_plane.incarnation().is_some());
    checks.push(Check {
        name: "listeners",
        ok: open,
        found: match data_plane {
            Some(_) if open => "open".to_owned(),
            Some(data_plane) => data_plane.closed_reason(),
            None => "closed: the node is starting".to_owned(),
        },
    });

    let lag = apply_lag(context);
    checks.push(Check {
        name: "lag",
        ok: lag <= READY_LAG_MAX,
        found: format!("{lag} entries behind the leader"),
    });

    let quarantined = context.quarantine_reason.get();
    checks.push(Check {
        name: "quarantine",
        ok: quarantined.is_none(),
        found: match quarantined {
            Some(reason) => format!("quarantined: {reason}; repair it with `trellis rebuild`"),
            None => "not quarantined".to_owned(),
        },
    });
    // The leader's word stands while nobody can tell; it is said that it is in doubt.
    let divergence = context.unresolved_divergence.lock().clone();
    checks.push(Check {
        name: "digest",
        ok: divergence.is_none() || context.role().leader_term().is_some(),
        found: match divergence {
            Some((_, reason)) => reason,
            None => "matches all compared replicas".to_owned(),
        },
    });
    checks.push(Check {
        name: "drain",
        ok: !draining,
        found: if draining { "draining" } else { "not draining" }.to_owned(),
    });
    checks.push(disk_check(context));
    checks.push(puts_check(context));
    Health {
        live,
        ready: checks.iter().all(|check| check.ok),
        started: context.consensus.get().is_some(),
        draining,
        checks,
    }
}

/// Whether the cluster goes on without this node for want of disk.
fn disk_check(context: &ClusterContext) -> Check {
    const MIB: u64 = 1024 * 1024;
    let own_row = context.member_table.get(context.id());
    let free = own_row.and_then(|(report, _)| Some(report.disk.if_known()?.free / MIB));
    let excluded = context.excluded.load(Ordering::Relaxed);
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
        None => "not known yet".to_owned(),
    };
    Check {
        name: "disk",
        ok: !excluded,
        found,
    }
}

/// Whether puts are taken. A node whose cluster takes none is ready all the same: for all else.
fn puts_check(context: &ClusterContext) -> Check {
    let refused = context.consensus.get().and_then(|consensus| {
        let (server, capacity) = consensus
            .with_machine(|machine| (machine.server(), CapacityLimits::from_machine(machine)));
        puts_refused_reason(context, &server, capacity)
    });
    Check {
        name: "puts",
        ok: true,
        found: match refused {
            Some(reason) => format!("refused: {reason}"),
            None => "accepted".to_owned(),
        },
    }
}

/// Whether a leader that counts was heard lately enough. A leader hears itself for a while after it
/// has lost its majority; what counts is when that last acknowledged it.
pub(super) fn leader_check(context: &ClusterContext) -> Check {
    let data_plane = context.data_plane.get();
    let contact_age = context.leader_contact_age();
    let quorum_ack_age = context
        .consensus
        .get()
        .and_then(|consensus| consensus.quorum_ack_age());
    let contact_age = contact_age.map(|age| age.max(quorum_ack_age.unwrap_or_default()));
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
            None => "no contact with a leader since startup".to_owned(),
        },
    }
}

/// Entries that the leader has applied, as far as it has told, and this node has not.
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

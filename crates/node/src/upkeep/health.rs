use std::{sync::atomic::Ordering, time::Duration};

use serde::Serialize;
use trellis_consensus::Consensus;

use super::{Bounds, status::why_refused};
use crate::membership::{SharedState, Stage};

/// A runtime that has not turned for so long is dead.
const HEARTBEAT_COUNTS_FOR: Duration = Duration::from_secs(30);

/// A node whose state is further behind the leader's is not ready, in entries: about ten seconds
/// of a busy cluster.
const LAG_FOR_READY: u64 = 5_000;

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

pub(crate) fn health(state: &SharedState) -> Health {
    let stage = state.stage.borrow().clone();
    let draining = *state.draining.borrow();
    let heartbeat = crate::since(*state.heartbeat.lock());
    // One that was removed may wait for its end: a new start would bring it back.
    let live = heartbeat < HEARTBEAT_COUNTS_FOR
        && !matches!(&stage, Stage::Stopped(why) if !why.is_removal());
    let mut checks = vec![Check {
        name: "runtime",
        ok: heartbeat < HEARTBEAT_COUNTS_FOR,
        found: format!("last active {} ms ago", heartbeat.as_millis()),
    }];
    let (running, found) = match &stage {
        Stage::Forming(why) => (false, format!("not part of a cluster: {why}")),
        Stage::Hello(why) => (false, format!("not participating: {why}")),
        Stage::Running if !state.formed() => (
            false,
            "participating; waiting for the cluster's first log entry".to_owned(),
        ),
        Stage::Running => match state.missed.get() {
            Some(why) => (false, why.clone()),
            None => (true, "participating".to_owned()),
        },
        Stage::Stopped(why) => (false, why.to_string()),
    };
    checks.push(Check {
        name: "cluster",
        ok: running,
        found,
    });

    let voter = state.membership().is_voter(state.id());
    let found = if voter { "voter" } else { "not a voter yet" };
    checks.push(Check {
        name: "member",
        ok: voter,
        found: found.to_owned(),
    });

    let core = state.core.get();
    checks.push(leader(state));

    let open = core.is_some_and(|core| core.origin().is_some());
    checks.push(Check {
        name: "listeners",
        ok: open,
        found: match core {
            Some(_) if open => "open".to_owned(),
            Some(core) => core.why_closed(),
            None => "closed: the node is starting".to_owned(),
        },
    });

    let lag = lag(state);
    checks.push(Check {
        name: "lag",
        ok: lag <= LAG_FOR_READY,
        found: format!("{lag} entries behind the leader"),
    });

    let quarantined = state.quarantined.get();
    checks.push(Check {
        name: "quarantine",
        ok: quarantined.is_none(),
        found: match quarantined {
            Some(why) => format!("quarantined: {why}; repair it with `trellis rebuild`"),
            None => "not quarantined".to_owned(),
        },
    });
    // The leader's word stands while nobody can tell; it is said that it is in doubt.
    let doubt = state.doubt.lock().clone();
    checks.push(Check {
        name: "digest",
        ok: doubt.is_none() || state.role().leads().is_some(),
        found: match doubt {
            Some((_, why)) => why,
            None => "matches all compared replicas".to_owned(),
        },
    });
    checks.push(Check {
        name: "drain",
        ok: !draining,
        found: if draining { "draining" } else { "not draining" }.to_owned(),
    });
    checks.push(disk(state));
    checks.push(puts(state));
    Health {
        live,
        ready: checks.iter().all(|check| check.ok),
        started: state.consensus.get().is_some(),
        draining,
        checks,
    }
}

/// Whether the cluster goes on without this node for want of disk.
fn disk(state: &SharedState) -> Check {
    const MIB: u64 = 1024 * 1024;
    let own = state.table.get(state.id());
    let free = own.and_then(|(seen, _)| Some(seen.disk.known()?.free / MIB));
    let left_out = state.left_out.load(Ordering::Relaxed);
    let lacks_room = state.consensus.get().and_then(Consensus::lacks_room);
    if let Some(found) = lacks_room {
        return Check {
            name: "disk",
            ok: false,
            found,
        };
    }
    let found = match free {
        Some(free) if left_out => format!(
            "low on disk space ({free} MiB free); the cluster continues without this node until space is freed"
        ),
        Some(free) => format!("{free} MiB free"),
        None => "not known yet".to_owned(),
    };
    Check {
        name: "disk",
        ok: !left_out,
        found,
    }
}

/// Whether puts are taken. A node whose cluster takes none is ready all the same: for all else.
fn puts(state: &SharedState) -> Check {
    let refused = state.consensus.get().and_then(|consensus| {
        let (server, bounds) =
            consensus.with_machine(|machine| (machine.server(), Bounds::of(machine)));
        why_refused(state, &server, bounds)
    });
    Check {
        name: "puts",
        ok: true,
        found: match refused {
            Some(why) => format!("refused: {why}"),
            None => "accepted".to_owned(),
        },
    }
}

/// Whether a leader that counts was heard lately enough. A leader hears itself for a while after it
/// has lost its majority; what counts is when that last acknowledged it.
pub(super) fn leader(state: &SharedState) -> Check {
    let core = state.core.get();
    let heard = state.leader_heard();
    let acknowledged = state
        .consensus
        .get()
        .and_then(|consensus| consensus.quorum_ack_age());
    let heard = heard.map(|age| age.max(acknowledged.unwrap_or_default()));
    let within = core.map_or(Duration::ZERO, |core| core.ready_within());
    Check {
        name: "leader",
        ok: heard.is_some_and(|age| age <= within),
        found: match heard {
            Some(age) => format!(
                "last contact with a majority-backed leader {} ms ago",
                age.as_millis()
            ),
            None => "no contact with a leader since startup".to_owned(),
        },
    }
}

/// Entries that the leader has applied, as far as it has told, and this node has not.
fn lag(state: &SharedState) -> u64 {
    let Some(consensus) = state.consensus.get() else {
        return 0;
    };
    let applied = consensus.metrics().applied.unwrap_or_default();
    let leader = state.leader().and_then(|leader| state.table.get(leader));
    let there = leader
        .map_or(0, |(seen, _)| seen.applied)
        .max(consensus.committed());
    there.saturating_sub(applied)
}

//! The built-in scenarios for the exhaustive search.

use super::{
    FaultBudget, Setup,
    setup::ScriptCommand::{self, Delete, Poll, Put, Release, Reserve, ReserveJob, Use},
};

/// A named setup that is small enough for an exhaustive search.
pub struct Scenario {
    /// The name that `--scenario` accepts.
    pub name: &'static str,
    pub setup: Setup,
}

/// Returns all scenarios. Each combines short client scripts with a few faults.
pub fn scenarios() -> Vec<Scenario> {
    let no_faults = FaultBudget::default();
    vec![
        scenario(
            "election-and-break",
            [&[Put], &[], &[Reserve], &[]],
            FaultBudget {
                elections: 1,
                stream_breaks: 1,
                ..no_faults
            },
        ),
        scenario(
            "two-elections",
            [&[], &[], &[Put, Put], &[]],
            FaultBudget {
                elections: 2,
                stream_breaks: 1,
                ..no_faults
            },
        ),
        scenario(
            "refused-and-broken",
            [&[], &[], &[Put, Put, Put], &[]],
            FaultBudget {
                failed_proposals: 1,
                stream_breaks: 1,
                ..no_faults
            },
        ),
        scenario(
            "refused-together",
            [&[Put], &[], &[Put, Put], &[]],
            FaultBudget {
                failed_proposals: 1,
                ..no_faults
            },
        ),
        scenario(
            "refused-in-the-log",
            [&[], &[], &[Put, Reserve], &[]],
            FaultBudget {
                failed_proposals: 1,
                elections: 1,
                ..no_faults
            },
        ),
        scenario(
            "behind-a-wait",
            [&[], &[], &[Reserve, Poll, Put], &[Put]],
            FaultBudget {
                disconnects: 1,
                long_jumps: 1,
                ..no_faults
            },
        ),
        scenario(
            "half-close-and-snapshot",
            [&[Put], &[], &[Reserve, Reserve], &[]],
            FaultBudget {
                half_closes: 1,
                snapshots: 1,
                ..no_faults
            },
        ),
        scenario(
            "half-close-of-a-pipeline",
            [&[], &[], &[Reserve, Reserve, Put], &[Put]],
            FaultBudget {
                half_closes: 1,
                long_jumps: 1,
                ..no_faults
            },
        ),
        scenario(
            "crash-and-lease",
            [&[Put], &[], &[Reserve], &[]],
            FaultBudget {
                crashes: 1,
                unreachable_nodes: 1,
                expiries: 1,
                ..no_faults
            },
        ),
        scenario(
            "crash-and-election",
            [&[], &[], &[Put], &[]],
            FaultBudget {
                crashes: 1,
                elections: 1,
                ..no_faults
            },
        ),
        scenario(
            "fence-lease-and-late-open",
            [&[], &[], &[Put, Reserve], &[]],
            FaultBudget {
                fences: 1,
                unreachable_nodes: 1,
                expiries: 1,
                late_opens: 1,
                ..no_faults
            },
        ),
        scenario(
            "fence-election-and-late-open",
            [&[], &[], &[Put], &[]],
            FaultBudget {
                fences: 1,
                elections: 1,
                late_opens: 1,
                ..no_faults
            },
        ),
        scenario(
            "ttr-and-release",
            [&[Put, Delete(1)], &[], &[Reserve, Release(1)], &[]],
            FaultBudget {
                long_jumps: 1,
                ..no_faults
            },
        ),
        scenario(
            "suspended-and-expired",
            [&[Put], &[], &[Reserve], &[]],
            FaultBudget {
                unreachable_nodes: 1,
                suspensions: 1,
                expiries: 1,
                ..no_faults
            },
        ),
        scenario(
            "suspended-twice",
            [&[Put], &[], &[Reserve], &[]],
            FaultBudget {
                unreachable_nodes: 2,
                suspensions: 2,
                ..no_faults
            },
        ),
        scenario(
            "suspended-and-taken-back",
            [&[Put], &[Reserve], &[Reserve], &[]],
            FaultBudget {
                unreachable_nodes: 1,
                suspensions: 1,
                short_jumps: 1,
                ..no_faults
            },
        ),
        scenario(
            "gone-before-the-job",
            [&[Put], &[], &[Reserve], &[Reserve]],
            FaultBudget {
                disconnects: 1,
                half_closes: 1,
                ..no_faults
            },
        ),
        scenario(
            "suspended-and-elected",
            [&[Put], &[], &[Reserve, ReserveJob(1)], &[]],
            FaultBudget {
                unreachable_nodes: 1,
                suspensions: 1,
                elections: 1,
                ..no_faults
            },
        ),
        scenario(
            "takeover-after-a-crash",
            [&[Delete(1), Put], &[], &[Put, ReserveJob(1)], &[]],
            FaultBudget {
                crashes: 1,
                ..no_faults
            },
        ),
        scenario(
            "takeover-while-suspended",
            [&[ReserveJob(1)], &[], &[Put, ReserveJob(1), Delete(1)], &[]],
            FaultBudget {
                unreachable_nodes: 1,
                suspensions: 1,
                ..no_faults
            },
        ),
        scenario(
            "tube-references",
            [&[], &[], &[Reserve, Use], &[Use]],
            FaultBudget {
                disconnects: 2,
                snapshots: 1,
                ..no_faults
            },
        ),
        scenario(
            "polls",
            [&[Put], &[], &[Poll, Put], &[]],
            FaultBudget {
                elections: 1,
                stream_breaks: 1,
                ..no_faults
            },
        ),
        scenario(
            "no-leader-in-time",
            [&[], &[], &[Put, Reserve], &[]],
            FaultBudget {
                elections: 1,
                commit_timeouts: 1,
                ..no_faults
            },
        ),
    ]
}

/// `scripts` lists the scripts of the first node's two clients, then those of the second node's.
fn scenario(name: &'static str, scripts: [&[ScriptCommand]; 4], faults: FaultBudget) -> Scenario {
    let [a, b, c, d] = scripts.map(<[ScriptCommand]>::to_vec);
    Scenario {
        name,
        setup: Setup {
            scripts: [[a, b], [c, d]],
            faults,
            unanswered_max: 3,
            uncommitted_max: 4,
            dropped_rule: None,
        },
    }
}

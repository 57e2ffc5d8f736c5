//! The suites that can catch a seeded bug, and what each one runs.

use anyhow::Context;

pub(super) struct Suite {
    pub(super) name: &'static str,
    pub(super) target: Target,
    /// Whether the suite starts the `trellis` server.
    pub(super) needs_server: bool,
}

pub(super) enum Target {
    /// The tests of `packages` that match a nextest filterset.
    Tests {
        packages: &'static [&'static str],
        filter: &'static str,
    },
    /// A program, which has the name of its package.
    Program {
        name: &'static str,
        args: &'static [&'static str],
    },
}

/// All suites, from cheapest to most expensive.
const SUITES: &[Suite] = &[
    // The integration tests of the state machine, including its replay and differential tests.
    Suite::tests("machine", &["trellis-queue"], "kind(test)"),
    // The unit tests of a node, including those of the session table and of membership.
    Suite::tests(
        "node-units",
        &["trellis-node", "trellis-cluster"],
        "kind(lib)",
    ),
    // The client protocols, authorization, webhooks and the proxy, in one process.
    Suite::tests(
        "frontends",
        &[
            "trellis-beanstalk",
            "trellis-http",
            "trellis-proxy",
            "trellis-push",
            "trellis-service",
            "trellis-sqs",
        ],
        "all()",
    ),
    // Random walks of the model checker.
    Suite::program(
        "model",
        "trellis-sim",
        &["model", "walk", "--seed", "1", "--walks", "5000"],
    ),
    // The storage tests, with crashes, flipped bits and failing disks.
    Suite::tests("store", &["trellis-store"], "all()"),
    // Raft clusters in one process.
    Suite::tests("consensus", &["trellis-consensus"], "kind(test)"),
    // Clusters of complete nodes in one process.
    Suite::tests("node", &["trellis-node"], "kind(test)"),
    // The deterministic simulation, whose histories the checker verifies.
    Suite::program(
        "simulation",
        "trellis-sim",
        &["cluster", "--seeds", "1..13"],
    ),
    // Server processes on a file system that loses unsynced data. It requires root.
    Suite::program(
        "disks",
        "trellis-chaos",
        &["disks", "power-cut", "sync-error", "--rounds", "2"],
    )
    .with_server(),
    // Server processes in failover tests, and under a recorded load that the checker verifies.
    Suite::tests(
        "processes",
        &["trellis-tests"],
        "binary(=e2e) & test(/^cluster::(failover|checked)::/)",
    )
    .with_server(),
];

impl Suite {
    const fn tests(
        name: &'static str,
        packages: &'static [&'static str],
        filter: &'static str,
    ) -> Self {
        Self {
            name,
            target: Target::Tests { packages, filter },
            needs_server: false,
        }
    }

    const fn program(
        name: &'static str,
        program: &'static str,
        args: &'static [&'static str],
    ) -> Self {
        Self {
            name,
            target: Target::Program {
                name: program,
                args,
            },
            needs_server: false,
        }
    }

    const fn with_server(mut self) -> Self {
        self.needs_server = true;
        self
    }

    /// Returns the suites that a comma-separated list names.
    pub(super) fn parse_list(names: &str) -> anyhow::Result<Vec<&'static Self>> {
        let find = |name: &str| {
            SUITES
                .iter()
                .find(|suite| suite.name == name)
                .with_context(|| {
                    let known: Vec<_> = SUITES.iter().map(|suite| suite.name).collect();
                    format!("unknown suite {name}; expected {}", known.join(", "))
                })
        };
        names.split(',').map(str::trim).map(find).collect()
    }
}

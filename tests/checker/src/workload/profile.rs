//! The named parameter sets of the beanstalkd workload.

use trellis_types::TubeName;

use crate::history::ProbeTubes;

/// The parameters of a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    pub name: String,
    /// The number of concurrent clients, not counting probe clients.
    pub clients: u32,
    /// The number of tubes that those clients share.
    pub tubes: u32,
    /// The maximum pause between a reply and the client's next request.
    pub think_time_ms: u32,
    /// The largest priority value of a job. It is small, so that ties are common and IDs affect the
    /// order too.
    pub priority_max: u32,
    /// The maximum delay of a job.
    pub delay_seconds: u32,
    /// The minimum and maximum TTR of a job.
    pub ttr_seconds: (u32, u32),
    /// The maximum length of a job's body.
    pub body_bytes: u32,
    /// How many of 1,000 requests are `pause-tube`, on average.
    pub pauses_permille: u32,
    /// How many of 1,000 steps, not counting sleeps, are an orderly reconnect, on average.
    pub reconnects_permille: u32,
    /// The tubes of the probe clients. The workload has probe clients only if this is set.
    pub probe_tubes: Option<ProbeTubes>,
}

/// No profile has the requested name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown profile {found:?}; the profiles are {allowed}")]
pub struct UnknownProfileError {
    found: String,
    allowed: String,
}

impl Profile {
    /// The names that [`Profile::named`] accepts.
    pub const NAMES: [&'static str; 6] = ["mixed", "busy", "crowded", "timers", "bodies", "idle"];

    /// Returns the profile with this name:
    ///
    /// - `mixed` has a little of everything.
    /// - `busy` has more clients and tubes, and shorter pauses between requests.
    /// - `crowded` is `busy` with still more clients and tubes.
    /// - `timers` stresses delays, TTRs and tube pauses.
    /// - `bodies` uses large bodies.
    /// - `idle` has no clients, so that paced writers can be measured alone.
    pub fn named(name: &str) -> Result<Self, UnknownProfileError> {
        let mixed = Self {
            name: name.to_owned(),
            clients: 12,
            tubes: 4,
            think_time_ms: 40,
            priority_max: 3,
            delay_seconds: 2,
            ttr_seconds: (2, 8),
            body_bytes: 300,
            pauses_permille: 2,
            reconnects_permille: 8,
            probe_tubes: None,
        };
        match name {
            "mixed" => Ok(mixed),
            "busy" => Ok(Self {
                clients: 24,
                tubes: 8,
                think_time_ms: 8,
                ..mixed
            }),
            // Each client waits for its reply. While a node is frozen, a third of them wait for
            // that node, and the others wait a second for each `stats-tube`; enough must remain to
            // keep the cluster under load.
            "crowded" => Ok(Self {
                name: name.to_owned(),
                clients: 42,
                tubes: 14,
                ..Self::named("busy")?
            }),
            "timers" => Ok(Self {
                ttr_seconds: (1, 2),
                delay_seconds: 3,
                pauses_permille: 20,
                think_time_ms: 150,
                ..mixed
            }),
            "bodies" => Ok(Self {
                body_bytes: 65_535,
                tubes: 6,
                ..mixed
            }),
            "idle" => Ok(Self {
                clients: 0,
                ..mixed
            }),
            _ => Err(UnknownProfileError {
                found: name.to_owned(),
                allowed: Self::NAMES.join(", "),
            }),
        }
    }

    /// Returns the name of tube `n`, modulo the number of tubes.
    pub fn tube(&self, n: u32) -> TubeName {
        let name = format!("tube-{}", n % self.tubes.max(1));
        TubeName::parse(name.as_bytes()).unwrap_or_else(|_| TubeName::default_tube())
    }

    /// Returns the tube of the paced writers. Only the drain phase consumes its jobs.
    pub fn paced_tube() -> TubeName {
        TubeName::parse(b"paced").unwrap_or_else(|_| TubeName::default_tube())
    }

    /// Returns the tubes of the pinned writers, which each stay on one node. In a cluster with two
    /// groups, each group owns one of these tubes.
    pub fn pinned_tubes() -> [TubeName; 2] {
        let second = TubeName::parse(b"pinned").unwrap_or_else(|_| TubeName::default_tube());
        [Self::paced_tube(), second]
    }

    /// Returns the tubes of the jobs that outlast the node lease. In a cluster with two groups,
    /// each group owns one of them.
    pub fn long_job_tubes() -> [TubeName; 2] {
        [b"long-0", b"long-1"]
            .map(|name| TubeName::parse(name).unwrap_or_else(|_| TubeName::default_tube()))
    }

    /// Returns every tube that the workload uses, including those reserved for probes, for long
    /// jobs, and for the clients that write at a fixed rate.
    pub fn all_tubes(&self) -> Vec<TubeName> {
        let numbered = (0..self.tubes.max(1)).map(|n| self.tube(n));
        let probe_tubes = self.probe_tubes.iter().flat_map(ProbeTubes::tubes);
        let others = probe_tubes.cloned().chain(Self::pinned_tubes());
        numbered
            .chain(others)
            .chain(Self::long_job_tubes())
            .collect()
    }
}

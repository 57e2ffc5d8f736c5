//! The description of a load, and its validation.

use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};

use crate::drive::{Protocol, SQS_BATCH_MAX};

/// The commands that make up one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mix {
    /// A put, timed until `INSERTED`. The jobs stay on the server.
    Put,
    /// A put, a reserve and a delete, in sequence on one connection.
    Cycle,
    /// A put at one address, timed until a worker that waits at the next address has the job.
    Delivery,
}

/// The load to generate: its protocol, operations, concurrency and duration.
#[derive(Clone, Debug, Args)]
pub(crate) struct Load {
    /// The server's protocol.
    #[arg(long, value_enum, default_value_t, alias = "dialect")]
    pub(crate) protocol: Protocol,
    /// The commands that make up one operation.
    #[arg(long, value_enum, default_value_t = Mix::Put)]
    pub(crate) mix: Mix,
    /// Number of connections, distributed round-robin over the addresses. With `delivery`, the
    /// number of producer and worker pairs.
    #[arg(long, short = 'c', default_value_t = 64)]
    pub(crate) connections: usize,
    /// Operations in flight per connection. It is always 1 with `delivery`.
    #[arg(long, default_value_t = 1)]
    pub(crate) depth: usize,
    /// Messages per request, with the protocols `http`, `sqs` and `nats`. Results count messages;
    /// --rate counts batches.
    #[arg(long, default_value_t = 1)]
    pub(crate) batch: usize,
    /// Size of a job's body in bytes. The content is pseudorandom.
    #[arg(long, default_value_t = 256)]
    pub(crate) body_bytes: usize,
    /// Number of tubes, assigned round-robin to the connections. With `delivery`, each pair has its
    /// own tube.
    #[arg(long, default_value_t = 1)]
    pub(crate) tubes: usize,
    /// Use this tube or queue instead of a new one. With `delivery`, this requires
    /// `--connections 1`.
    #[arg(long, conflicts_with = "tubes")]
    pub(crate) tube: Option<String>,
    /// Switch tubes before each put, among this many named roam-0, roam-1, and so on. 0 disables
    /// this. Requires `--mix put`.
    #[arg(long, default_value_t = 0, alias = "roam")]
    pub(crate) rotate_tubes: usize,
    /// Total operations per second, in an open loop: latency is measured from each operation's
    /// scheduled time. Without this option the loop is closed: a connection starts an operation
    /// when an earlier one finishes.
    #[arg(long)]
    pub(crate) rate: Option<f64>,
    /// Seconds of warm-up before the measurement.
    #[arg(long, default_value_t = 2.0)]
    pub(crate) warm_up: f64,
    /// Measured seconds.
    #[arg(long, short = 's', default_value_t = 10.0)]
    pub(crate) seconds: f64,
    /// Number of load generator threads. Check their CPU usage in the report before raising this.
    #[arg(long, default_value_t = 1)]
    pub(crate) threads: usize,
    /// Seconds without a reply after which the operations in flight count as failed.
    #[arg(long, default_value_t = 30.0, alias = "patience")]
    pub(crate) timeout: f64,
}

/// A validated load, with the addresses to send it to.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) targets: Vec<SocketAddr>,
    pub(crate) load: Load,
    /// The server processes whose CPU and memory usage are reported.
    pub(crate) watched_pids: Vec<u32>,
}

impl Plan {
    /// Validates the load and resolves the addresses. Each of `targets` may be a comma-separated
    /// list.
    pub(crate) fn new(
        targets: &[String],
        load: &Load,
        watched_pids: &[u32],
    ) -> anyhow::Result<Self> {
        ensure!(load.connections >= 1, "--connections must be at least 1");
        ensure!(load.depth >= 1, "--depth must be at least 1");
        ensure!(load.tubes >= 1, "--tubes must be at least 1");
        ensure!(load.threads >= 1, "--threads must be at least 1");
        ensure!(
            load.body_bytes <= 64 << 20,
            "--body-bytes is {}; the maximum is {}",
            load.body_bytes,
            64 << 20
        );
        ensure!(
            load.seconds > 0.0,
            "--seconds is {}; it must be more than 0",
            load.seconds
        );
        ensure!(
            load.warm_up >= 0.0,
            "--warm-up is {}; it must not be negative",
            load.warm_up
        );
        ensure!(
            load.rate.is_none_or(|rate| rate > 0.0),
            "--rate must be more than 0"
        );
        let targets = targets
            .iter()
            .flat_map(|list| list.split(','))
            .map(|target| {
                let mut addresses = target
                    .to_socket_addrs()
                    .with_context(|| format!("--target {target}"))?;
                addresses
                    .next()
                    .with_context(|| format!("--target {target}: no address"))
            })
            .collect::<anyhow::Result<Vec<_>>>()?;
        ensure!(
            load.rotate_tubes == 0
                || (load.mix == Mix::Put && load.protocol == Protocol::Beanstalk),
            "--rotate-tubes requires --mix put and the beanstalkd protocol"
        );
        // In a shared tube, a worker would receive the jobs of other pairs.
        ensure!(
            load.tube.is_none() || load.mix != Mix::Delivery || load.connections == 1,
            "--tube with --mix delivery requires --connections 1, because each pair needs its own tube"
        );
        if load.protocol == Protocol::Etcd {
            ensure!(
                load.mix != Mix::Delivery && load.rate.is_none(),
                "the etcd driver supports neither --mix delivery nor --rate"
            );
        }
        let is_http = matches!(load.protocol, Protocol::Http | Protocol::Sqs);
        ensure!(
            load.batch == 1 || (load.batch > 1 && (is_http || load.protocol == Protocol::Nats)),
            "--batch must be 1, or more with the protocols http, sqs and nats"
        );
        ensure!(
            load.protocol != Protocol::Sqs || load.batch <= SQS_BATCH_MAX,
            "--batch must be at most {SQS_BATCH_MAX} with the protocol sqs"
        );
        if load.batch > 1 || is_http {
            ensure!(
                load.depth == 1 && load.mix != Mix::Delivery,
                "batches and the protocols http and sqs support neither --depth nor --mix delivery"
            );
        }
        let mut load = load.clone();
        load.threads = load.threads.min(load.connections);
        if load.mix == Mix::Delivery {
            load.depth = 1;
        }
        Ok(Self {
            targets,
            load,
            watched_pids: watched_pids.to_vec(),
        })
    }

    pub(crate) fn warm_up(&self) -> Duration {
        Duration::from_secs_f64(self.load.warm_up)
    }

    pub(crate) fn measured_duration(&self) -> Duration {
        Duration::from_secs_f64(self.load.seconds)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        load: Load,
    }

    #[test]
    fn delivery_pairs_cannot_share_a_tube() {
        let plan = |pairs| {
            let args = ["bench", "--mix", "delivery", "--tube", "t", "-c", pairs];
            Plan::new(&[], &CommandLine::parse_from(args).load, &[])
        };
        assert!(plan("1").is_ok());
        assert!(plan("2").is_err());
    }
}

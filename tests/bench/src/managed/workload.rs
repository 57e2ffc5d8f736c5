//! The workloads of `trellis-bench managed`. Each run starts new servers, so that no earlier load
//! affects it. The exception is ElasticMQ, which needs a long warm-up.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Serialize;

use super::options::WorkloadArgs;
use super::sqs;
use super::webhooks::{self, Backlog};
use crate::api::Api;
use crate::drive::{self, Protocol};
use crate::measurement::{RunResult, peak_rss_bytes, report_failures};
use crate::plan::{Load, Mix, Plan};
use crate::servers::{NatsSync, Server, WorkDir, api_address, free_ports};

const BATCH_MESSAGES: usize = 100;
const BATCH_CONNECTIONS: usize = 8;

/// The server whose CPU time is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum System {
    Trellis,
    Beanstalkd,
}

/// A measurement. Each variant's comment states the value that it yields.
#[derive(Clone, Copy, Debug)]
pub(super) enum Workload {
    /// Webhooks per second delivered to nginx, from this many queues with this concurrency each.
    Webhooks(usize, Option<u32>),
    /// The median microseconds from a single HTTP send to its webhook, on an idle cluster.
    LoneWebhook,
    /// The median microseconds from a put to its delivery to a waiting worker, at 100 puts per
    /// second.
    LoneDelivery,
    /// Cycles of put, reserve and delete per second, over this many connections spread across all
    /// nodes.
    Cycles(usize),
    /// Sends or puts per second, over 64 connections to one node.
    Sends(Protocol),
    /// Messages per second that are sent, pulled and acknowledged in batches of [`BATCH_MESSAGES`].
    Batches(Protocol),
    /// Messages per second that are sent, received and deleted in batches of this size, over 64
    /// connections spread across all nodes.
    Messages(Protocol, usize),
    /// The load of [`Self::Messages`] on one ElasticMQ process, with this batch size.
    ElasticMq(usize),
    /// Microseconds of CPU time per operation in the busiest server process, with this many
    /// connections.
    CpuTime(System, Mix, usize),
}

/// The result of one run.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Sample {
    pub(super) value: f64,
    /// The largest peak resident memory among the server's processes.
    pub(super) peak_bytes: u64,
}

impl Workload {
    pub(super) fn unit(self) -> &'static str {
        match self {
            Self::LoneWebhook | Self::LoneDelivery | Self::CpuTime(..) => " µs",
            _ => "/s",
        }
    }

    pub(super) fn measure(
        self,
        args: &WorkloadArgs,
        work_dir: &WorkDir,
        elasticmq: Option<&Server>,
    ) -> anyhow::Result<Sample> {
        let server = match self {
            Self::ElasticMq(_) => elasticmq.context("this row needs --elasticmq")?,
            _ => &self.start(args, work_dir)?,
        };
        let value = self.run(args, work_dir, server)?;
        let peaks = server.pids().into_iter().filter_map(peak_rss_bytes);
        let peak_bytes = peaks.max().context("the server has exited")?;
        Ok(Sample { value, peak_bytes })
    }

    fn start(self, args: &WorkloadArgs, work_dir: &WorkDir) -> anyhow::Result<Server> {
        let (program, nodes) = (&args.comparison.trellis, args.comparison.nodes);
        match self {
            Self::Batches(Protocol::Nats) => {
                Server::nats(&args.nats, NatsSync::Always, &work_dir.launcher("nats")?)
            }
            Self::CpuTime(System::Beanstalkd, ..) => {
                Server::beanstalkd(&args.beanstalkd, &[], &work_dir.launcher("beanstalkd")?)
            }
            _ => {
                let settings = ["push_allow=127.0.0.1/32".to_owned()];
                let (port, launcher) = (free_ports(nodes * 10)?, work_dir.launcher("trellis")?);
                Server::trellis_at(program, nodes, port, &settings, &launcher)
            }
        }
    }

    fn run(self, args: &WorkloadArgs, work_dir: &WorkDir, server: &Server) -> anyhow::Result<f64> {
        let comparison = &args.comparison;
        let duration = Duration::from_secs_f64(comparison.seconds);
        let targets = |protocol| match protocol {
            Protocol::Http | Protocol::Sqs => server
                .targets
                .iter()
                .map(|target| api_address(target))
                .collect(),
            _ => Ok(server.targets.clone()),
        };
        let drive = |targets: &[String], load: Load| -> anyhow::Result<RunResult> {
            let result = drive::run(&Plan::new(targets, &load, &server.pids())?)?;
            ensure!(report_failures(&result), "operations failed");
            Ok(result)
        };
        let api = || api_address(&server.targets[0]).map(|address| Api::new(&address));
        Ok(match self {
            Self::Webhooks(queues, concurrency) => {
                let nginx = Server::nginx(&args.nginx, &work_dir.launcher("nginx")?)?;
                let backlog = Backlog {
                    queues,
                    messages: args.backlog,
                    body_bytes: comparison.body_bytes,
                    concurrency,
                };
                webhooks::drain_rate(
                    &api()?,
                    &server.targets[0],
                    &nginx.targets[0],
                    backlog,
                    duration,
                )?
            }
            Self::LoneWebhook => {
                webhooks::single_webhook_latency(&api()?, comparison.body_bytes, duration)?
            }
            Self::LoneDelivery => {
                let load = Load {
                    rate: Some(100.0),
                    ..comparison.load(Mix::Delivery, 1, 1)
                };
                let result = drive(&server.targets, load)?;
                result
                    .latency
                    .get("delivery")
                    .context("no job arrived")?
                    .p50_us
            }
            Self::Cycles(connections) => {
                drive(&server.targets, comparison.load(Mix::Cycle, connections, 1))?.per_second
            }
            Self::Sends(protocol) => {
                let load = Load {
                    protocol,
                    ..comparison.load(Mix::Put, 64, 1)
                };
                drive(&targets(protocol)?[..1], load)?.per_second
            }
            Self::Batches(protocol) => {
                let load = Load {
                    protocol,
                    batch: BATCH_MESSAGES,
                    ..comparison.load(Mix::Cycle, BATCH_CONNECTIONS, 1)
                };
                drive(&targets(protocol)?, load)?.per_second
            }
            Self::Messages(protocol, batch) => {
                sqs::measure_cycles(&targets(protocol)?, &sqs::load(args, protocol, batch))?
            }
            Self::ElasticMq(batch) => {
                sqs::measure_cycles(&server.targets, &sqs::load(args, Protocol::Sqs, batch))?
            }
            Self::CpuTime(_, mix, connections) => {
                let result = drive(&server.targets, comparison.load(mix, connections, 1))?;
                let cores = result.busiest_cpu_cores.context("the server has exited")?;
                cores / result.per_second * 1e6
            }
        })
    }
}

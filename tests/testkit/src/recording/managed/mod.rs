//! Runs the checker's workload for managed queues over the HTTP API, SQS, WebSockets and the
//! beanstalkd protocol.
//!
//! The workload is a seeded sequence of *scenarios*, several of which run concurrently. Each
//! creates its own queues, sends and consumes messages, audits what remains, and deletes the
//! queues. Its clients record what they observe as events in the history, and the checker verifies
//! them after the run.

mod burial;
mod callers;
mod context;
mod conversion;
mod daily_schedule;
mod delays;
mod failed_jobs;
mod history;
mod http;
mod keys;
mod limits;
mod long_leases;
mod long_timers;
mod operator;
mod other_tubes;
mod overtaken_reports;
mod producer;
mod receiver;
mod reindexing;
mod sqs;
mod two_operators;
mod url_schedule;
mod websocket;
mod workers;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::task::JoinSet;
use trellis_checker::{
    history::{Header, managed::Event},
    workload::scenario::Scenario,
};

use super::{Environment, RunContext};
use context::ScenarioContext;

pub use super::webhook::{Endpoint, Responder, Webhook, WebhookResponse};
pub use long_timers::LongTimers;
pub(super) use receiver::listen;

/// How long the running scenarios may take to complete after the last fault.
pub const COMPLETION_TIMEOUT: Duration = Duration::from_secs(180);

/// Starts the managed scenarios of a run, and keeps a fixed number of them running.
#[derive(Debug)]
pub struct Load {
    seed: u64,
    groups: usize,
    concurrency: u32,
    /// The number of nodes that have an HTTP API. They are the first ones in the run's list.
    nodes: usize,
    next_scenario: AtomicU32,
    stopped: AtomicBool,
}

impl Load {
    /// Creates the load that `header` describes, for the first `nodes` nodes of a cluster.
    pub fn new(header: &Header, nodes: usize) -> Arc<Self> {
        Arc::new(Self {
            seed: header.seed,
            groups: header.groups.len(),
            concurrency: header.managed.map_or(0, |load| load.concurrency),
            nodes,
            next_scenario: AtomicU32::new(0),
            stopped: AtomicBool::new(false),
        })
    }

    /// Returns the number of scenarios that have started.
    pub fn started_count(&self) -> u32 {
        self.next_scenario.load(Ordering::Relaxed)
    }

    /// Stops starting new scenarios. Those that are running continue.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Runs scenarios until the load is stopped and all of them are complete. Returns at once if
    /// the run has no managed load.
    pub async fn run<P: Environment>(self: Arc<Self>, shared: Arc<RunContext<P>>) {
        let mut running = JoinSet::new();
        loop {
            while running.len() < self.concurrency as usize && !self.stopped.load(Ordering::Relaxed)
            {
                let number = self.next_scenario.fetch_add(1, Ordering::Relaxed);
                let scenario = Scenario::generate(self.seed, number, self.groups);
                let context = ScenarioContext::start(shared.clone(), number, scenario, self.nodes);
                running.spawn(async move {
                    let results: [_; 8] = tokio::join!(
                        biased;
                        operator::run(&context),
                        url_schedule::run(&context),
                        daily_schedule::run(&context),
                        sqs::run(&context),
                        long_leases::run(&context),
                        failed_jobs::run(&context),
                        overtaken_reports::run(&context),
                        two_operators::run(&context),
                    )
                    .into();
                    for response in results.into_iter().filter_map(Result::err) {
                        context.record(Event::Unexpected { response });
                    }
                    context.record(Event::Ended);
                });
            }
            if running.join_next().await.is_none() {
                return;
            }
        }
    }
}

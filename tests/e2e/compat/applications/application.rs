//! The applications that the tests run. Each has a tube or queue of its own name.

use std::{net::SocketAddr, time::Duration};

/// How long a long job takes. This exceeds the node lease and the drain of a stop together.
pub(super) const LONG_JOB_TIME: Duration = Duration::from_secs(45);

#[derive(Clone, Copy)]
pub(super) struct Load {
    /// For each beanstalkd application.
    pub(super) workers: usize,
    pub(super) job_seconds: u64,
    /// The percentage of their time for which the workers are busy.
    pub(super) busy_percent: u64,
    /// Whether to use the frameworks of `install.sh frameworks` instead of the system's.
    pub(super) uses_current_php: bool,
    /// The programs' niceness. If dozens of interpreters start with the nodes' priority on two
    /// cores, the nodes miss their heartbeats and lose their leader.
    pub(super) niceness: u8,
    /// Whether an application with jobs of [`LONG_JOB_TIME`] runs beside the frameworks.
    pub(super) has_long_jobs: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Beanstalk,
    /// beanstalkd through `trellis proxy`.
    Proxied,
    /// The HTTP API, with its WebSockets.
    Http,
    Sqs,
    Adf,
}

/// Workers and their producers, as programs of `tests/clients/run.sh`.
#[derive(Clone)]
pub(super) struct Application {
    pub(super) name: String,
    pub(super) protocol: Protocol,
    pub(super) address: SocketAddr,
    pub(super) worker: &'static str,
    pub(super) workers: usize,
    pub(super) producers: Vec<Producer>,
    /// How long a job takes, or how long each reserve of an idle worker waits.
    pub(super) job_time: Duration,
    /// How long the worker's framework may sleep by itself between two jobs.
    pub(super) sleep: Duration,
    pub(super) variables: Vec<(&'static str, String)>,
    /// Whether the worker reconnects and repeats a command that has failed. The others may exit
    /// when their connection closes.
    pub(super) repeats_commands: bool,
}

#[derive(Clone)]
pub(super) struct Producer {
    pub(super) program: &'static str,
    pub(super) tube: String,
    pub(super) interval: Duration,
    pub(super) keeps_connection: bool,
}

impl Application {
    /// Returns one worker of instant jobs, without producers.
    pub(super) fn new(
        name: &str,
        protocol: Protocol,
        address: SocketAddr,
        worker: &'static str,
    ) -> Self {
        let suffix = if protocol == Protocol::Proxied {
            "-proxied"
        } else {
            ""
        };
        Self {
            name: format!("{name}{suffix}"),
            protocol,
            address,
            worker,
            workers: 1,
            producers: Vec::new(),
            job_time: Duration::ZERO,
            sleep: Duration::ZERO,
            variables: Vec::new(),
            repeats_commands: true,
        }
    }

    /// Adds a producer that keeps its connection.
    pub(super) fn fed_by(mut self, program: &'static str, interval_ms: u64) -> Self {
        self.producers.push(Producer {
            program,
            tube: self.name.clone(),
            interval: Duration::from_millis(interval_ms),
            keeps_connection: true,
        });
        self
    }
}

/// Returns the workers of frameworks and libraries, each with a long-lived producer and one that
/// connects for each request.
pub(super) fn frameworks(protocol: Protocol, address: SocketAddr, load: Load) -> Vec<Application> {
    let interval_ms =
        2 * load.job_seconds * 1_000 * 100 / (load.busy_percent * load.workers as u64);
    let application = |name, worker, producer| {
        let mut application = Application::new(name, protocol, address, worker)
            .fed_by(producer, interval_ms)
            .fed_by(producer, interval_ms);
        application.producers[1].keeps_connection = false;
        application.workers = load.workers;
        application.job_time = Duration::from_secs(load.job_seconds);
        application
    };
    // Laravel sleeps for 3 s after an empty reserve, and for 4 s after a closed connection.
    let laravel_sleep = if protocol == Protocol::Proxied { 3 } else { 7 };
    let laravel = |name, block_for: &str| Application {
        sleep: Duration::from_secs(laravel_sleep),
        variables: vec![("BLOCK_FOR", block_for.to_owned())],
        // Pheanstalk repeats a command only up to version 4.
        repeats_commands: false,
        ..application(name, "laravel-worker", "laravel-producer")
    };
    let mut applications = vec![
        laravel("laravel", "0"),
        laravel("laravel-blocking", "5"),
        Application {
            sleep: Duration::from_secs(1),
            ..application("symfony", "symfony-worker", "symfony-producer")
        },
        application("beaneater", "beaneater-worker", "greenstalk-producer"),
        application("greenstalk", "greenstalk-worker", "greenstalk-producer"),
        Application {
            repeats_commands: false,
            ..application("go-beanstalk", "go-beanstalk-worker", "greenstalk-producer")
        },
    ];
    if load.has_long_jobs {
        applications.push(long_jobs(protocol, address, load.workers));
    }
    applications
}

/// Returns `busy` workers that nearly always have a long job with a TTR of ten minutes, and an idle
/// one that takes a job that returns too early.
fn long_jobs(protocol: Protocol, address: SocketAddr, busy: usize) -> Application {
    let mut application = Application {
        workers: busy + 1,
        job_time: LONG_JOB_TIME,
        variables: vec![("TTR_SECONDS", "600".to_owned())],
        ..Application::new("long-jobs", protocol, address, "greenstalk-worker")
    };
    let producer = Producer {
        program: "greenstalk-producer",
        tube: application.name.clone(),
        interval: LONG_JOB_TIME + Duration::from_secs(1),
        keeps_connection: false,
    };
    application.producers = vec![producer; busy];
    application
}

/// Returns an idle worker, and a busy one that reserves ahead. Each also watches a second tube,
/// which stays in shard 0.
pub(super) fn workers_of_two_tubes(protocol: Protocol, address: SocketAddr) -> [Application; 2] {
    let mut idle = Application::new("idle", protocol, address, "idle-worker");
    // A reserve must outlast the loss of a shard's node by more than the commit timeout of 5 s.
    idle.job_time = Duration::from_secs(12);
    let mut ahead = Application::new("ahead", protocol, address, "ahead-worker")
        .fed_by("greenstalk-producer", 400)
        .fed_by("greenstalk-producer", 800);
    ahead.producers[1].tube = format!("near.{}", ahead.name);
    // At this rate, a long-lived connection would never be quiet, and so prolong every stop.
    for producer in &mut ahead.producers {
        producer.keeps_connection = false;
    }
    [idle, ahead].map(|mut application| {
        let second_tube = format!("near.{}", application.name);
        application.variables.push(("OTHER_TUBES", second_tube));
        application
    })
}

/// Returns the clients that send and receive by HTTP requests, at 70 sends per second in all. There
/// are two of the common kinds, so that more nodes have one.
pub(super) fn http_clients(api: SocketAddr) -> Vec<Application> {
    // A producer waits for each response, so one alone would fall behind on a busy machine.
    let application = |name, protocol, worker, producer, interval_ms| {
        let application = Application::new(name, protocol, api, worker);
        (0..4).fold(application, |application, _| {
            application.fed_by(producer, interval_ms)
        })
    };
    let http = |name| application(name, Protocol::Http, "http-worker", "http-producer", 200);
    let boto3 = |name| application(name, Protocol::Sqs, "boto3-worker", "boto3-producer", 320);
    let command = Application::new("trellis-worker", Protocol::Http, api, "trellis-worker")
        .fed_by("http-producer", 200);
    vec![
        http("http-1"),
        http("http-2"),
        boto3("boto3-1"),
        boto3("boto3-2"),
        command,
    ]
}

/// Returns the workers that use a WebSocket. One holds each batch for longer than the 2 s after
/// which a stopping node closes a quiet connection.
pub(super) fn websocket_workers(api: SocketAddr, adf: SocketAddr) -> [Application; 3] {
    let worker = |name, interval_ms| {
        Application::new(name, Protocol::Http, api, "websocket-worker")
            .fed_by("http-producer", interval_ms)
    };
    [
        worker("websocket", 250),
        Application {
            job_time: Duration::from_secs(3),
            ..worker("websocket-slow", 5_000)
        },
        Application::new("adf", Protocol::Adf, adf, "adf-worker").fed_by("adf-producer", 250),
    ]
}

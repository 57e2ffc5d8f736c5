//! The shipped alert rules are quiet during a healthy fortnight, and report each fault added to it.
//!
//! The nodes skip days by restarting with a later wall clock. Each situation is scraped once, and
//! the scrape is repeated for as many minutes as the situation would last. The rules do not see the
//! skipped time, so this does not test those that compare a timestamp with `time()`.

mod prometheus;

use std::{net::SocketAddr, time::Duration};

use serde_json::{Value, json};
use trellis_testkit::{
    Client, poll_until,
    process::{FakeClock, KillOnDrop, Nodes, Timers, clean_command, temporary_dir, trellis_binary},
    user::user_at,
    wait_until,
};
use trellis_types::{JobId, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use self::prometheus::{Case, Scrape, assert_alerts};

const NODES: usize = 3;
const DAY_S: i64 = 86_400;
/// Longer than any rule about a queue's status waits.
const SITUATION_MINUTES: usize = 17;
/// Longer than `TrellisNoTolerance` waits, and shorter than `TrellisNodeNotReady` does.
const DRAIN_MINUTES: usize = 8;
/// The queues that get a batch at night.
const BATCHES: [&str; 4] = ["reports", "exports", "imports", "sms"];

#[test]
fn a_healthy_fortnight_raises_no_alert_and_each_fault_raises_its_own() {
    let mut site = Site::start();
    site.work_day();

    site.skip(8 * DAY_S);
    site.wait_for_all("trellis_scrub_last_success_timestamp", |time| time > 0.0);
    site.work_day();
    site.worker_from_cron();
    site.rolling_restart();

    site.skip(6 * DAY_S);
    site.work_day();
    let [reports, _exports, imports, _sms] = site.nightly_batches();

    let healthy = Case {
        minutes: site.minutes.clone(),
        alerts: Vec::new(),
    };
    assert_alerts(&[healthy]);
    assert_alerts(&[
        site.backlog_that_grows(reports),
        site.flood_with_a_victim(),
        site.worker_that_is_gone(imports),
        site.wave_of_failures(),
        site.lost_voter(),
    ]);
}

/// A cluster, and its scrapes while it was healthy.
struct Site {
    nodes: Nodes,
    /// The HTTP API of the first node.
    api: SocketAddr,
    /// How far the nodes' wall clocks are ahead.
    skipped_s: i64,
    minutes: Vec<Scrape>,
}

/// A worker that is in the middle of a job.
struct BusyWorker {
    client: Client,
    job: JobId,
}

impl BusyWorker {
    fn start(mut client: Client) -> Self {
        let (job, _) = client.reserve(20).expect("a reply").expect("a job");
        Self { client, job }
    }

    fn finish(mut self) -> Client {
        let delete = Request::Delete(self.job);
        (self.client.expect_reply(&delete, &Reply::Deleted)).expect("deleted");
        self.client
    }
}

/// The healthy situations.
impl Site {
    /// Steady jobs, of which one fails, and a backup.
    fn work_day(&mut self) {
        self.run_mail(50, 1);
        let directory = temporary_dir().expect("a directory");
        let path = directory.path().join("jobs.trellis");
        (self.nodes).admin(0, &["backup", "save", &path.to_string_lossy()]);
        self.stay_healthy(SITUATION_MINUTES);
    }

    /// Prometheus always scrapes at the same point between two runs of the worker.
    fn worker_from_cron(&mut self) {
        self.send("cron", 1, None);
        drop(BusyWorker::start(self.client(0, "cron")).finish());
        self.send("cron", 3, None);
        self.wait_for_all("trellis_backlog_age_seconds", |wait_s| wait_s > 11.0);
        self.stay_healthy(SITUATION_MINUTES);
        self.delete_queue("cron");
    }

    /// Each node's drain waits for a long job.
    fn rolling_restart(&mut self) {
        for node in 0..NODES {
            let mut client = self.client(node, "video");
            client.put("a long job", 0).expect("a put");
            let worker = BusyWorker::start(client);
            let mut command = self.nodes.admin_command(node, &["drain", "--wait", "900"]);
            let mut drain = KillOnDrop(command.spawn().expect("it starts"));
            wait_until("every node to know of the drain", || {
                let mut verdicts =
                    (0..NODES).map(|node| self.nodes.status(node)["assessment"].take());
                let outdated = verdicts.find(|verdict| !verdict.to_string().contains("draining"));
                outdated.map_or(Ok(()), Err)
            });
            self.stay_healthy(DRAIN_MINUTES);
            drop(worker.finish());
            assert!(drain.0.wait().expect("the drain ends").success());
            self.nodes.stop(node);
            self.minutes.push(Scrape::of(&self.nodes));
            self.nodes.start_node(node);
            self.nodes.wait_until_ready();
            self.stay_healthy(1);
        }
    }

    /// Returns the workers of [`BATCHES`], two minutes after the batches were sent.
    fn nightly_batches(&mut self) -> [BusyWorker; 4] {
        for queue in BATCHES {
            self.send(queue, 100, Some("acme"));
            self.send(queue, 100, Some("acme"));
        }
        self.send("imports", 10, Some("umbrella"));
        self.skip(120);
        self.wait_for_all("trellis_backlog_age_seconds", |wait_s| wait_s >= 120.0);
        let workers = BATCHES.map(|queue| {
            let client = BusyWorker::start(self.client(0, queue)).finish();
            BusyWorker::start(client)
        });
        self.stay_healthy(SITUATION_MINUTES);
        workers
    }
}

/// The faults. Each is repaired before the next one begins.
impl Site {
    fn backlog_that_grows(&self, _worker: BusyWorker) -> Case {
        let scrape = self.wait_for_status("reports", "backlog_growing", || {
            self.send("reports", 5, None);
        });
        self.delete_queue("reports");
        let alert = r#"{alertname="TrellisBacklogGrowing", queue="reports"}"#;
        self.with_fault(&scrape, SITUATION_MINUTES, alert)
    }

    fn flood_with_a_victim(&self) -> Case {
        self.send("exports", 1, Some("umbrella"));
        let scrape = self.wait_for_status("exports", "flooded", || {});
        self.delete_queue("exports");
        let alert = r#"{alertname="TrellisBacklogGrowing", queue="exports"}"#;
        self.with_fault(&scrape, SITUATION_MINUTES, alert)
    }

    fn worker_that_is_gone(&self, worker: BusyWorker) -> Case {
        drop(worker.finish());
        let scrape = self.wait_for_status("imports", "no_workers", || {});
        self.delete_queue("imports");
        let alert = r#"{alertname="TrellisQueueStalled", queue="imports"}"#;
        self.with_fault(&scrape, SITUATION_MINUTES, alert)
    }

    fn wave_of_failures(&self) -> Case {
        self.run_mail(10, 10);
        let scrape = self.wait_for_status("mail", "failed_jobs", || {});
        self.delete_queue("mail");
        let alert = r#"{alertname="TrellisJobsFailed", queue="mail"}"#;
        self.with_fault(&scrape, SITUATION_MINUTES, alert)
    }

    fn lost_voter(&mut self) -> Case {
        // The workers are connected to the first node.
        self.nodes.kill(NODES - 1);
        let scrape = self.wait_for_scrape("a tolerance of 0", |scrape| {
            scrape.values("trellis_failure_tolerance{") == [0.0; NODES - 1]
                && scrape.values("trellis_raft_has_leader{") == [1.0; NODES - 1]
                && scrape.values("trellis_queue_status{").is_empty()
        });
        let alert = r#"{alertname="TrellisNoTolerance"}"#;
        self.with_fault(&scrape, DRAIN_MINUTES, alert)
    }

    fn with_fault(&self, scrape: &Scrape, minutes: usize, alert: &'static str) -> Case {
        Case {
            minutes: [self.minutes.clone(), vec![scrape.clone(); minutes]].concat(),
            alerts: vec![alert],
        }
    }
}

impl Site {
    fn start() -> Self {
        let binary = trellis_binary().expect("the binary was built");
        let mut nodes = Nodes::prepare(NODES as u16, &binary);
        nodes.set_timers(Timers::Tolerant);
        let api_of = |clients: SocketAddr| SocketAddr::new(clients.ip(), clients.port() + 3);
        for node in 0..NODES {
            let setting = format!("api_listen={}", api_of(nodes.address(node)));
            nodes.launch(node).flags = vec!["--set".to_owned(), setting];
        }
        let api = api_of(nodes.address(0));
        nodes.start_all();
        let site = Self {
            nodes,
            api,
            skipped_s: 0,
            minutes: Vec::new(),
        };
        site.run("tubes convert mail --yes");
        for queue in [
            "cron",
            "reports --concurrency 2",
            "exports",
            "imports --per-key-fair",
            "sms --rate 10/s",
        ] {
            site.run(&format!("queues create {queue} --processing-timeout 1h"));
        }
        site
    }

    /// Restarts all nodes with the wall clock that they would have after `seconds`.
    fn skip(&mut self, seconds: i64) {
        self.skipped_s += seconds;
        for node in 0..NODES {
            self.nodes.kill(node);
            let offset_file = self.nodes.data_dir(node).with_extension("clock");
            let clock = FakeClock::new(offset_file).expect("a clock");
            clock.set(self.skipped_s).expect("the clock is set");
            self.nodes.launch(node).variables = clock.env_variables();
        }
        self.nodes.start_all();
    }

    /// Records the present situation for `minutes`. A moment of transition must not stand for all
    /// of them, so this waits for it to pass. If it does not pass, the rules will report it.
    fn stay_healthy(&mut self, minutes: usize) {
        let (Ok(scrape) | Err(scrape)) =
            poll_until(Duration::from_secs(20), Duration::from_millis(100), || {
                let scrape = Scrape::of(&self.nodes);
                let has_settled = scrape.values("trellis_failure_tolerance{") == [1.0; NODES]
                    && scrape.values("trellis_raft_has_leader{") == [1.0; NODES]
                    && scrape.values("trellis_backlog_age_seconds").len() == NODES
                    && scrape.values("trellis_warning{").is_empty()
                    && scrape.values("trellis_queue_status{").is_empty();
                if has_settled { Ok(scrape) } else { Err(scrape) }
            });
        self.minutes.extend(vec![scrape; minutes]);
    }

    fn wait_for_scrape(&self, description: &str, holds: impl Fn(&Scrape) -> bool) -> Scrape {
        wait_until(description, || {
            let scrape = Scrape::of(&self.nodes);
            if holds(&scrape) {
                Ok(scrape)
            } else {
                Err(scrape)
            }
        })
    }

    /// Waits until every node exports a value of `metric` that `holds`.
    fn wait_for_all(&self, metric: &str, holds: impl Fn(f64) -> bool) {
        self.wait_for_scrape(metric, |scrape| {
            let values = scrape.values(metric);
            values.len() == NODES && values.into_iter().all(&holds)
        });
    }

    /// Repeats `cause` until `queue` has `status`, and no other queue needs attention.
    fn wait_for_status(&self, queue: &str, status: &str, cause: impl Fn()) -> Scrape {
        let labels = format!(r#"queue="{queue}",status="{status}""#);
        self.wait_for_scrape(&labels, |scrape| {
            cause();
            let found = scrape.values(&labels).len();
            found > 0 && found == scrape.values("trellis_queue_status{").len()
        })
    }

    /// Runs `count` jobs, of which the first `failures` are reported as failed.
    fn run_mail(&self, count: usize, failures: usize) {
        self.send("mail", count, None);
        let mut client = self.client(0, "mail");
        for index in 0..count {
            let worker = BusyWorker::start(client);
            if index < failures {
                let path = format!("/queues/mail/messages/{}/report", worker.job.0);
                self.post(&path, json!({"error": "the address does not exist"}));
            }
            client = worker.finish();
        }
    }

    fn send(&self, queue: &str, count: usize, key: Option<&str>) {
        let messages = vec![json!({"body": 1, "key": key}); count];
        let path = format!("/queues/{queue}/messages");
        self.post(&path, json!({"messages": messages}));
    }

    fn delete_queue(&self, queue: &str) {
        self.run(&format!("queues delete {queue} --yes"));
    }

    fn post(&self, path: &str, body: Value) {
        user_at(self.api).expect_ok("POST", path, body);
    }

    fn run(&self, line: &str) {
        let mut command = clean_command(&self.nodes.nodes[0].launch.binary);
        command.env("TRELLIS_API", self.api.to_string());
        let output = command.args(line.split(' ')).output().expect("it runs");
        assert!(output.status.success(), "{line}: {output:?}");
    }

    fn client(&self, node: usize, tube: &str) -> Client {
        let tube = TubeName::parse(tube.as_bytes()).expect("a name");
        Client::for_tube(self.nodes.address(node), &tube).expect("a client")
    }
}

//! Moves a large tenant under producers and workers of each kind, and kills the command or a node
//! at a random point. The test's own records say which jobs must exist.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs, io,
    io::{BufRead as _, BufReader},
    ops::RangeInclusive,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use trellis_testkit::{
    Client,
    admin::http_request,
    process::{Cluster, Timers, temporary_dir},
    user::text,
    wait_until,
};
use trellis_types::{Priority, Seconds};
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    bodies,
    consumers::{WebSocketWorker, post},
    shard_of, tube, when_linked,
};
use crate::cli::{ChildGuard, Outcome, Shell};

const QUEUES: u64 = 50;
const JOBS_PER_QUEUE: u64 = 200;
const NODES_PER_SHARD: u16 = 3;

/// Its jobs are the dead letters of `a.0`.
const DEAD_LETTER_QUEUE: &str = "a.49";
const PAUSED_QUEUE: &str = "a.1";

/// Each of these queues has one worker, which uses the HTTP API.
const HTTP_QUEUE: &str = "a.http";
const WEBSOCKET_QUEUE: &str = "a.websocket";
const COMMAND_QUEUE: &str = "a.command";
const API_QUEUES: [&str; 3] = [HTTP_QUEUE, WEBSOCKET_QUEUE, COMMAND_QUEUE];

/// These queues have no workers.
const ORDERED_QUEUE: &str = "a.ordered";
const SCHEDULED_QUEUE: &str = "a.scheduled";
const FAILED_QUEUE: &str = "a.failed";

const ORDERED_JOBS: u64 = 300;
const FAILED_JOBS: u64 = 5;

/// The steps that the command announces.
const STEPS: [&str; 9] = [
    "pausing",
    "copying",
    "deleting",
    "reassigning",
    "creating",
    "recreating",
    "importing",
    "opening",
    "schedules",
];

/// Paces the clients, so that they leave most of the backlog and of the processor.
const CLIENT_PACE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    Nobody,
    Command,
    NodeOfOldShard,
    NodeOfNewShard,
}

/// A job's body is its number.
#[derive(Default)]
struct Ledger {
    next_number: AtomicU64,
    /// The queue and the state of each acknowledged job.
    acknowledged: Mutex<BTreeMap<u64, (String, &'static str)>>,
    runs: Mutex<Vec<u64>>,
    is_stopping: AtomicBool,
}

impl Ledger {
    fn put_request(&self, delay: u32) -> (u64, Request) {
        let number = self.next_number.fetch_add(1, Ordering::SeqCst);
        let request = Request::Put {
            priority: Priority(1_024),
            delay: Seconds(delay),
            ttr: Seconds(5),
            body: number.to_string().into(),
        };
        (number, request)
    }

    fn acknowledge(&self, number: u64, queue: &str, state: &'static str) {
        let mut acknowledged = self.acknowledged.lock().expect("a lock");
        acknowledged.insert(number, (queue.to_owned(), state));
    }

    /// Repeats a client's session, which ends when its node is killed.
    fn run_client(&self, mut session: impl FnMut() -> io::Result<()>) {
        while !self.is_stopping() {
            let _ = session();
            thread::sleep(CLIENT_PACE);
        }
    }

    fn record_run(&self, message: &Value) {
        let number = message["body"].as_u64().expect("a number");
        self.runs.lock().expect("a lock").push(number);
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }
}

/// Stops the clients even if the test panics, because the scope waits for them.
struct StopClients<'a>(&'a Ledger);

impl Drop for StopClients<'_> {
    fn drop(&mut self) {
        self.0.is_stopping.store(true, Ordering::SeqCst);
    }
}

/// Gives each queue ready, delayed and buried jobs. A third of the queues are plain tubes.
fn fill(shell: &Shell, ledger: &Ledger) {
    let api = shell.api();
    let dead_letters = json!({ "dead_letter_queue": DEAD_LETTER_QUEUE, "max_retries": 0 });
    api.expect_ok("PUT", &format!("/queues/{DEAD_LETTER_QUEUE}"), json!({}));
    api.expect_ok("PUT", "/queues/a.0", dead_letters);
    for name in API_QUEUES {
        let settings = json!({ "max_retries": null, "retry_delay_s": 0 });
        api.expect_ok("PUT", &format!("/queues/{name}"), settings);
    }
    for index in 0..QUEUES {
        let name = format!("a.{index}");
        let is_dead_letter = name == DEAD_LETTER_QUEUE;
        let origin = if is_dead_letter { "a.0" } else { &name };
        if index % 3 == 1 && !is_dead_letter {
            let settings = json!({ "max_retries": 100 + index, "exhausted": "bury" });
            api.expect_ok("PUT", &format!("/queues/{name}"), settings);
        }
        let mut client =
            Client::for_tube(shell.cluster.address(0), &tube(origin)).expect("a client");
        let mut numbers = Vec::new();
        for position in 0..JOBS_PER_QUEUE {
            let state = match position % 10 {
                _ if is_dead_letter => "dead",
                0 if index > 0 => "dead",
                1 | 2 => "delayed",
                _ => "ready",
            };
            let (number, put) = ledger.put_request(if state == "delayed" { 3_600 } else { 0 });
            client.send(&put).expect("a put");
            numbers.push((number, state));
        }
        let mut deaths = Vec::new();
        for (number, state) in numbers {
            let Ok(Reply::Inserted(job)) = client.receive() else {
                panic!("job {number} was refused");
            };
            if state == "dead" {
                deaths.push(job);
            }
            ledger.acknowledge(number, &name, if is_dead_letter { "ready" } else { state });
        }
        for &job in &deaths {
            let priority = Priority(1_024);
            let delay = Seconds(0);
            let give_up = if is_dead_letter {
                Request::Release {
                    job,
                    priority,
                    delay,
                }
            } else {
                Request::Bury { job, priority }
            };
            client.send(&Request::ReserveJob(job)).expect("sent");
            client.send(&give_up).expect("sent");
        }
        for _ in deaths {
            assert!(matches!(client.receive(), Ok(Reply::Reserved { .. })));
            assert!(matches!(
                client.receive(),
                Ok(Reply::Buried | Reply::Released)
            ));
        }
    }
    assert_eq!(shell.get(DEAD_LETTER_QUEUE)["ready"], JOBS_PER_QUEUE);
    shell.ok("queues set a.0 --max-retries 100");
    shell.ok(&format!("queues pause {PAUSED_QUEUE}"));
}

/// Adds an ordered queue with a backlog, a schedule and failed jobs.
fn fill_special_queues(shell: &Shell, ledger: &Ledger) {
    shell.ok(&format!("queues create {ORDERED_QUEUE} --per-key-ordered"));
    for _ in 0..ORDERED_JOBS {
        wait_until("a send", || send_ordered(&shell.cluster, 0, ledger));
    }
    shell.ok(&format!("queues create {SCHEDULED_QUEUE}"));
    let schedule = json!({ "cron": "* * * * *", "queue": SCHEDULED_QUEUE, "body": "tick" });
    shell.api().expect_ok("PUT", "/schedules/tick", schedule);
    shell.ok(&format!("tubes convert {FAILED_QUEUE}"));
    for number in 0..FAILED_JOBS {
        shell.give_up_on(FAILED_QUEUE, &number.to_string());
    }
}

/// Sends the next message of one key, and tries again soon after a refusal.
fn produce_in_order(cluster: &Cluster, ledger: &Ledger, random: &mut StdRng) -> io::Result<()> {
    send_ordered(cluster, random_node(random), ledger)
}

/// Each attempt has a new number, because one without a response may have been stored.
fn send_ordered(cluster: &Cluster, node: u16, ledger: &Ledger) -> io::Result<()> {
    let number = ledger.next_number.fetch_add(1, Ordering::SeqCst);
    let response = http_request(
        cluster.api_address(node),
        "POST",
        &format!("/v1/queues/{ORDERED_QUEUE}/messages"),
        &json!({ "body": number, "key": "k" }).to_string(),
        Duration::from_secs(30),
    )?;
    if response.status != 200 {
        return Err(io::Error::other(response.body));
    }
    ledger.acknowledge(number, ORDERED_QUEUE, "ready");
    Ok(())
}

/// Checks that the schedule sends in the new shard, and that each failed job can be retried once.
fn check_special_queues(shell: &Shell, new_shard: u16) {
    let api = shell.api();
    let run = api.expect_ok("POST", "/schedules/tick/run", Value::Null);
    assert_eq!(shard_of(&run), u64::from(new_shard), "{run}");
    for message in shell.messages(SCHEDULED_QUEUE, "ready") {
        assert_eq!(message["body"], "tick");
    }
    assert_eq!(shell.get(FAILED_QUEUE)["failed_jobs"], FAILED_JOBS);
    assert!(shell.messages(FAILED_QUEUE, "dead").is_empty());
    let retry = format!("/queues/{FAILED_QUEUE}/failed-jobs/retry");
    api.expect_ok("POST", &retry, json!({ "all": true, "force": true }));
    let mut retried = bodies(shell, FAILED_QUEUE);
    retried.sort_unstable();
    assert_eq!(retried, Vec::from_iter(0..FAILED_JOBS));
}

/// Puts one job, like a web request. Some go to tubes that did not exist before the move.
fn produce(cluster: &Cluster, ledger: &Ledger, random: &mut StdRng) -> io::Result<()> {
    let name = if random.random_ratio(1, 4) {
        API_QUEUES[random.random_range(0..API_QUEUES.len())].to_owned()
    } else {
        format!("a.{}", random.random_range(0..QUEUES + 2))
    };
    put(cluster, random_node(random), ledger, &name).map(drop)
}

/// Returns the number of the new job.
fn put(cluster: &Cluster, node: u16, ledger: &Ledger, name: &str) -> io::Result<u64> {
    let mut client = Client::connect(cluster.address(node))?;
    client.expect_reply(&Request::Use(tube(name)), &Reply::Using(tube(name)))?;
    let (number, put) = ledger.put_request(0);
    match client.request(&put)? {
        Reply::Inserted(_) => ledger.acknowledge(number, name, "ready"),
        refusal => return Err(io::Error::other(format!("{refusal:?}"))),
    }
    Ok(number)
}

fn random_node(random: &mut StdRng) -> u16 {
    random.random_range(0..2 * NODES_PER_SHARD)
}

fn work_over_http(cluster: &Cluster, ledger: &Ledger, random: &mut StdRng) -> io::Result<()> {
    let mut call = |action, body| {
        post(
            cluster.api_address(random_node(random)),
            HTTP_QUEUE,
            action,
            &body,
        )
    };
    let pulled = call("pull", json!({ "max": 1, "timeout_s": 20, "wait_s": 1 }))?;
    if let Some(message) = pulled["messages"].get(0) {
        ledger.record_run(message);
        wait_until("an acknowledgement", || {
            call("settle", json!({ "ack": [message["lease_id"]] }))
        });
    }
    Ok(())
}

fn work_over_websocket(cluster: &Cluster, ledger: &Ledger, random: &mut StdRng) -> io::Result<()> {
    let api = cluster.api_address(random_node(random));
    let mut worker = WebSocketWorker::connect(api, &[WEBSOCKET_QUEUE])?;
    let mut is_settling = false;
    while is_settling || !ledger.is_stopping() {
        let Some(frame) = worker.poll()? else {
            continue;
        };
        is_settling = false;
        if let Some(message) = frame["messages"].get(0) {
            ledger.record_run(message);
            worker.send(&json!({ "batch": frame["batch"] }))?;
            is_settling = true;
        } else if frame["problem"].is_object() && frame["problem"]["code"] != "queue_not_found" {
            // A node has failed.
            break;
        }
    }
    worker.close();
    Ok(())
}

/// Starts `trellis worker`, which appends its jobs to the file `ran`.
fn start_command_worker(shell: &Shell) -> ChildGuard {
    let nodes = (0..2 * NODES_PER_SHARD).map(|node| shell.cluster.api_address(node).to_string());
    let api = nodes.collect::<Vec<_>>().join(",");
    shell.spawn(&format!(
        "worker --queue {COMMAND_QUEUE} --api {api} --exec 'echo $(cat) >>ran'"
    ))
}

fn runs_of_command_worker(shell: &Shell) -> Vec<u64> {
    let ran = fs::read_to_string(shell.path("ran")).unwrap_or_default();
    ran.lines()
        .map(|line| line.parse().expect("a number"))
        .collect()
}

/// Waits until each worker of the API has run a new job.
fn check_api_workers(shell: &Shell, ledger: &Ledger) {
    for name in API_QUEUES {
        let number = wait_until("a put", || put(&shell.cluster, 0, ledger, name));
        wait_until(&format!("the worker of {name}"), || {
            let has_run = ledger.runs.lock().expect("a lock").contains(&number)
                || runs_of_command_worker(shell).contains(&number);
            has_run.then_some(()).ok_or_else(|| shell.get(name))
        });
    }
}

/// Converts a tube as the PHP package does, and runs some of its jobs.
fn work(cluster: &Cluster, ledger: &Ledger, random: &mut StdRng) -> io::Result<()> {
    let name = format!("a.{}", random.random_range(0..QUEUES - 1));
    let node = random_node(random);
    let path = format!("/v1/queues/{name}/convert");
    http_request(
        cluster.api_address(node),
        "POST",
        &path,
        "",
        Duration::from_secs(30),
    )?;
    let mut client = Client::for_tube(cluster.address(node), &tube(&name))?;
    for _ in 0..3 {
        let Some((job, body)) = client.reserve(0)? else {
            break;
        };
        let number = body.parse().expect("a number");
        ledger.runs.lock().expect("a lock").push(number);
        thread::sleep(CLIENT_PACE);
        client.expect_reply(&Request::Delete(job), &Reply::Deleted)?;
    }
    Ok(())
}

/// Runs the command, and kills the victim shortly after a random step has begun.
fn interrupt(
    shell: &Shell,
    line: &str,
    victim: Victim,
    old_shard: u16,
    random: &mut StdRng,
) -> Outcome {
    let mut command = shell.start(line, "");
    let step = STEPS[random.random_range(0..STEPS.len())];
    let delay = Duration::from_millis(random.random_range(0..500));
    println!("kills {victim:?} {delay:?} after {step:?}");
    let stderr = BufReader::new(command.stderr.take().expect("a pipe"));
    let mut lines = stderr.lines().map(|line| line.expect("text"));
    let has_reached_step = lines.any(|line| line.contains(step));
    assert!(has_reached_step, "{:?}", Outcome::wait_for(command));
    thread::sleep(delay);
    let mut kill_node_of = |shard: u16| {
        let node = shard * NODES_PER_SHARD + random.random_range(0..NODES_PER_SHARD);
        shell.cluster.kill(node)
    };
    let killed = match victim {
        Victim::Nobody => Ok(()),
        Victim::Command => command.kill(),
        Victim::NodeOfOldShard => kill_node_of(old_shard),
        Victim::NodeOfNewShard => kill_node_of(1 - old_shard),
    };
    killed.expect("a process");
    lines.for_each(|line| println!("{line}"));
    Outcome::wait_for(command)
}

/// Repeats a killed command, first with another directory. That may succeed only if the kill came
/// after the end of the move.
fn resume(shell: &Shell, line: &str) -> Outcome {
    let elsewhere = shell.run(&line.replace("--dir move", "--dir other"), "");
    let resumed = shell.ok(line);
    if elsewhere.code == Some(0) {
        resumed.expect_exit(0, "had already finished")
    } else {
        elsewhere.expect_exit(1, "another move");
        resumed
    }
}

fn check_seed(seed: u64) {
    println!(
        "replay: TRELLIS_SEED={seed} sh tests/scripts/cargo.sh xtask test relocation::faults::seed_1_"
    );
    let mut random = StdRng::seed_from_u64(seed);
    let victims = [
        Victim::Nobody,
        Victim::Command,
        Victim::NodeOfOldShard,
        Victim::NodeOfNewShard,
        Victim::Command,
    ];
    let victim = victims[(seed % 5) as usize];
    let old_shard = random.random_range(0..2);
    let new_shard = 1 - old_shard;
    let cluster = Cluster::builder()
        .groups(2)
        .nodes(NODES_PER_SHARD)
        .timers(Timers::Tolerant)
        .auto_restart();
    let shell = when_linked(Shell {
        cluster: cluster.start().expect("a cluster"),
        directory: temporary_dir().expect("a directory"),
    });
    wait_until("the first placement", || {
        let outcome = shell.run(&format!("tubes place a.* --group {old_shard}"), "");
        (outcome.code == Some(0)).then_some(()).ok_or(outcome)
    });
    let ledger = Ledger::default();
    fill(&shell, &ledger);
    fill_special_queues(&shell, &ledger);

    let line = format!("tubes relocate a.* --group {new_shard} --dir move --yes");
    let mut command_worker = start_command_worker(&shell);
    let report = thread::scope(|scope| {
        let _stop = StopClients(&ledger);
        for client in [
            produce,
            produce,
            produce_in_order,
            work,
            work,
            work_over_http,
            work_over_websocket,
        ] {
            let mut random = StdRng::seed_from_u64(random.random());
            let cluster = &shell.cluster;
            let ledger = &ledger;
            scope.spawn(move || ledger.run_client(|| client(cluster, ledger, &mut random)));
        }
        check_api_workers(&shell, &ledger);
        let outcome = interrupt(&shell, &line, victim, old_shard, &mut random);
        let outcome = match victim {
            Victim::Command => resume(&shell, &line),
            // The command waits for a node that restarts.
            _ => outcome.expect_exit(0, "has finished"),
        };
        let runs = || ledger.runs.lock().expect("a lock").len();
        let runs_before = runs();
        wait_until("workers in the new shard", || {
            (runs() > runs_before).then_some(()).ok_or(runs_before)
        });
        check_api_workers(&shell, &ledger);
        outcome.out
    });
    kill_process(Pid::from_child(&command_worker.0), Signal::TERM).expect("a worker");
    assert!(command_worker.0.wait().expect("an exit").success());
    let runs = runs_of_command_worker(&shell);
    ledger.runs.lock().expect("a lock").extend(runs);
    check_jobs(&shell, ledger, victim, new_shard, &report);
    check_special_queues(&shell, new_shard);
}

fn check_jobs(shell: &Shell, ledger: Ledger, victim: Victim, new_shard: u16, report: &str) {
    let list = wait_until("nothing in flight, and all nodes", || {
        // Unlike `queues list`, this includes the plain tubes that producers have created since.
        let (_, list) = shell
            .api()
            .request("GET", "/queues?limit=100", &Value::Null);
        let is_complete = list["silent_groups"].is_null() && list["next"].is_null();
        let is_quiet = |queues: &Vec<Value>| queues.iter().all(|queue| queue["in_flight"] == 0);
        (is_complete && list["queues"].as_array().is_some_and(is_quiet))
            .then(|| list.clone())
            .ok_or(list)
    });
    // Requests go to the owner of a tube, so a stranded job would be missing here.
    let mut stored = BTreeMap::<_, Vec<_>>::new();
    for queue in list["queues"].as_array().expect("queues") {
        let name = text(&queue["name"]);
        if name == SCHEDULED_QUEUE {
            continue;
        }
        for state in ["ready", "delayed", "dead"] {
            // The dead letters of this queue are listed in their own queue too.
            if name == "a.0" && state == "dead" {
                continue;
            }
            for message in shell.messages(&name, state) {
                assert_eq!(shard_of(&message), u64::from(new_shard), "{message}");
                let number = message["body"].as_u64().expect("a number");
                stored
                    .entry(number)
                    .or_default()
                    .push((name.clone(), state));
            }
        }
    }
    let runs = ledger.runs.into_inner().expect("a lock");
    let has_run: BTreeSet<_> = runs.iter().copied().collect();
    let acknowledged = ledger.acknowledged.into_inner().expect("a lock");
    assert!(acknowledged.len() as u64 > QUEUES * JOBS_PER_QUEUE);
    for (number, place) in &acknowledged {
        match stored.get(number) {
            Some(places) => assert!(
                places.iter().all(|found| found == place),
                "{number}: {places:?}"
            ),
            None => assert!(
                has_run.contains(number),
                "job {number} of {place:?} is lost"
            ),
        }
        let may_run = place.1 == "ready" && place.0 != PAUSED_QUEUE;
        // If a placement fails after the paused queue was deleted, its name is a plain tube until
        // the next round.
        let is_new = *number >= QUEUES * JOBS_PER_QUEUE;
        assert!(
            may_run || is_new || !has_run.contains(number),
            "job {number} of {place:?} has run"
        );
    }

    // An interruption can repeat a batch, so only the first occurrence of a job counts.
    let mut seen = BTreeSet::new();
    let mut order = bodies(shell, ORDERED_QUEUE);
    order.retain(|number| acknowledged.contains_key(number) && seen.insert(*number));
    assert!(order.is_sorted(), "the key is out of order: {order:?}");

    let occurrences = runs.len() + stored.values().map(Vec::len).sum::<usize>();
    let distinct = has_run.iter().chain(stored.keys()).collect::<BTreeSet<_>>();
    let repeated = occurrences - distinct.len();
    let reported = report.split_once("and up to ").map_or(0, |(_, rest)| {
        let number = rest.split(' ').next().expect("a word");
        number.replace(',', "").parse().expect("a number")
    });
    println!(
        "{} acknowledged, {} runs, {repeated} repeated, {reported} reported",
        acknowledged.len(),
        runs.len()
    );
    match victim {
        Victim::Nobody => assert_eq!((repeated, reported), (0, 0)),
        Victim::Command => assert!(repeated <= reported),
        // Each of the three workers with a connection can lose its job together with its node.
        Victim::NodeOfOldShard | Victim::NodeOfNewShard => assert!(repeated <= reported + 3),
    }
    assert_eq!(shell.get("a.4")["settings"]["max_retries"], 104);
    assert_eq!(
        shell.get("a.0")["settings"]["dead_letter_queue"],
        DEAD_LETTER_QUEUE
    );
    for queue in list["queues"].as_array().expect("queues") {
        assert_eq!(
            queue["pause_left_s"] != 0,
            queue["name"] == PAUSED_QUEUE,
            "{queue}"
        );
    }
}

fn check_seeds(seeds: RangeInclusive<u64>) {
    match env::var("TRELLIS_SEED") {
        Ok(seed) => check_seed(seed.parse().expect("TRELLIS_SEED is a number")),
        Err(_) => seeds.for_each(check_seed),
    }
}

#[test]
fn seed_2_loses_no_job_when_a_node_is_killed() {
    check_seeds(2..=2);
}

mod nightly {
    use super::*;

    #[test]
    fn seed_1_loses_no_job_when_the_command_is_killed() {
        check_seeds(1..=1);
    }

    #[test]
    fn seeds_3_to_8_lose_no_job() {
        check_seeds(3..=8);
    }

    #[test]
    fn seeds_9_to_14_lose_no_job() {
        check_seeds(9..=14);
    }

    #[test]
    fn seeds_15_to_20_lose_no_job() {
        check_seeds(15..=20);
    }
}

//! Moves a large tenant under producers and converting workers, and kills the command or a node at
//! a random point. The test's own records say which jobs must exist.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, io,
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

use super::{shard_of, tube, when_linked};
use crate::cli::{Outcome, Shell};

const QUEUES: u64 = 50;
const JOBS_PER_QUEUE: u64 = 200;
const NODES_PER_SHARD: u16 = 3;

/// Its jobs are the dead letters of `a.0`.
const DEAD_LETTER_QUEUE: &str = "a.49";
const PAUSED_QUEUE: &str = "a.1";

/// The steps that the command announces.
const STEPS: [&str; 6] = [
    "pausing",
    "copying",
    "deleting",
    "reassigning",
    "creating",
    "importing",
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

/// Puts one job, like a web request. Some go to tubes that did not exist before the move.
fn produce(cluster: &Cluster, ledger: &Ledger, random: &mut StdRng) -> io::Result<()> {
    let name = format!("a.{}", random.random_range(0..QUEUES + 2));
    let mut client = Client::connect(cluster.address(random.random_range(0..2 * NODES_PER_SHARD)))?;
    client.expect_reply(&Request::Use(tube(&name)), &Reply::Using(tube(&name)))?;
    let (number, put) = ledger.put_request(0);
    if let Reply::Inserted(_) = client.request(&put)? {
        ledger.acknowledge(number, &name, "ready");
    }
    Ok(())
}

/// Converts a tube as the PHP package does, and runs some of its jobs.
fn work(cluster: &Cluster, ledger: &Ledger, random: &mut StdRng) -> io::Result<()> {
    let name = format!("a.{}", random.random_range(0..QUEUES - 1));
    let node = random.random_range(0..2 * NODES_PER_SHARD);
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

    let line = format!("tubes relocate a.* --group {new_shard} --dir move --yes");
    let report = thread::scope(|scope| {
        let _stop = StopClients(&ledger);
        for client in [produce, produce, work, work] {
            let mut random = StdRng::seed_from_u64(random.random());
            let cluster = &shell.cluster;
            let ledger = &ledger;
            scope.spawn(move || ledger.run_client(|| client(cluster, ledger, &mut random)));
        }
        let outcome = interrupt(&shell, &line, victim, old_shard, &mut random);
        let outcome = match victim {
            Victim::Command => shell.ok(&line),
            // The command waits for a node that restarts.
            _ => outcome.expect_exit(0, "has finished"),
        };
        let runs = || ledger.runs.lock().expect("a lock").len();
        let runs_before = runs();
        wait_until("workers in the new shard", || {
            (runs() > runs_before).then_some(()).ok_or(runs_before)
        });
        outcome.out
    });
    check_jobs(&shell, ledger, victim, new_shard, &report);
}

fn check_jobs(shell: &Shell, ledger: Ledger, victim: Victim, new_shard: u16, report: &str) {
    let list = wait_until("nothing in flight, and all nodes", || {
        let list = shell.run("queues list --json", "");
        let is_complete = list.code == Some(0) && list.err.is_empty();
        let in_flight = |queue: &Value| queue["in_flight"] != 0;
        let is_quiet = is_complete
            && !list.json()["queues"]
                .as_array()
                .expect("queues")
                .iter()
                .any(in_flight);
        is_quiet.then(|| list.json()).ok_or(list)
    });
    // Requests go to the owner of a tube, so a stranded job would be missing here.
    let mut stored = BTreeMap::<_, Vec<_>>::new();
    for queue in list["queues"].as_array().expect("queues") {
        let name = text(&queue["name"]);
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
        // A new job can reach the paused queue's name before the move has paused it in the new
        // shard.
        let is_new = *number >= QUEUES * JOBS_PER_QUEUE;
        assert!(
            may_run || is_new || !has_run.contains(number),
            "job {number} of {place:?} has run"
        );
    }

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
        // Each of the two workers can lose the job that it holds together with its node.
        Victim::NodeOfOldShard | Victim::NodeOfNewShard => assert!(repeated <= reported + 2),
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
fn seed_1_loses_no_job_when_the_command_is_killed() {
    check_seeds(1..=1);
}

#[test]
fn seed_2_loses_no_job_when_a_node_is_killed() {
    check_seeds(2..=2);
}

mod nightly {
    use super::*;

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

//! `trellis tubes relocate`: what a move keeps, what it refuses, and how an interrupted one ends.

mod consumers;
mod faults;
mod guards;

use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::SocketAddr,
};

use serde_json::{Value, json};
use trellis_testkit::{
    Client,
    process::{Cluster, Nodes, temporary_dir},
    receiver::{Reaction, Receiver},
    user::{text, user_at},
    wait_until,
};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

use super::{ChildGuard, Outcome, Shell, binary};

const MOVE: &str = "tubes relocate a.* --group 1 --dir move";

/// The job IDs of shard N start at N times this value (design 17.1).
const IDS_PER_SHARD: u64 = 1 << 44;

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a name")
}

fn shard_of(message: &Value) -> u64 {
    let id = text(&message["id"]);
    let number: u64 = id.trim_start_matches("msg_").parse().expect("an ID");
    number / IDS_PER_SHARD
}

/// Waits until node 0 knows the feature levels of all shards, which a move checks first.
fn when_linked(shell: Shell) -> Shell {
    wait_until("the levels of all shards", || {
        let list = shell.ok("group list").out;
        (!list.contains("unknown")).then_some(()).ok_or(list)
    });
    shell
}

fn two_shards() -> Shell {
    when_linked(Shell::with_server(&binary(), 2))
}

fn two_shards_with(settings: &[(&str, &str)]) -> Shell {
    let cluster = Cluster::builder().groups(2).settings(settings);
    when_linked(Shell {
        cluster: cluster.start().expect("a cluster"),
        directory: temporary_dir().expect("a directory"),
    })
}

impl Shell {
    fn relocate(&self) -> String {
        self.ok(&format!("{MOVE} --yes")).out
    }

    /// Kills a move once it has printed `step`.
    fn kill_move_at(&self, step: &str) {
        let mut command = ChildGuard(self.start(&format!("{MOVE} --yes"), ""));
        let stderr = BufReader::new(command.0.stderr.take().expect("a pipe"));
        let mut lines = stderr.lines().map(|line| line.expect("text"));
        assert!(lines.any(|line| line.contains(step)), "no step {step:?}");
    }

    /// Returns a queue's own messages in a state.
    fn messages(&self, queue: &str, state: &str) -> Vec<Value> {
        let mut messages = Vec::new();
        let mut cursor = String::new();
        loop {
            let path = format!("/queues/{queue}/messages?state={state}&limit=100{cursor}");
            let page = self.api().expect_ok("GET", &path, Value::Null);
            messages.extend_from_slice(page["messages"].as_array().expect("messages"));
            match page["next"].as_str() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return messages,
            }
        }
    }

    /// Returns what a move must keep of these queues.
    fn snapshot(&self, queues: &[&str]) -> Vec<Value> {
        let describe = |name: &&str| {
            let queue = self.get(name);
            let fields = ["body", "key", "labels", "priority", "failures", "error"];
            let messages = ["ready", "delayed", "dead"].map(|state| {
                let messages = self.messages(name, state).into_iter();
                let kept = messages.map(|message| fields.map(|field| message[field].clone()));
                kept.collect::<Vec<_>>()
            });
            json!({
                "name": name,
                "settings": queue["settings"],
                "sqs": queue["sqs"],
                "url": queue["consumer"]["url"],
                "is_paused": queue["pause_left_s"] != 0,
                "messages": messages,
            })
        };
        queues.iter().map(describe).collect()
    }
}

#[test]
fn a_move_keeps_settings_and_jobs_and_its_plan_names_what_it_loses() {
    let shell = two_shards();
    let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
    for line in [
        "queues create a.ledger --per-key-ordered --max-retries 0 --dead-letter-queue a.z --create-dead-letter-queue",
        "queues send a.ledger 1 --key k --label n=1",
        "queues pull a.ledger",
        "queues fail a.ledger 1.1 --error declined",
        "queues send a.ledger 2 --key k --priority 7",
        "queues send a.ledger 3 --key k --delay 1h",
        "queues create a.closed",
        "queues send a.closed 4",
        "queues send a.closed 5",
        "queues set a.closed --closed --max-messages 1",
        "queues create a.paused",
        "queues send a.paused 6",
        "queues pause a.paused --for 1h",
        "queues create a.sqs --sqs-attribute DelaySeconds=9",
        "queues create a.hook",
        &format!("webhooks set a.hook --url {}", receiver.url()),
        "tubes put a.plain 7",
        "tubes convert a.failing",
        "tubes place a.stays --group 0",
        "tubes put a.stays 8",
        "tubes put b.other 9",
        "schedules create nightly --cron @yearly --queue a.ledger",
    ] {
        shell.ok(line);
    }
    shell.give_up_on("a.failing", "10");
    let failed_jobs = || {
        let found = shell.get("a.failing/search?state=failed&unresolved=true");
        let messages = found["messages"].as_array().expect("messages").iter();
        let kept =
            messages.map(|job| ["body", "priority", "error"].map(|field| job[field].clone()));
        kept.collect::<Vec<_>>()
    };
    let failed_before = failed_jobs();
    assert_eq!(failed_before.len(), 1);
    let queues = [
        "a.ledger", "a.z", "a.closed", "a.paused", "a.sqs", "a.hook", "a.stays", "b.other",
    ];
    let before = shell.snapshot(&queues);

    let plan = shell.ok(&format!("{MOVE} --dry-run --yes")).out;
    for part in [
        "will be converted",
        "stays closed",
        "stays paused",
        "job IDs",
        "history",
        "nightly",
        "Producers are refused for about",
        "would move 7 jobs",
    ] {
        assert!(plan.contains(part), "{part}: {plan}");
    }
    assert!(!plan.contains("a.stays"), "{plan}");
    shell.run(MOVE, "").expect_exit(1, "confirmation required");
    assert_eq!(shell.get("a.plain")["managed"], false);
    assert!(!shell.path("move").exists());

    // The command runs through a node of the new shard.
    let api = shell.cluster.api_address(1);
    let admin = shell.cluster.admin_address(1);
    let moved = shell.ok(&format!("{MOVE} --yes --api {api} --addr {admin}"));
    assert!(moved.out.contains("no job was repeated"), "{moved:?}");
    assert!(!moved.err.contains("warning"), "{moved:?}");
    assert_eq!(shell.snapshot(&queues), before);
    for (queue, shard) in [("a.plain", 1), ("a.z", 1), ("a.stays", 0), ("b.other", 0)] {
        assert_eq!(
            shard_of(&shell.messages(queue, "ready")[0]),
            shard,
            "{queue}"
        );
    }
    assert_eq!(failed_jobs(), failed_before);
    assert!(shell.get("a.paused")["pause_left_s"].as_u64() <= Some(3_600));
    shell.ok("queues send a.hook 11");
    wait_until("a webhook", || receiver.deliveries().pop().ok_or(()));

    assert!(shell.relocate().contains("had already finished"));
    shell.prints(
        "tubes relocate a.* --group 1 --dir other --yes",
        "already in effect",
    );
    shell
        .run("tubes relocate a.* --group 0 --dir move --yes", "")
        .expect_exit(64, "its own directory");
    shell.ok("tubes relocate a.* --group 0 --dir back --yes");
    assert_eq!(shell.snapshot(&queues), before);
    assert_eq!(failed_jobs(), failed_before);
    shell.run(MOVE, "").expect_exit(64, "has finished");
    shell
        .api()
        .expect_ok("POST", "/schedules/nightly/run", Value::Null);
}

#[test]
fn a_move_that_cannot_work_is_refused_and_changes_nothing() {
    let shell = two_shards();
    shell.ok("queues create a.mail --dead-letter-queue failed --create-dead-letter-queue");
    shell.ok("queues send a.mail 1");
    shell.ok("tubes put a.plain 2");
    shell.ok("schedules create ping --cron @yearly --url http://127.0.0.1:9/");
    fs::create_dir(shell.path("used")).expect("a directory");
    fs::write(shell.path("used/notes"), "").expect("a file");
    let queues = ["a.mail", "a.plain", "failed"];
    let before = shell.snapshot(&queues);

    let other = Shell::new();
    let other_api = format!(
        "a.plain --group 1 --dir move --api {}",
        other.cluster.api_address(0)
    );
    for (arguments, code, reason) in [
        (
            "a.* --group 1 --dir move",
            1,
            "its dead-letter queue failed",
        ),
        ("failed --group 1 --dir move", 1, "would stay behind"),
        ("s* --group 1 --dir move", 1, "remove the schedule"),
        ("a.* --group 1,2 --dir move", 1, "shard 2 does not exist"),
        ("a*b --group 1 --dir move", 64, "invalid pattern"),
        ("a.plain --group 1 --dir used", 64, "already contains notes"),
        ("a.plain --group 1 --dir missing/move", 74, "missing/move"),
        (
            "a.plain --group 1 --dir move --abort",
            1,
            "no move to abort",
        ),
        (&other_api, 64, "different clusters"),
    ] {
        let line = format!("tubes relocate {arguments} --yes");
        shell.run(&line, "").expect_exit(code, reason);
    }
    assert_eq!(shell.snapshot(&queues), before);
    assert!(!shell.path("move").exists());
}

#[test]
fn a_token_that_cannot_place_tubes_is_refused_before_any_change() {
    let operator = Shell::new();
    let [partial, full] =
        [("partial", "admin:*,backup"), ("full", "admin")].map(|(name, rights)| {
            let line = format!("token create {name} --rights {rights} --file access.toml");
            fs::write(operator.path(name), operator.ok(&line).out).expect("a file");
            operator.path(name).display().to_string()
        });
    let access = operator.path("access.toml").display().to_string();
    let mut shards = [0, 1].map(|number| {
        let mut shard = Nodes::prepare(1, &binary());
        let launch = shard.launch(0);
        launch.name = format!("trellis-{number}");
        let api = SocketAddr::new(launch.clients.ip(), launch.clients.port() + 3);
        launch.variables = vec![
            ("TRELLIS_API_LISTEN".into(), api.to_string()),
            ("TRELLIS_ADMIN_AUTH".into(), "all".into()),
            ("TRELLIS_ADMIN_ACCESS".into(), access.clone()),
        ];
        shard.start_all();
        (shard, api)
    });
    let peers = shards[1].0.launch(0).peers;
    let (first, api) = &shards[0];
    let admin = format!("--addr {}", first.admin_address(0));
    operator.ok(&format!("group add {peers} {admin} --token-file {full}"));
    operator.ok(&format!("tubes put a.mail 1 --api {api}"));
    let line = format!("{MOVE} --yes {admin} --api {api} --token-file");
    wait_until("a plan", || {
        let outcome = operator.run(&format!("{line} {full} --dry-run"), "");
        (outcome.code == Some(0)).then_some(()).ok_or(outcome)
    });

    operator
        .run(&format!("{line} {partial}"), "")
        .expect_exit(1, "nothing was changed: cannot reassign tubes");
    let queue = || user_at(*api).expect_ok("GET", "/queues/a.mail", Value::Null);
    assert_eq!(queue()["managed"], false);
    operator.prints(&format!("{line} {full}"), "the move has finished");
    assert_eq!(queue()["ready"], 1);
}

#[test]
fn jobs_that_may_have_run_during_an_interruption_are_counted() {
    let shell = two_shards();
    shell.ok("tubes put a.mail 1");
    shell.kill_move_at("reassigning");
    // Without this record, the job is gone for an unknown reason, as if a worker had finished it.
    fs::remove_file(shell.path("move/copy-1-of-shard-0.deleted")).expect("the file");
    assert!(shell.relocate().contains("up to 1 job may run twice"));
    assert_eq!(bodies(&shell, "a.mail"), [1]);
}

#[test]
fn a_move_waits_for_running_jobs_and_can_be_aborted_until_it_deletes() {
    let shell = two_shards();
    shell.ok("tubes convert a.mail");
    shell.ok("queues create a.paused --closed");
    shell.ok("queues pause a.paused");
    let mut worker = Client::for_tube(shell.cluster.address(0), &tube("a.mail")).expect("a client");
    worker.put("1", 0).expect("a put");
    worker.put("2", 0).expect("a put");
    let (running, _) = worker.reserve(0).expect("a reserve").expect("a job");
    let queues = ["a.mail", "a.paused"];
    let before = shell.snapshot(&queues);

    shell
        .run(&format!("{MOVE} --yes --wait 0"), "")
        .expect_exit(1, "the queues are as before");
    assert_eq!(shell.snapshot(&queues), before);

    let wait_for_pause = || {
        wait_until("the pause", || {
            let queue = shell.get("a.mail");
            (queue["pause_left_s"] != 0).then_some(()).ok_or(queue)
        });
    };
    let command = shell.spawn(&format!("{MOVE} --yes"));
    wait_for_pause();
    shell
        .run(MOVE, "")
        .expect_exit(73, "in use by another move");
    drop(command);
    shell.prints(&format!("{MOVE} --abort --dry-run"), "would abort");
    shell.prints(&format!("{MOVE} --abort"), "aborted");
    assert_eq!(shell.snapshot(&queues), before);

    // The running job can still put its successor, and is not copied.
    let command = shell.start(&format!("{MOVE} --yes"), "");
    wait_for_pause();
    worker.put("3", 0).expect("a put");
    worker
        .expect_reply(&Request::Delete(running), &Reply::Deleted)
        .expect("a delete");
    Outcome::wait_for(command).expect_exit(0, "no job was repeated");
    assert_eq!(bodies(&shell, "a.mail"), [2, 3]);
}

fn bodies(shell: &Shell, queue: &str) -> Vec<u64> {
    let messages = shell.messages(queue, "ready").into_iter();
    messages
        .map(|message| message["body"].as_u64().expect("a number"))
        .collect()
}

/// The command dies between the deletion of the jobs and the placement. Clients then use the old
/// shard again, and a queue gets other settings, as it would from a conversion.
#[test]
fn late_arrivals_are_copied_and_do_not_replace_the_settings() {
    let shell = two_shards();
    shell.ok("queues create a.mail --max-retries 9 --processing-timeout 5");
    shell.ok("queues send a.mail 1");
    let settings = shell.get("a.mail")["settings"].clone();
    let mut worker = Client::for_tube(shell.cluster.address(0), &tube("a.mail")).expect("a client");
    let running = worker.put("0", 0).expect("a put");
    worker
        .request(&Request::ReserveJob(running))
        .expect("a job");
    let command = shell.spawn(&format!("{MOVE} --yes"));
    wait_until("the pause", || {
        let queue = shell.get("a.mail");
        (queue["pause_left_s"] != 0).then_some(()).ok_or(queue)
    });
    // The move cannot delete a queue that is in use, so its placement cannot succeed.
    shell.ok("queues create blocker --dead-letter-queue a.mail");
    worker.request(&Request::Delete(running)).expect("a delete");
    wait_until("the deletion of the copied job", || {
        let queue = shell.get("a.mail");
        (queue["ready"] == 0).then_some(()).ok_or(queue)
    });
    drop(command);
    shell.ok("queues set a.mail --closed=false");
    shell.ok("queues send a.mail 2");
    shell.ok("queues delete blocker --yes");
    // The killed move may have requested the tenant's placement, which holds back the tenant's puts
    // until it is rolled back. Placements run one at a time, so placing `blocker` waits for that.
    shell.ok("tubes place blocker --group 1");
    shell.ok("queues set a.mail --max-retries 1 --processing-timeout 60");
    shell.ok("tubes put a.mail 3 --ttr 60");
    shell.ok("tubes put a.new 4");

    shell
        .run(&format!("{MOVE} --abort"), "")
        .expect_exit(1, "cannot be aborted");
    let copy = shell.path("move/copy-1-of-shard-0.trellis");
    let intact = fs::read(&copy).expect("the copy");
    fs::write(&copy, &intact[..intact.len() - 1]).expect("a file");
    shell.run(MOVE, "").expect_exit(65, "the only copy");
    assert_eq!(bodies(&shell, "a.mail"), [2, 3]);
    fs::write(&copy, intact).expect("a file");

    shell.relocate();
    assert_eq!(shell.get("a.mail")["settings"], settings);
    assert_eq!(bodies(&shell, "a.mail"), [1, 2, 3]);
    assert_eq!(bodies(&shell, "a.new"), [4]);
    assert_eq!(shard_of(&shell.messages("a.mail", "ready")[0]), 1);
}

#[test]
fn a_move_that_is_killed_at_any_step_is_finished_by_the_same_command() {
    let shell = two_shards();
    for line in [
        "queues create a.mail",
        "queues send a.mail 1",
        "queues set a.mail --closed",
    ] {
        shell.ok(line);
    }
    let before = shell.snapshot(&["a.mail"]);
    for step in [
        "pausing",
        "copying",
        "deleting",
        "reassigning",
        "creating",
        "importing",
        "opening",
    ] {
        shell.kill_move_at(step);
        let report = shell.relocate();
        if report.contains("up to 1 job may run twice") && bodies(&shell, "a.mail") == [1, 1] {
            let repeated = text(&shell.messages("a.mail", "ready")[1]["id"]);
            shell.ok(&format!("queues purge a.mail {repeated}"));
        }
        assert_eq!(shell.snapshot(&["a.mail"]), before, "{step}: {report}");
        fs::remove_dir_all(shell.path("move")).expect("the directory");
        shell.ok(&format!("tubes relocate a.* --group 0 --dir {step} --yes"));
    }
}

#[test]
fn a_job_that_cannot_be_imported_reopens_the_queues() {
    let shell = two_shards_with(&[("TRELLIS_BODY_BYTES_MAX", "4MiB")]);
    let mut client = Client::for_tube(shell.cluster.address(0), &tube("a.big")).expect("a client");
    let job = client.put(&"x".repeat(3 << 20), 0).expect("a put");
    shell
        .run(&format!("{MOVE} --yes"), "")
        .expect_exit(1, "job 1 of a.big has 3145728 bytes");
    let reserved = client.reserve(0).expect("a reserve");
    assert_eq!(reserved.map(|(id, _)| id), Some(job));
    client.put("small", 0).expect("an open queue");
}

#[test]
fn tubes_of_several_shards_are_spread_over_a_list() {
    let shell = when_linked(Shell::with_server(&binary(), 3));
    shell.ok("tubes place a.* --group 0,1");
    for number in 0..12 {
        shell.ok(&format!("tubes put a.{number} {number}"));
    }
    let shards = || -> Vec<_> {
        let first = |number| shell.messages(&format!("a.{number}"), "ready").remove(0);
        (0..12).map(|number| shard_of(&first(number))).collect()
    };
    let before = shards();
    shell.ok("tubes relocate a.* --group 2,1,0 --dir move --yes");
    let mut sources = Vec::new();
    for (number, (before, after)) in (0..).zip(before.into_iter().zip(shards())) {
        let queue = format!("a.{number}");
        assert_eq!(bodies(&shell, &queue), [number]);
        assert_eq!(shell.get(&queue)["managed"], before != after, "{queue}");
        if before != after {
            assert_eq!(after, 2);
            sources.push(before);
        }
    }
    assert!(sources.contains(&0) && sources.contains(&1), "{sources:?}");
}

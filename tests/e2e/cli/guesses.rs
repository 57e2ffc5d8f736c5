//! Tests commands that a user might guess: each either works or names the right command. Also tests
//! that a dry run shows everything that would change.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
};

use serde_json::json;
use trellis_testkit::{
    process::{Cluster, temporary_dir},
    wait_until,
};

use super::{
    Outcome, Shell, binary,
    laravel::{job, uuid},
};

#[test]
fn siblings_accept_the_same_jobs_patterns_and_addresses() {
    let shell = Shell::new();
    (1..=2).for_each(|order| shell.put("mail", &job(order)));
    for id in ["1", "msg_1", &uuid(1)] {
        for command in [
            "queues show",
            "queues show mail",
            "queues search",
            "queues search mail",
            "queues search --id",
            "tubes peek mail",
            "tubes clear mail --dry-run",
            "queues purge * --dry-run",
            "queues move mail --to default --dry-run",
            "queues retry mail --dry-run",
        ] {
            shell.prints(&format!("{command} {id}"), r"App\Pay");
        }
        shell
            .run(&format!("queues retry {id}"), "")
            .expect_exit(1, "put its queue");
    }
    for command in [
        "messages",
        "keys",
        "workers",
        "search --state buried",
        "retry --limit 1",
        "retry --state delayed",
        "resend --state done",
        "dismiss",
    ] {
        shell.ok(&format!("queues {command} *"));
    }
    // `purge` deletes nothing if it is given a UUID that several jobs contain (their tenant's), or
    // only part of a job name.
    shell
        .run(&format!("queues purge mail {}", uuid(0)), "")
        .expect_exit(1, "several jobs");
    shell.prints("queues purge mail --name Pay --yes", r#"--name "App\\Pay""#);
    assert_eq!(shell.get("mail")["ready"], 2);

    let list = shell
        .command(&binary(), b"")
        .env_remove("TRELLIS_ADDR")
        .args(["tubes", "list"])
        .spawn();
    Outcome::wait_for(list.expect("it starts")).expect_exit(0, "mail");
}

#[test]
fn a_tube_is_recognized_and_its_conversion_is_predictable() {
    let shell = Shell::new();
    shell.put("mail", "1");
    for line in [
        "schedules create @daily --queue mail",
        "queues set other --dead-letter-queue mail",
        "queues send default 1",
        "apply -f -",
    ] {
        shell
            .run(
                line,
                "[[schedules]]\nname = 'a'\ncron = '@daily'\nqueue = 'mail'",
            )
            .expect_exit(1, "is a plain tube");
    }
    shell.prints(
        "queues set mail --per-key-fair --dry-run",
        "no delay and no limit",
    );
    shell.prints(
        "queues set idle --retry-delay 1 --dry-run",
        "after 4 failures, it is buried",
    );
    shell.prints("queues create idle --sqs --dry-run", "also retention_s");
    shell.ok("tubes convert mail --history 7d");
    shell.prints("tubes convert mail", "unchanged");
    shell.prints("tubes convert ma*", "already");
    assert_eq!(shell.get("mail")["settings"]["history_s"], 604_800);

    let long = "q".repeat(70);
    shell.ok(&format!("queues create {long}"));
    shell
        .run(&format!("tubes convert {long}"), "")
        .expect_exit(1, "--max-retries unlimited");
    let list = shell.ok("queues list").out;
    assert!(list.lines().all(|line| &line[70..74] == "    "), "{list}");

    for key in ["a", "b", "b"] {
        shell.ok(&format!("queues send mail 1 --key {key}"));
    }
    shell.ok("queues set mail --per-key-fair");
    shell.prints("queues keys mail --limit 1", "\nb    2");
}

/// Connects a worker to the node `index`, and checks that node 0 lists it until it disconnects.
fn check_polling_worker(shell: &Shell, index: u16, commands: &[&str]) {
    let mut worker =
        BufReader::new(TcpStream::connect(shell.cluster.address(index)).expect("a connection"));
    for command in commands {
        write!(worker.get_mut(), "{command}\r\n").expect("sent");
        worker.read_line(&mut String::new()).expect("a reply");
    }
    let workers =
        |queue: &str| shell.ok(&format!("queues workers {queue} --json")).json()["workers"].take();
    wait_until("the polling worker", || {
        let (all, of_high) = (workers("*"), workers("high"));
        let is_listed = all[0]["queues"] == json!(["high", "low"]) && of_high[0]["polling"] == 1;
        is_listed.then_some(()).ok_or(all)
    });
    shell.prints("queues workers high", "127.0.0.1");
    drop(worker);
    wait_until("no workers", || {
        let all = workers("*");
        (all == json!([])).then_some(()).ok_or(all)
    });
}

const POLL: &str = "reserve-with-timeout 0";

#[test]
fn a_worker_that_polls_tubes_in_turn_is_listed_by_another_node() {
    let shell = Shell {
        cluster: Cluster::builder().nodes(3).start().expect("a cluster"),
        directory: temporary_dir().expect("a directory"),
    };
    check_polling_worker(
        &shell,
        2,
        &[
            "watch high",
            "ignore default",
            POLL,
            "watch low",
            "ignore high",
            POLL,
        ],
    );
}

#[test]
fn a_worker_that_polls_two_shards_is_listed() {
    let shell = Shell::with_server(&binary(), 2);
    shell.ok("tubes place high --group 1");
    check_polling_worker(
        &shell,
        0,
        &["watch high", "watch low", "ignore default", POLL],
    );
}

//! What protects a tenant and its neighbors during a move.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    process::Command,
};

use rand::{RngExt as _, SeedableRng as _, distr::Alphanumeric, rngs::StdRng};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use trellis_testkit::{Client, user::text, wait_until};
use trellis_wire::beanstalk::Request;

use super::{MOVE, bodies, consumers::WebSocketWorker, tube, two_shards, two_shards_with};
use crate::cli::{Outcome, Shell, binary};

const OTHER_MOVE: &str = "tubes relocate a.* --group 1 --dir other --yes";

/// Makes a move wait in its first step. Returns the lease that ends the wait.
fn hold_a_job(shell: &Shell) -> String {
    shell.ok("queues create a.busy");
    shell.ok("queues send a.busy 0");
    let pull = json!({ "timeout_s": 600 });
    let pulled = shell.api().expect_ok("POST", "/queues/a.busy/pull", pull);
    text(&pulled["messages"][0]["lease_id"])
}

fn wait_for_pause(shell: &Shell, name: &str) {
    wait_until("the pause", || {
        let queue = shell.get(name);
        (queue["pause_left_s"] != 0).then_some(()).ok_or(queue)
    });
}

fn assert_serves(shell: &Shell, name: &str) {
    let queue = shell.get(name);
    assert_eq!(queue["pause_left_s"], 0, "{queue}");
    assert_eq!(queue["settings"]["closed"], false, "{queue}");
    let rules = shell.ok("group list").out;
    assert!(
        !rules.contains("trellis-move") && !rules.contains("trellis-hold"),
        "{rules}"
    );
}

#[test]
fn another_directory_fails_until_the_move_has_finished() {
    let shell = two_shards();
    shell.ok("queues create a.mail");
    shell.ok("queues send a.mail 1");
    let lease = hold_a_job(&shell);
    let command = shell.spawn(&format!("{MOVE} --yes"));
    wait_for_pause(&shell, "a.mail");
    for line in [
        OTHER_MOVE,
        "tubes relocate a.mail --group 1 --dir other --dry-run",
        "tubes relocate a.* --group 1 --dir other --abort",
    ] {
        shell.run(line, "").expect_exit(1, "another move of a.*");
    }
    shell.ok("tubes relocate b.* --group 1 --dir neighbor --yes");
    drop(command);
    shell.ok(&format!("queues ack a.busy {lease}"));

    // The placement takes at least 300 ms, and may go on without the command.
    shell.kill_move_at("reassigning");
    let other = shell.run(OTHER_MOVE, "");
    other.expect_exit(1, "if-the-directory-is-lost");
    assert!(!shell.path("other").exists());
    shell.relocate();
    shell.prints(OTHER_MOVE, "already in effect");
    assert_serves(&shell, "a.mail");
}

/// The manual's steps by hand end by removing the mark. The jobs must not be imported again.
#[test]
fn a_move_whose_mark_was_removed_does_not_continue() {
    let shell = two_shards();
    shell.ok("queues create a.mail");
    shell.ok("queues send a.mail 1");
    shell.kill_move_at("reassigning");
    let refusal = shell.run(OTHER_MOVE, "").expect_exit(1, "another move");
    let advice = refusal.err.split('`').nth(1).expect("a command");
    shell.ok(advice.trim_start_matches("trellis "));
    shell
        .run(&format!("{MOVE} --yes"), "")
        .expect_exit(1, "imported by hand");
}

#[test]
fn a_hold_refuses_everything_but_imports() {
    let shell = two_shards();
    shell.ok("tubes place a.* --group 1");
    shell.ok("queues create a.mail");
    shell.ok("tubes place trellis-hold.a.* --group 1");
    for line in ["queues send a.mail 1", "tubes put a.plain 1"] {
        let refused = shell.run(line, "");
        assert!(refused.err.contains("being assigned"), "{refused:?}");
    }
    let import = json!({ "messages": [{ "body_base64": "Mg==" }] });
    shell
        .api()
        .expect_ok("POST", "/queues/a.mail/import", import);
    shell.ok("tubes unplace trellis-hold.a.*");
    shell.ok("queues send a.mail 3");
    assert_eq!(bodies(&shell, "a.mail"), [2, 3]);
}

#[test]
fn a_schedule_that_becomes_due_during_an_interruption_runs_once() {
    let shell = two_shards();
    shell.ok("queues create a.mail");
    wait_until("a schedule in the near future", || {
        let date = Command::new("date")
            .args(["-u", "-d", "+5 seconds", "+%FT%TZ"])
            .output();
        let at = String::from_utf8(date.expect("date").stdout).expect("text");
        let schedule = json!({ "at": at.trim(), "queue": "a.mail", "body": 7 });
        let (status, response) = shell.api().request("PUT", "/schedules/once", &schedule);
        (status == 200).then_some(()).ok_or(response)
    });
    shell.kill_move_at("reassigning");
    wait_until("the time of the schedule", || {
        let (_, schedule) = shell.api().request("GET", "/schedules/once", &Value::Null);
        schedule["last_status"]
            .is_string()
            .then_some(())
            .ok_or(schedule)
    });
    shell.relocate();
    assert_eq!(bodies(&shell, "a.mail"), [7]);
}

#[test]
fn a_schedule_whose_run_would_wait_for_a_closed_queue_stops_the_move() {
    let shell = two_shards();
    shell.ok("queues create a.mail");
    shell.ok("schedules create nightly --cron @yearly --queue a.mail");
    shell.ok("queues set a.mail --closed");
    shell
        .run(&format!("{MOVE} --yes"), "")
        .expect_exit(1, "nightly could lose a run");
    shell.ok("schedules pause nightly");
    shell.relocate();
}

#[test]
fn a_paused_tube_is_not_placed_and_moves_with_its_pause() {
    let shell = two_shards();
    let mut worker = Client::for_tube(shell.cluster.address(0), &tube("a.mail")).expect("a client");
    let job = worker.put("1", 0).expect("a put");
    shell.ok("queues pause a.mail --for 1h");
    worker.request(&Request::Delete(job)).expect("a delete");
    shell
        .run("tubes place a.* --group 1", "")
        .expect_exit(1, "a.mail is paused");
    shell.relocate();
    assert_ne!(shell.get("a.mail")["pause_left_s"], 0);
}

#[test]
fn no_job_expires_while_a_move_waits_and_an_abort_says_how_many_will() {
    let shell = two_shards();
    shell.ok("queues create a.codes --retention 1s");
    shell.prints(&format!("{MOVE} --dry-run"), "retention of 1s is lifted");
    let lease = hold_a_job(&shell);
    let outlive_retention = || {
        wait_for_pause(&shell, "a.codes");
        shell.ok("queues send a.codes 1");
        wait_until("a job that is older than the retention", || {
            let queue = shell.get("a.codes");
            let is_old = queue["oldest_age_s"].as_u64() >= Some(2);
            is_old.then_some(()).ok_or(queue)
        });
    };

    let command = shell.spawn(&format!("{MOVE} --yes"));
    outlive_retention();
    drop(command);
    for line in ["--abort --dry-run", "--abort"] {
        let outcome = shell.run(&format!("{MOVE} {line}"), "");
        outcome.expect_exit(0, "1 job of a.codes will expire");
    }
    assert_eq!(shell.get("a.codes")["settings"]["retention_s"], 1);
    wait_until("the expiry", || {
        let queue = shell.get("a.codes");
        (queue["ready"] == 0).then_some(()).ok_or(queue)
    });

    let command = shell.start(&format!("{MOVE} --yes"), "");
    outlive_retention();
    shell.ok(&format!("queues ack a.busy {lease}"));
    Outcome::wait_for(command).expect_exit(0, "has finished");
    let stats = shell.get("a.codes/stats");
    assert_eq!(stats["totals"]["sent"], 1, "{stats}");
    assert_eq!(shell.get("a.codes")["settings"]["retention_s"], 1);
}

#[test]
fn an_interrupt_before_the_deletion_reopens_the_queues() {
    let shell = two_shards();
    hold_a_job(&shell);
    // systemd ends a login session with two signals at once.
    let logout = [Signal::HUP, Signal::TERM];
    for signals in [&[Signal::INT], &[Signal::HUP], &logout[..]] {
        // The test itself may run under `nohup`.
        let mut command = shell.command("env".as_ref(), b"");
        command.arg("--default-signal=HUP").arg(binary());
        let command = command.args(MOVE.split(' ')).arg("--yes").spawn();
        let command = command.expect("it starts");
        wait_for_pause(&shell, "a.busy");
        for signal in signals {
            kill_process(Pid::from_child(&command), *signal).expect("a process");
        }
        Outcome::wait_for(command).expect_exit(75, "the queues are as before");
        assert_serves(&shell, "a.busy");
    }
}

/// Only the copy shows the keys and labels, which more than double the size of these messages.
#[test]
fn a_tenant_that_would_crowd_its_new_shard_is_not_deleted() {
    let shell = two_shards_with(&[("TRELLIS_MEMORY_BYTES_MAX", "128MiB")]);
    let memory = || shell.api().expect_ok("GET", "/cluster", Value::Null)["memory"].clone();
    let used = || memory()["used"].as_u64().expect("a number");
    let allowed = memory()["allowed"].as_u64().expect("a number");
    shell.ok("queues create a.mail");
    let labels: Value = (0..8).map(|n| (format!("l{n}"), "x".repeat(60))).collect();
    let mut sent = 0;
    let mut fill_to = |percent| {
        while used() < allowed * percent / 100 {
            let message = |n| json!({ "body": n, "key": format!("{n:0100}"), "labels": labels });
            let messages: Vec<_> = (sent..sent + 100).map(message).collect();
            let body = json!({ "messages": messages });
            shell
                .api()
                .expect_ok("POST", "/queues/a.mail/messages", body);
            sent += 100;
        }
        sent
    };
    let jobs = fill_to(82);
    shell.ok(&format!("{MOVE} --dry-run"));
    let refusal = shell.run(&format!("{MOVE} --yes"), "");
    let refusal = refusal.expect_exit(1, "the queues are as before");
    assert_eq!(shell.get("a.mail")["ready"], jobs);
    assert_serves(&shell, "a.mail");

    // The estimate is the state machine's own figure, and the import's idempotency records.
    let (_, rest) = refusal.err.split_once("room for ").expect("an estimate");
    let (estimate, _) = rest.split_once(" bytes of memory").expect("a unit");
    let estimate: u64 = estimate.replace(',', "").parse().expect("a number");
    assert!((used()..used() * 103 / 100).contains(&estimate), "{rest}");
}

#[test]
fn a_move_fails_if_the_new_shard_has_dropped_failed_jobs() {
    let shell = two_shards();
    shell.ok("queues create a.mail --history 1h");
    shell.give_up_on("a.mail", "1");
    shell.kill_move_at("importing");
    // Without history, failed jobs expire as they do for lack of disk space.
    for history_s in [Value::Null, json!(3_600)] {
        let change = json!({ "history_s": history_s });
        shell.api().expect_ok("PATCH", "/queues/a.mail", change);
    }
    shell
        .run(&format!("{MOVE} --yes"), "")
        .expect_exit(1, "has dropped 1 of its failed jobs");
    let dismiss = "/queues/a.mail/failed-jobs/dismiss";
    shell
        .api()
        .expect_ok("POST", dismiss, json!({ "expired": true }));
    shell.relocate();
    assert_serves(&shell, "a.mail");
}

#[test]
fn a_dismissal_does_not_hide_a_failure_that_is_reported_after_the_copy() {
    let shell = two_shards();
    shell.ok("queues create a.mail --history 1h");
    shell.give_up_on("a.mail", "1");
    let post = |action: &str, body: Value| {
        let path = format!("/queues/a.mail/{action}");
        shell.api().expect_ok("POST", &path, body)
    };
    shell.ok("queues send a.mail 2");
    let late = post("pull", json!({}))["messages"][0].clone();
    shell.ok("queues send a.mail 3");
    let command = shell.spawn(&format!("{MOVE} --yes"));
    wait_for_pause(&shell, "a.mail");
    // The move cannot delete a queue that is in use.
    shell.ok("queues create blocker --dead-letter-queue a.mail");
    shell.ok(&format!("queues ack a.mail {}", text(&late["lease_id"])));
    wait_until("the deletion of the copied job", || {
        let queue = shell.get("a.mail");
        (queue["ready"] == 0).then_some(()).ok_or(queue)
    });
    drop(command);
    post("failed-jobs/dismiss", json!({ "all": true }));
    let report = format!("messages/{}/report", text(&late["id"]));
    post(&report, json!({ "error": "late" }));
    shell.ok("queues delete blocker --yes");
    // Placements run one at a time, so this waits until that of the killed move is rolled back.
    shell.ok("tubes place blocker --group 1");

    shell.relocate();
    let found = shell.get("a.mail/search?state=failed&unresolved=true");
    let failed = found["messages"].as_array().expect("messages");
    assert!(failed.iter().any(|job| job["body"] == 2), "{found}");
}

#[test]
fn the_copy_has_only_the_tenant_and_counts_as_no_backup() {
    let shell = two_shards();
    shell.ok("tubes put a.mail 1");
    shell.ok("tubes put b.other 2");
    shell.relocate();
    let copy = "move/copy-1-of-shard-0.trellis";
    let to = shell.cluster.address(0);
    let listed = shell.ok(&format!("import --backup {copy} --to {to} --dry-run"));
    assert!(listed.out.contains("a.mail"), "{listed:?}");
    assert!(!listed.out.contains("b.other"), "{listed:?}");
    shell.prints(&format!("backup info {copy}"), "only the tubes");
    for line in ["backup verify", "restore --data-dir new"] {
        let outcome = shell.run(&format!("{line} {copy}"), "");
        outcome.expect_exit(1, "only the tubes");
    }
    assert!(!shell.run("backup list move", "").out.contains("copy-1"));
}

/// Starts a backup of shard 0, which cannot end because nobody reads it.
fn block_backups(shell: &Shell) -> TcpStream {
    let mut random = StdRng::seed_from_u64(1);
    let mut client = Client::for_tube(shell.cluster.address(0), &tube("b.big")).expect("a client");
    // The node buffers 8 blocks of 1 MiB, and the sockets a few more.
    for _ in 0..500 {
        let letters = (0..60_000).map(|_| char::from(random.sample(Alphanumeric)));
        client.put(&letters.collect::<String>(), 0).expect("a put");
    }
    let mut stream = TcpStream::connect(shell.cluster.admin_address(0)).expect("a node");
    let request = "GET /v1/backup HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n";
    stream.write_all(request.as_bytes()).expect("a request");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("a response");
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

#[test]
fn a_move_does_not_wait_for_a_backup() {
    let shell = two_shards();
    shell.ok("tubes put a.mail 1");
    let _backup = block_backups(&shell);
    shell.relocate();
    assert_eq!(bodies(&shell, "a.mail"), [1]);
}

#[test]
fn a_websocket_serves_its_other_queues_and_closes_when_a_missing_one_is_back() {
    let shell = two_shards();
    shell.ok("tubes place far.* --group 1");
    for (moving, other) in [("a.mail", "b.other"), ("far.mail", "far.other")] {
        shell.ok(&format!("queues create {moving}"));
        shell.ok(&format!("queues create {other}"));
        let api = shell.cluster.api_address(0);
        let mut worker = WebSocketWorker::connect(api, &[moving, other]).expect("a worker");
        let next_frame = |worker: &mut WebSocketWorker| {
            wait_until("a frame", || worker.poll().expect("no close").ok_or(()))
        };
        shell.ok(&format!("queues delete {moving} --yes"));
        assert_eq!(
            next_frame(&mut worker)["problem"]["code"],
            "queue_not_found"
        );
        shell.ok(&format!("queues send {other} 1"));
        let batch = next_frame(&mut worker);
        assert_eq!(batch["queue"], other);

        shell.ok(&format!("queues create {moving}"));
        let settlement = json!({ "batch": batch["batch"] });
        worker.send(&settlement).expect("an open connection");
        wait_until("the close", || worker.poll().err().ok_or(()));
        let totals = &shell.get(&format!("{other}/stats"))["totals"];
        assert_eq!(totals["delivered"], 1, "{totals}");
        assert_eq!(shell.get(other)["ready"], 0);
    }
}

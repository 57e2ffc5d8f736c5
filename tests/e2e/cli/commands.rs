//! Everyday commands: moving, pausing, streaming input, webhooks, tokens and ephemeral clusters.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use trellis_testkit::{
    receiver::{Reaction, Receiver},
    wait_until,
};

use super::{Shell, numbers};

#[test]
fn messages_can_be_moved_and_queues_paused_by_pattern() {
    let shell = Shell::new();
    shell.ok("queues create a.1");
    shell.ok("queues create a.2");
    shell
        .run("queues send a.1 --lines", numbers(3))
        .expect_exit(0, "sent");
    shell
        .run("queues move a.1 --to typo --yes", "")
        .expect_exit(1, "queue_not_found");
    shell
        .ok("queues move a.1 --to a.2 msg_2")
        .expect_exit(0, "moved: 1");
    shell
        .ok("queues move a.1 --to a.2 --yes")
        .expect_exit(0, "moved: 2");
    assert_eq!(shell.get("a.2")["ready"], 3);
    let paused = || ["a.1", "a.2"].map(|name| shell.get(name)["pause_left_s"] != 0);
    shell.ok("queues pause a.*");
    assert_eq!(paused(), [true; 2]);
    shell.ok("queues resume a.*");
    assert_eq!(paused(), [false; 2]);
    let api = shell.cluster.api_address(0);
    shell
        .ok(&format!("tubes list --api {api}"))
        .expect_exit(0, "a.2");
}

#[test]
fn lines_from_an_open_pipe_are_sent_as_they_arrive() {
    let shell = Shell::new();
    shell.ok("queues create q");
    let mut sender = shell.spawn("queues send q --lines");
    let mut pipe = sender.0.stdin.take().expect("a pipe");
    for (text, count) in [("1\n2\n3", 2), ("4\n", 3)] {
        pipe.write_all(text.as_bytes()).expect("the write succeeds");
        wait_until("one message per line", || {
            let queue = shell.get("q");
            (queue["ready"] == count).then_some(()).ok_or(queue)
        });
    }
    assert_eq!(shell.get("q/messages")["messages"][2]["body"], 34);
    pipe.write_all(b"oops\n").expect("the write succeeds");
    let error = std::io::read_to_string(sender.0.stderr.take().expect("a pipe")).expect("text");
    assert!(
        error.contains("sent 3 messages; nothing was sent from line 4 on"),
        "{error}"
    );
}

#[test]
fn a_stopped_webhook_is_shown_with_its_url() {
    let (shell, receiver) = (
        Shell::new(),
        Receiver::start(|_| Reaction::Respond(410, "")),
    );
    let url = receiver.url();
    shell.ok("queues create q");
    shell.ok("queues create plain");
    shell.ok(&format!(
        "webhooks set q --url {url} --header 'X-Key: a:b' --id-prefix eu-"
    ));
    shell.ok("queues send q 1");
    let webhooks = wait_until("the webhook to stop", || {
        let webhooks = shell.ok("webhooks list --json").json()["webhooks"].take();
        if webhooks[0]["stopped"].is_string() {
            Ok(webhooks)
        } else {
            Err(webhooks)
        }
    });
    assert_eq!(webhooks.as_array().map(Vec::len), Some(1));
    assert_eq!(webhooks[0]["id_prefix"], "eu-");
    shell
        .ok("webhooks list")
        .expect_exit(0, &url)
        .expect_exit(0, "stopped: ");
    shell
        .ok("queues stats q")
        .expect_exit(0, &url)
        .expect_exit(0, "stopped: ")
        .expect_exit(0, "headers: x-key");
    shell.ok(&format!("webhooks set q --url {url} --no-headers"));
    assert!(shell.get("q")["consumer"]["headers"].is_null());
}

#[test]
fn tokens_are_listed_and_revoked_in_the_cluster_and_in_a_file() {
    let shell = Shell::new();
    for store in ["", " --file access.toml"] {
        let run = |line: &str| shell.run(&format!("token {line}{store}"), "");
        for name in ["ci", "twin", "twin"] {
            run(&format!("create {name} --rights read --days 2")).expect_exit(0, "trl_");
        }
        run("list").expect_exit(0, "ci");
        run("revoke twin").expect_exit(1, "several tokens");
        run("revoke ci").expect_exit(0, "revoked");
        run("revoke ci").expect_exit(1, "no token");
        let tokens = run("list --json").json()["tokens"].take();
        run(&format!(
            "revoke {}",
            tokens[0]["id"].as_str().expect("an ID")
        ))
        .expect_exit(0, "revoked");
        let remaining = run("list --json").json()["tokens"].take();
        assert_eq!(
            remaining.as_array().expect("tokens")[..],
            [tokens[1].clone()]
        );
    }
    let metadata = fs::metadata(shell.path("access.toml")).expect("the file");
    assert_eq!(
        std::os::unix::fs::MetadataExt::mode(&metadata) & 0o777,
        0o600
    );
    let file = fs::read_to_string(shell.path("access.toml")).expect("the file");
    assert_eq!(file.matches("sha256").count(), 1, "{file}");
}

mod exclusive {
    use super::*;

    #[test]
    fn ephemeral_clusters_run_side_by_side_and_leave_nothing() {
        let shell = Shell::new();
        let mut clusters = [(); 2].map(|()| shell.spawn("local --ephemeral"));
        let addresses = clusters.each_mut().map(|cluster| {
            let mut line = String::new();
            let output = cluster.0.stdout.as_mut().expect("a pipe");
            BufReader::new(output).read_line(&mut line).expect("a line");
            serde_json::from_str::<Value>(&line).expect("JSON")
        });
        for (cluster, addresses) in clusters.iter_mut().zip(addresses) {
            let text = |key: &str| addresses[key].as_str().expect(key);
            shell.ok(&format!("queues create q --api {}", text("api")));
            let directory = Path::new(text("data_dir"));
            assert!(directory.is_dir());
            kill_process(Pid::from_child(&cluster.0), Signal::TERM).expect("it runs");
            assert!(cluster.0.wait().expect("the process exits").success());
            assert!(!directory.exists());
        }
    }

    #[test]
    fn a_local_cluster_has_the_declared_queues_when_it_is_ready() {
        let shell = Shell::new();
        let declare = |rest: &str| {
            let project = format!("[[queues.sqs]]\nqueue = 'q'\n{rest}");
            fs::write(shell.path("p.toml"), project).expect("a file");
        };
        // The first error can be detected without a cluster, and the second only with one.
        for rest in ["DelaySeconds = 901", "dead_letter_queue = 'q'"] {
            declare(rest);
            let refused = shell.run("local --ephemeral --apply p.toml", "");
            assert!(
                refused.code > Some(0) && refused.out.is_empty(),
                "{refused:?}"
            );
            assert!(refused.err.contains("p.toml: line 3"), "{refused:?}");
        }
        declare("DelaySeconds = 9");
        let mut cluster = shell.spawn("local --ephemeral --apply p.toml");
        let mut line = String::new();
        let output = cluster.0.stdout.as_mut().expect("a pipe");
        BufReader::new(output).read_line(&mut line).expect("a line");
        let addresses: Value = serde_json::from_str(&line).expect("JSON");
        let api = addresses["api"].as_str().expect("an address");
        let queue = shell
            .ok(&format!("queues show q --json --api {api}"))
            .json();
        assert_eq!(queue["queue"]["sqs"]["delay_s"], 9);
        kill_process(Pid::from_child(&cluster.0), Signal::TERM).expect("it runs");
        assert!(cluster.0.wait().expect("the process exits").success());
    }
}

//! Tests imports whose client lacks a permission on a node with `listen_auth`.

use std::{fs, net::SocketAddr};

use trellis_testkit::process::{Nodes, temporary_dir, trellis_binary};
use trellis_types::{Priority, Seconds};
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    attempts::{attempts, put_ready_jobs},
    beanstalkd, binlog_to_args, from_to_args,
    inventory::{fill, tube},
    join_args, node, run_import,
};
use crate::proxy::{client, teams::restrict_loopback};

fn restricted_node(rights: &[&str]) -> Nodes {
    let mut nodes = Nodes::prepare(1, &trellis_binary().expect("a binary"));
    restrict_loopback(&mut nodes, rights);
    nodes.start_all();
    nodes
}

#[test]
fn an_import_between_clusters_needs_the_right_to_tell_them_apart() {
    let servers = (restricted_node(&["admin:mails"]), node(), beanstalkd(&[]));
    let (restricted, open, old) = (
        servers.0.address(0),
        servers.1.address(),
        servers.2.address(),
    );
    let import = |from, to| run_import(&join_args(&from_to_args(from, to), &["--yes"]));
    let reason = format!("{restricted}: the import needs the permission produce:trellis-import-*");
    for (from, to) in [
        (open, restricted),
        (restricted, open),
        (restricted, restricted),
    ] {
        let outcome = import(from, to);
        assert!(
            outcome.code != Some(0) && outcome.stderr.contains(&reason),
            "{outcome:?}"
        );
    }

    // An import needs `produce:trellis-import-*` only to check that its source and target are
    // different clusters. If one side is beanstalkd (`old`), it works without that permission.
    client(old, "mails").put("job", 0).expect("a job");
    for (from, to) in [(old, restricted), (restricted, old)] {
        let outcome = import(from, to);
        assert_eq!(
            (outcome.code, &outcome.report["moved"]),
            (Some(0), &1.into()),
            "{outcome:?}"
        );
    }
}

#[test]
fn recovery_does_not_take_an_unreadable_copy_for_a_missing_one() {
    let (old, new) = (
        beanstalkd(&[]),
        restricted_node(&["produce:mails", "consume:mails"]),
    );
    let (from, to) = (old.address(), new.address(0));
    let mut clients = [from, to].map(|address| client(address, "mails"));
    let [original, copy] = clients
        .each_mut()
        .map(|client| client.put("job", 0).expect("a job"));
    // Write the progress file of an import that crashed just after it had copied the job.
    let records =
        format!("import from {from} to {to}\ntry {original}@mails\nput {original}={copy}\n");
    let directory = temporary_dir().expect("a directory");
    let progress = directory.path().join("progress").display().to_string();
    fs::write(&progress, &records).expect("a file");

    let outcome = run_import(&join_args(
        &from_to_args(from, to),
        &["--progress", &progress],
    ));
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    assert!(
        outcome.stderr.contains("needs the permission read:mails"),
        "{outcome:?}"
    );
    // The import only adds the target's cluster to the file.
    let stored = fs::read_to_string(progress).expect("a file");
    let lines = stored.split_inclusive('\n');
    let of_jobs: String = lines.filter(|line| !line.starts_with("cluster ")).collect();
    assert_eq!(of_jobs, records);
    for client in &mut clients {
        let stats = client.statistics(&Request::StatsTube(tube("mails")));
        assert_eq!(stats.expect("the tube")["current-jobs-ready"], "1");
    }
}

/// Returns the numbers of ready, delayed and buried jobs.
fn counts(address: SocketAddr) -> [u32; 3] {
    let stats = client(address, "mails")
        .statistics(&Request::Stats)
        .expect("stats");
    ["ready", "delayed", "buried"].map(|state| {
        stats[&format!("current-jobs-{state}")]
            .parse()
            .expect("a number")
    })
}

fn assert_refused(args: &[&str], permission: &str) {
    let outcome = run_import(&[args, &["--yes"]].concat());
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    let reason = format!("needs the permission {permission} ");
    assert!(outcome.stderr.contains(&reason), "{outcome:?}");
    assert!(outcome.report["doubled"][0].is_null(), "{outcome:?}");
}

/// Like [`assert_refused`], for a permission that a dry run can test too.
fn assert_refused_in_advance(args: &[&str], permission: &str) {
    assert_refused(&[args, &["--dry-run"]].concat(), permission);
    assert_refused(args, permission);
}

#[test]
fn a_refused_burial_leaves_at_most_one_copy() {
    for is_file in [false, true] {
        let (mut old, new) = (beanstalkd(&["-b"]), restricted_node(&["produce:mails"]));
        let (from, to) = (old.address(), new.address(0));
        let mut worker = client(from, "mails");
        for _ in 0..3 {
            let (job, priority) = (worker.put("job", 0).expect("a job"), Priority(0));
            worker.reserve(0).expect("the job");
            worker
                .expect_reply(&Request::Bury { job, priority }, &Reply::Buried)
                .expect("a burial");
        }
        let endpoints = if is_file {
            old.kill().expect("the process was running");
            binlog_to_args(&old.data_dir(), to)
        } else {
            from_to_args(from, to)
        };
        let directory = temporary_dir().expect("a directory");
        let progress = directory.path().join("progress").display().to_string();
        let args = join_args(&endpoints, &["--progress", &progress]);
        assert_refused_in_advance(&args, "consume:mails");
        assert_eq!(counts(to), [0, 0, 0]);

        // If the target tube has a ready job, the import cannot test its `consume` permission in
        // advance. The first run therefore copies a job and then fails to bury the copy. The second
        // run finds that copy, and can neither bury nor replace it.
        client(to, "mails").put("job", 0).expect("a job");
        for _ in 0..2 {
            assert_refused(&args, "consume:mails");
            assert_eq!(counts(to), [1, 1, 0]);
        }
        assert!(is_file || counts(from) == [0, 0, 3]);
    }
}

#[test]
fn a_refused_put_or_pause_ends_the_import() {
    let (old, new) = (
        beanstalkd(&[]),
        restricted_node(&["produce:mails", "produce:paused", "read:visible"]),
    );
    let (from, to) = (old.address(), new.address(0));
    for name in ["mails", "paused", "visible", "foreign"] {
        client(from, name).put("job", 0).expect("a job");
    }
    let pause = Request::PauseTube {
        tube: tube("paused"),
        delay: Seconds(86_400),
    };
    client(from, "paused")
        .expect_reply(&pause, &Reply::Paused)
        .expect("a pause");
    let endpoints = from_to_args(from, to);
    let only = |name| join_args(&endpoints, &["--tube", name]);
    assert_refused_in_advance(&join_args(&endpoints, &[]), "produce:foreign");
    assert_refused(&only("visible"), "produce:visible");
    assert_refused(&only("paused"), "admin:paused");
    assert_eq!(counts(to), [0, 0, 0]);

    let outcome = run_import(&only("mails"));
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    assert_eq!((counts(from), counts(to)), ([3, 0, 0], [1, 0, 0]));
}

#[test]
fn a_refused_put_costs_only_one_job_an_attempt() {
    let old = beanstalkd(&[]);
    let new = restricted_node(&["read:default"]);
    put_ready_jobs(old.address(), 100);
    let endpoints = from_to_args(old.address(), new.address(0));
    let outcome = run_import(&join_args(&endpoints, &[]));
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    assert!(outcome.stderr.contains("gives back 1 job "), "{outcome:?}");
    assert_eq!(attempts(old.address(), 100).iter().sum::<u32>(), 1);
}

#[test]
fn a_refusal_by_the_source_ends_the_import() {
    let (old, new) = (
        restricted_node(&["produce:a-*", "read:a-read", "consume:a-consume"]),
        beanstalkd(&[]),
    );
    let (from, to) = (old.address(0), new.address());
    let endpoints = from_to_args(from, to);
    let only = |name| join_args(&endpoints, &["--tube", name]);
    for (name, delay, access) in [
        ("a-ready", 0, "consume"),
        ("a-read", 86_400, "consume"),
        ("a-consume", 86_400, "read"),
    ] {
        client(from, name).put("job", delay).expect("a job");
        assert_refused(&only(name), &format!("{access}:{name}"));
    }
    assert_refused(&only("foreign"), "consume:foreign");
    assert_refused(&only("default"), "consume:default");
    assert_eq!((counts(from), counts(to)), ([1, 2, 0], [0, 0, 0]));
}

#[test]
fn delayed_and_buried_jobs_move_without_admin() {
    let (old, new) = (
        beanstalkd(&[]),
        restricted_node(&["produce:*", "consume:*", "read:*"]),
    );
    let (old, new) = (old.address(), new.address(0));
    fill(old, 30);
    let before = counts(old);
    for (from, to) in [(old, new), (new, old)] {
        let outcome = run_import(&join_args(&from_to_args(from, to), &["--yes"]));
        assert_eq!((outcome.code, counts(to)), (Some(0), before), "{outcome:?}");
    }
}

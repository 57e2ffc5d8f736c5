//! Tests that `trellis import --dry-run` foresees what the real run refuses.

use std::fs;

use trellis_testkit::{
    Client,
    process::{Server, temporary_dir},
};

use super::{beanstalkd, binlog_to_args, drain, from_to_args, join_args, run_import};

/// Starts a beanstalkd with a binlog, and puts one job of `bytes` bytes.
fn source_with_job(bytes: usize) -> Server {
    let server = beanstalkd(&["-b", "-z", "100000"]);
    let mut client = Client::connect(server.address()).expect("the server is listening");
    client.put(&"x".repeat(bytes), 0).expect("-z allows it");
    server
}

fn stopped_source_with_job(bytes: usize) -> Server {
    let mut server = source_with_job(bytes);
    server.kill().expect("the process was running");
    server
}

fn assert_both_runs_fail(args: &[&str], code: i32, reason: &str) {
    for outcome in [
        run_import(&[args, &["--dry-run"]].concat()),
        run_import(args),
    ] {
        assert_eq!(outcome.code, Some(code), "{outcome:?}");
        assert!(outcome.stderr.contains(reason), "{outcome:?}");
    }
}

#[test]
fn a_job_that_is_too_large_is_listed_and_refused() {
    let old = stopped_source_with_job(70_000);
    let new = beanstalkd(&[]);
    let endpoints = binlog_to_args(&old.data_dir(), new.address());
    assert_both_runs_fail(&join_args(&endpoints, &[]), 1, "raise body_bytes_max");
    let report = run_import(&join_args(&endpoints, &["--dry-run"])).report;
    assert_eq!(report["jobs"]["ready"], 1);
    assert!(
        report["lost"].to_string().contains("would be refused"),
        "{report}"
    );
}

#[test]
fn unusable_files_are_refused_and_usable_ones_are_not_created() {
    let running = source_with_job(1);
    let stopped = stopped_source_with_job(1);
    let new = beanstalkd(&[]);
    let directory = temporary_dir().expect("a directory");
    let path = |name| directory.path().join(name).display().to_string();
    fs::write(path("taken"), "another import\n").expect("a file");
    let live = from_to_args(running.address(), new.address());
    let from_file = binlog_to_args(&stopped.data_dir(), new.address());
    for (args, taken_code, taken_reason) in [
        (join_args(&live, &["--progress"]), 64, "use another file"),
        (
            join_args(&from_file, &["--progress"]),
            64,
            "use another file",
        ),
        (
            vec!["--binlog", &from_file[1], "--out"],
            1,
            "already exists",
        ),
    ] {
        let taken = path("taken");
        assert_both_runs_fail(
            &[&args[..], &[taken.as_str()]].concat(),
            taken_code,
            taken_reason,
        );
        let misplaced = path("missing/file");
        assert_both_runs_fail(
            &[&args[..], &[misplaced.as_str()]].concat(),
            74,
            "No such file",
        );
        let outcome = run_import(&[&args[..], &[path("new").as_str(), "--dry-run"]].concat());
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        assert!(outcome.report["unchecked"].is_null(), "{outcome:?}");
        assert_eq!(fs::read_dir(&directory).expect("a directory").count(), 1);
    }
}

#[test]
fn a_draining_or_unreachable_target_is_reported() {
    let running = source_with_job(1);
    let stopped = stopped_source_with_job(1);
    let mut new = beanstalkd(&[]);
    let live = from_to_args(running.address(), new.address());
    let from_file = binlog_to_args(&stopped.data_dir(), new.address());
    drain(&new);
    for endpoints in [&live, &from_file] {
        let outcome = run_import(&join_args(endpoints, &["--dry-run"]));
        assert_eq!(outcome.code, Some(69), "{outcome:?}");
        assert!(outcome.stderr.contains("is draining"), "{outcome:?}");
    }

    new.kill().expect("the process was running");
    for (endpoints, code) in [(&live, 69), (&from_file, 0)] {
        let outcome = run_import(&join_args(endpoints, &["--dry-run"]));
        assert_eq!(outcome.code, Some(code), "{outcome:?}");
        assert_eq!(outcome.report["would_move"], 1, "{outcome:?}");
        let unchecked = outcome.report["unchecked"].as_str().expect("a text");
        assert!(
            unchecked.contains("not checked for its size limit"),
            "{outcome:?}"
        );
        assert!(outcome.stderr.contains(unchecked), "{outcome:?}");
    }
}

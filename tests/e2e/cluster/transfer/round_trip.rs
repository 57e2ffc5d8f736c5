//! Offline conversion between binlogs and backups, which preserves job IDs, ages and counters. Also
//! covers salvaging a damaged backup.

use std::{collections::BTreeMap, fs, net::SocketAddr, path::Path};

use trellis_testkit::{
    Client,
    process::{Server, temporary_dir},
    rounds,
};
use trellis_types::{JobId, Priority, Seconds, limits::BODY_BYTES_MAX};
use trellis_wire::beanstalk::{Reply, Request};

use super::{beanstalkd, inventory::fill, node, run_command, run_import, trellis};

/// The time that may pass between two readings of the statistics on a busy machine.
const ELAPSED_SECONDS_MAX: u64 = 300;

/// The `stats-job` fields of each job, plus a `body` field, by job ID.
type JobStats = BTreeMap<u64, BTreeMap<String, String>>;

fn job_stats(address: SocketAddr, jobs: u32) -> JobStats {
    let mut client = Client::connect(address).expect("the server is listening");
    let ids = 1..=u64::from(jobs);
    ids.filter_map(|id| {
        let Reply::Found { job, body } = client.request(&Request::Peek(JobId(id))).ok()? else {
            return None;
        };
        let mut stats = client.statistics(&Request::StatsJob(job)).ok()?;
        // The number of the binlog file is not preserved.
        stats.remove("file");
        stats.insert("body".into(), String::from_utf8_lossy(&body).into_owned());
        Some((id, stats))
    })
    .collect()
}

fn assert_same(before: &JobStats, after: &JobStats) {
    assert_eq!(before.len(), after.len());
    for (id, old) in before {
        for (key, value) in old {
            let new = &after[id][key];
            let number = |digits: &str| digits.parse::<u64>().expect("a number");
            let matches = match (key.as_str(), old["state"].as_str()) {
                ("age", _) => {
                    (number(value)..=number(value) + ELAPSED_SECONDS_MAX).contains(&number(new))
                }
                ("time-left", "delayed") => (number(value).saturating_sub(ELAPSED_SECONDS_MAX)
                    ..=number(value))
                    .contains(&number(new)),
                ("time-left", _) => true,
                _ => value == new,
            };
            assert!(matches, "job {id}: {key} was {value} and is {new}");
        }
    }
}

/// Kicks or releases every ninth job, so that some have nonzero counters. The releases have a
/// delay, because beanstalkd does not write a release without one to its binlog.
fn release_and_kick_some(address: SocketAddr, jobs: u32) {
    let mut client = Client::connect(address).expect("the server is listening");
    for job in (1..=u64::from(jobs)).filter(|id| id % 9 == 4).map(JobId) {
        let stats = client
            .statistics(&Request::StatsJob(job))
            .expect("it exists");
        if stats["state"] == "buried" {
            client
                .expect_reply(&Request::KickJob(job), &Reply::KickedJob)
                .expect("it is buried");
            continue;
        }
        client
            .request(&Request::ReserveJob(job))
            .expect("it exists");
        let release = Request::Release {
            job,
            priority: Priority(3),
            delay: Seconds(5_000),
        };
        client
            .expect_reply(&release, &Reply::Released)
            .expect("the test owns it");
    }
}

/// Kills the server and empties its data directory.
fn kill_and_wipe(mut server: Server) -> Server {
    server.kill().expect("the process was running");
    fs::remove_dir_all(server.data_dir()).expect("the test owns it");
    fs::create_dir(server.data_dir()).expect("enough space");
    server
}

fn expect_success(args: &[&str]) {
    let outcome = run_command(&mut trellis(args));
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
}

fn path_arg(path: &Path) -> String {
    path.display().to_string()
}

/// Converts a binlog to a cluster and back. IDs, ages, counters and delays must be preserved. It
/// uses 300 jobs, times `TRELLIS_ROUNDS`.
#[test]
fn a_binlog_survives_a_round_trip_through_a_cluster() {
    let jobs = 300 * rounds(1) as u32;
    let mut old = beanstalkd(&["-b", "-s", "30000"]);
    fill(old.address(), jobs);
    release_and_kick_some(old.address(), jobs);
    let before = job_stats(old.address(), jobs);
    assert_eq!(before.len(), jobs as usize);
    old.kill().expect("the process was running");

    let dir = temporary_dir().expect("a directory");
    let (first, second) = (dir.path().join("first"), dir.path().join("second"));
    let (first, second) = (path_arg(&first), path_arg(&second));
    let imported = run_import(&["--binlog", &path_arg(&old.data_dir()), "--out", &first]);
    assert_eq!(
        (imported.code, &imported.report["jobs"]),
        (Some(0), &jobs.into()),
        "{imported:?}"
    );
    expect_success(&["backup", "verify", &first]);

    let mut new = kill_and_wipe(node());
    let port = new.address().port();
    let (peers, admin) = (
        format!("127.0.0.1:{}", port + 1),
        format!("127.0.0.1:{}", port + 2),
    );
    expect_success(&[
        "restore",
        &first,
        "-b",
        &path_arg(&new.data_dir()),
        "--peer-listen",
        &peers,
    ]);
    new.restart(None).expect("the restored node starts");
    assert_same(&before, &job_stats(new.address(), jobs));

    expect_success(&["backup", "save", &second, "--addr", &admin]);
    let beanstalkd_again = kill_and_wipe(old);
    expect_success(&[
        "export",
        &second,
        "--binlog",
        &path_arg(&beanstalkd_again.data_dir()),
    ]);
    let again = run_command(&mut trellis(&[
        "export",
        &second,
        "--binlog",
        &path_arg(&beanstalkd_again.data_dir()),
    ]));
    assert_eq!(
        again.code,
        Some(73),
        "the directory already has a binlog: {again:?}"
    );
    let mut beanstalkd_again = beanstalkd_again;
    beanstalkd_again
        .restart(None)
        .expect("beanstalkd loads the binlog");
    assert_same(&before, &job_stats(beanstalkd_again.address(), jobs));
}

#[test]
fn the_intact_part_of_a_damaged_backup_can_be_salvaged() {
    let mut old = beanstalkd(&["-b"]);
    let mut client = Client::connect(old.address()).expect("the server is listening");
    for number in 0..600 {
        client
            .put(&format!("{number:>6000}"), 0)
            .expect("enough space");
    }
    old.kill().expect("the process was running");
    let dir = temporary_dir().expect("a directory");
    let file = dir.path().join("jobs.trellis");
    let imported = run_import(&[
        "--binlog",
        &path_arg(&old.data_dir()),
        "--out",
        &path_arg(&file),
    ]);
    assert_eq!(imported.code, Some(0), "{imported:?}");

    let mut bytes = fs::read(&file).expect("it exists");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, bytes).expect("enough space");
    let new = node();
    let import_args = [
        "--backup",
        &path_arg(&file),
        "--to",
        &new.address().to_string(),
    ]
    .map(str::to_owned);
    let import_args: Vec<_> = import_args.iter().map(String::as_str).collect();
    let refused = run_import(&import_args);
    assert_eq!(refused.code, Some(65), "{refused:?}");
    assert!(refused.stderr.contains("damaged: block "), "{refused:?}");
    assert!(
        job_stats(new.address(), 600).is_empty(),
        "nothing was imported"
    );

    let salvaged = run_import(&[&import_args[..], &["--salvage"]].concat());
    assert_eq!(salvaged.code, Some(65), "{salvaged:?}");
    assert!(salvaged.stderr.contains("damaged: block "), "{salvaged:?}");
    let imported_count = job_stats(new.address(), 600).len();
    assert_eq!(salvaged.report["moved"], imported_count);
    assert!((200..600).contains(&imported_count), "{imported_count}");
}

/// When it loads a binlog, beanstalkd drops a job that exceeds its `-z` limit, and the records
/// after it.
#[test]
fn the_command_that_export_prints_lets_beanstalkd_load_the_largest_bodies() {
    for body_size in [65_534, 65_535, 100_000] {
        let mut old = beanstalkd(&["-b", "-z", "100000"]);
        let mut client = Client::connect(old.address()).expect("the server is listening");
        for size in [body_size, 1, body_size, 1] {
            client.put(&"x".repeat(size), 0).expect("enough space");
        }
        let before = job_stats(old.address(), 4);
        old.kill().expect("the process was running");
        let dir = temporary_dir().expect("a directory");
        let file = path_arg(&dir.path().join("jobs.trellis"));
        let imported = run_import(&["--binlog", &path_arg(&old.data_dir()), "--out", &file]);
        assert_eq!(imported.code, Some(0), "{imported:?}");
        let mut beanstalkd_again = kill_and_wipe(old);
        let exported = [
            "export",
            &file,
            "--binlog",
            &path_arg(&beanstalkd_again.data_dir()),
            "--json",
        ];
        let report = trellis(&exported).output().expect("it runs").stdout;
        let report: serde_json::Value = serde_json::from_slice(&report).expect("JSON");
        let command = report["command"].as_str().expect("a command");
        let (_, limit) = command.split_once(" -z ").expect("a limit");
        assert_eq!(limit, BODY_BYTES_MAX.to_string(), "no cluster accepts more");
        let least = report["size_limit_min"].to_string();
        for limit in [&least, limit] {
            let flags = ["-b", "-z", limit].map(str::to_owned);
            beanstalkd_again
                .restart(Some(&flags))
                .expect("beanstalkd loads the binlog");
            assert_same(&before, &job_stats(beanstalkd_again.address(), 4));
        }
        let other_dir = path_arg(&dir.path().join("binlog"));
        let text = trellis(&["export", &file, "--binlog", &other_dir]).output();
        let text = String::from_utf8(text.expect("it runs").stdout).expect("text");
        let advice = format!("a -z of at least {least}. Keep your current size limit");
        assert!(text.contains(&advice), "{text}");
    }
}

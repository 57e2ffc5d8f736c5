//! Restoring shard 0 from a backup that precedes changes to the shards and their tubes.

use trellis_testkit::{
    process::{Nodes, temporary_dir},
    wait_until,
};
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, Request};

use super::{client, expect, peer_address, replace, restored_shard, trellis_json, two_shards};

const FINISHED: &str = "no jobs are stranded";

#[track_caller]
fn run(shard: &Nodes, line: &str, code: i32, part: &str) {
    expect(shard, &line.split(' ').collect::<Vec<_>>(), code, part);
}

fn put(shard: &Nodes, tube: &str) -> JobId {
    wait_until("a put", || client(shard, 0, tube).put("job", 0))
}

/// Asserts that a worker of the tube gets `job`, and deletes it.
fn finish(shard: &Nodes, tube: &str, job: JobId) {
    let mut worker = client(shard, 0, tube);
    let (reserved, _) = worker.reserve(5).expect("a reserve").expect("a job");
    assert_eq!(reserved, job);
    worker
        .expect_reply(&Request::Delete(job), &Reply::Deleted)
        .expect("a delete");
}

fn wait_for_warnings(shard: &Nodes, expected: &[&str]) {
    wait_until("the warnings", || {
        let status = shard.status(0);
        let warnings = status["assessment"]["warnings"]
            .as_array()
            .into_iter()
            .flatten();
        let names: Vec<_> = warnings
            .filter_map(|warning| warning["name"].as_str())
            .collect();
        if names == expected {
            Ok(())
        } else {
            Err(status.to_string())
        }
    });
}

#[test]
fn a_restored_shard_0_keeps_later_changes_and_reports_stranded_jobs() {
    let dir = temporary_dir().expect("a directory");
    let directory = &dir.path().display().to_string();
    let [mut lost, second] = two_shards();
    let outdated = put(&lost, "moved");
    trellis_json(&lost, &["backup", "save", "--all-groups", directory]);
    finish(&lost, "moved", outdated);
    let mut third = Nodes::start(1);
    expect(&lost, &["group", "add", &peer_address(&third)], 0, "added");
    run(&lost, "tubes place moved --group 2", 0, "belongs");
    run(&lost, "tubes unplace far", 0, "removed");
    let later = put(&lost, "moved");

    let mut first = restored_shard(directory, "0");
    replace(&second, "0", &first, 1, "still serving");
    lost.kill(0);
    third.kill(0);
    replace(&second, "0", &first, 0, "shard 2 does not respond");
    first.kill(0);
    for shard in [&mut first, &mut third] {
        shard.start_all();
        shard.wait_until_ready();
    }
    wait_for_warnings(&first, &["shards_awaited"]);
    run(&first, "tubes unplace far", 1, "to a node of shard 2");
    replace(
        &third,
        "0",
        &first,
        0,
        "shard 0 drops the rule that assigns far",
    );
    replace(&third, "0", &first, 0, "moved (jobs: 1, owner: shard 2)");
    wait_for_warnings(&first, &["jobs_stranded"]);

    run(
        &first,
        "tubes place moved --group 1",
        1,
        "--group 0 --force",
    );
    run(&first, "tubes place moved --group 1 --force", 1, "stranded");
    run(
        &first,
        "tubes place moved --group 0 --force",
        0,
        "--group 2",
    );
    finish(&first, "moved", outdated);
    run(&first, "tubes place moved --group 2", 0, "belongs");
    finish(&first, "moved", later);
    wait_for_warnings(&first, &[]);
    replace(&second, "0", &first, 0, FINISHED);
}

#[test]
fn a_backup_from_before_sharding_keeps_the_shards() {
    let dir = temporary_dir().expect("a directory");
    let directory = &dir.path().display().to_string();
    let mut lost = Nodes::start(1);
    let second = Nodes::start(1);
    trellis_json(&lost, &["backup", "save", "--all-groups", directory]);
    expect(&lost, &["group", "add", &peer_address(&second)], 0, "added");
    run(&lost, "tubes place far --group 1", 0, "belongs");
    let job = put(&lost, "far");
    lost.kill(0);

    let first = restored_shard(directory, "0");
    replace(&second, "0", &first, 0, "group replace 1");
    replace(&first, "1", &second, 0, FINISHED);
    finish(&first, "far", job);
}

#[test]
fn a_restored_shard_0_can_give_up_a_lost_shard() {
    let dir = temporary_dir().expect("a directory");
    let directory = &dir.path().display().to_string();
    let original = two_shards();
    trellis_json(&original[0], &["backup", "save", "--all-groups", directory]);
    let empty = Nodes::start(1);
    let give_up = format!("group replace 1 {} --empty", peer_address(&empty));
    run(&original[0], &give_up, 1, "still serving");
    drop(original);

    let first = restored_shard(directory, "0");
    run(&first, "group remove 1", 1, "--empty");
    for _ in 0..2 {
        run(&first, &give_up, 0, FINISHED);
    }
    run(&first, "group remove 1", 1, "unplace");
    run(&first, "tubes unplace far", 0, "removed");
    run(&first, "group remove 1", 0, "removed shard 1");
    drop(empty);
    finish(&first, "far", put(&first, "far"));
}

//! A command that would cover only some of the shards fails or says so.

use std::fs;

use serde_json::json;
use trellis_testkit::process::{Cluster, Timers, temporary_dir};

use super::{Outcome, Shell, binary, proxy::drop_requests};

/// Returns two shards, of which shard 0 has a job in `near`, and shard 1 has one in `far`.
fn two_shards() -> Shell {
    let cluster = Cluster::builder().groups(2).timers(Timers::Tolerant);
    let shell = Shell {
        cluster: cluster.start().expect("a cluster"),
        directory: temporary_dir().expect("a directory"),
    };
    shell.ok("tubes place far* --group 1");
    shell.ok("tubes put near a");
    shell.ok("tubes put far b");
    shell
}

#[track_caller]
fn assert_warns(outcome: &Outcome, text: &str) {
    assert!(
        outcome.err.contains(text) && outcome.err.contains("--all-groups"),
        "{outcome:?}"
    );
}

#[test]
fn a_backup_has_every_shard_or_fails() {
    let shell = two_shards();
    fs::create_dir(shell.path("backups")).expect("a directory");
    shell.ok("backup save backups --keep 7");
    for group in 0..2 {
        shell.prints(&format!("backup verify backups --group {group}"), "1 job");
    }
    for destination in ["file", "-", "backups/group-0 --force"] {
        let refused = shell.run(&format!("backup save {destination}"), "");
        assert_eq!(refused.expect_exit(1, "--own-group").out, "");
    }
    assert!(!shell.path("file").exists() && !shell.path("file.part").exists());
    let other = shell.cluster.admin_address(1);
    let saved = shell.ok(&format!(
        "backup save file --own-group --json --addr {other}"
    ));
    assert_eq!(saved.json()["group"], 1);
}

#[test]
fn a_backup_of_one_shard_says_so_wherever_it_is_used() {
    let shell = two_shards();
    fs::create_dir(shell.path("backups")).expect("a directory");
    let saved = shell.ok("backup save backups --own-group --json");
    assert_eq!(saved.err, "");
    assert_eq!(saved.json()["other_groups"], json!([1]));

    let file = saved.json()["file"].as_str().expect("a path").to_owned();
    let import = format!("import --backup {file} --to {}", shell.cluster.address(0));
    for line in [
        "backup verify backups".to_owned(),
        format!("export {file} --binlog binlog"),
        format!("import --backup {file} --out copy"),
        format!("{import} --dry-run"),
        format!("{import} --progress all"),
    ] {
        assert_warns(&shell.ok(&line), "only shard 0, not shard 1");
    }
    let listed = shell.ok("backup list backups --verify");
    assert_warns(&listed, "no valid backup of shard 1");
    let refused = shell.run(&format!("{import} --tube far"), "");
    assert_warns(&refused.expect_exit(1, ""), "far is in that of shard 1");

    // These commands cover all that they were asked for.
    for line in [
        &format!("{import} --tube near --progress near"),
        "backup save backups --all-groups",
        "backup list backups --verify",
        "backup verify backups --group 1",
    ] {
        assert_eq!(shell.ok(line).err, "", "{line}");
    }

    std::fs::write(shell.path("backups/group-0/cut.trellis"), "").expect("a file");
    let listed = shell.run("backup list backups --verify", "");
    let listed = listed.expect_exit(65, "the newest valid backups are ");
    assert!(listed.err.contains(", backups/group-1/"), "{listed:?}");
}

#[test]
fn a_backup_of_an_unsharded_cluster_fails_only_if_it_cannot_tell() {
    let shell = Shell::new();
    shell.ok("tubes put mail a");
    for line in ["backup save file --json", "backup verify file --json"] {
        let outcome = shell.ok(line);
        assert_eq!(outcome.err, "", "{line}");
        assert_eq!(outcome.json()["other_groups"], json!([]), "{line}");
    }
    assert_eq!(shell.ok("export file --binlog binlog").err, "");
    assert!(!shell.ok("tubes stats mail").out.contains("shard"));

    let admin = drop_requests(shell.cluster.admin_address(0), "GET /v1/groups");
    let refused = shell.run(&format!("backup save unsure --addr {admin}"), "");
    assert_ne!(refused.code, Some(0), "{refused:?}");
    assert!(!shell.path("unsure").exists());
}

#[test]
fn a_live_import_covers_every_shard_or_fails() {
    let source = two_shards();
    let target = Shell::new();
    let import = format!(
        "import --from {} --to {} --json",
        source.cluster.address(0),
        target.cluster.address(0)
    );
    assert_eq!(source.ok(&import).json()["moved"], 2);
    source.cluster.kill(1).expect("the node runs");
    source.run(&import, "").expect_exit(69, "list-tubes");
}

#[test]
fn json_lists_and_totals_name_a_shard_that_is_down() {
    let shell = two_shards();
    let lines = [
        "queues list",
        "tubes list",
        "queues stats *",
        "queues causes *",
        "queues search --text a",
        "queues failed *",
        "webhooks list",
        "schedules list",
        "queues purge * --dry-run",
        "tubes kick * 1 --dry-run",
        "queues dismiss * --dry-run",
        "queues resend * --state dropped --dry-run",
    ]
    .map(|line| format!("{line} --json"));
    for line in &lines {
        assert_eq!(shell.ok(line).json().get("silent_groups"), None, "{line}");
    }
    shell.cluster.kill(1).expect("the node runs");
    for line in &lines {
        let outcome = shell.ok(line);
        assert!(
            outcome.json()["silent_groups"] == json!([1])
                && outcome.err.contains("shard 1 did not respond"),
            "{line}: {outcome:?}"
        );
    }
    for line in ["tubes kick * --yes --json", "queues dismiss * --yes --json"] {
        let outcome = shell.run(line, "").expect_exit(75, "shard 1");
        assert_eq!(outcome.json()["silent_groups"], json!([1]), "{line}");
    }
}

#[test]
fn stats_name_the_owner_through_any_node() {
    let shell = Shell::with_server(&binary(), 2);
    shell.ok("tubes place shop.* --group 0,1");
    let mut owners = Vec::new();
    for number in 0..8 {
        let name = format!("shop.{number}");
        let command = if number % 2 == 0 { "queues" } else { "tubes" };
        if command == "queues" {
            shell.ok(&format!("queues create {name}"));
        }
        // The high bits of a job's ID are the number of the shard that stores it.
        let id = shell.ok(&format!("tubes put {name} a")).out;
        let id: u64 = (id.trim().trim_start_matches("msg_").parse()).expect("an ID");
        let owner = id >> trellis_types::limits::JOB_SEQUENCE_BITS;
        for node in 0..2 {
            let api = shell.cluster.api_address(node);
            let line = format!("{command} stats {name} --api {api}");
            assert_eq!(shell.ok(&format!("{line} --json")).json()["group"], owner);
            shell.ok(&line).expect_exit(0, &format!("shard: {owner}\n"));
        }
        owners.push(owner);
    }
    assert!(owners.contains(&0) && owners.contains(&1), "{owners:?}");
}

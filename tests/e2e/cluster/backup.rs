//! Disaster recovery: saving and restoring backups, and recovering a cluster from its last
//! surviving node.

mod shards;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use bytes::Bytes;
use serde_json::Value;
use trellis_testkit::{
    Client, Load,
    admin::get,
    process::{LaunchConfig, Nodes, clean_command, temporary_dir, trellis_binary},
    wait_until,
};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

/// Runs `trellis` against node 0's admin port. Returns the exit code, and standard output followed
/// by standard error.
fn trellis(nodes: &Nodes, args: &[&str]) -> (i32, String) {
    let mut command: Command = clean_command(&trellis_binary().expect("the binary was built"));
    let url = format!("http://{}", nodes.admin_address(0));
    let output = command.args(args).env("TRELLIS_ADDR", url).output();
    let output = output.expect("the command starts");
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    (output.status.code().unwrap_or(-1), text)
}

/// Runs `trellis` with `--json`, asserts that it succeeds, and returns the parsed output.
fn trellis_json(nodes: &Nodes, args: &[&str]) -> Value {
    let (code, output) = trellis(nodes, &[args, &["--json"]].concat());
    assert_eq!(code, 0, "{args:?}: {output}");
    serde_json::from_str(&output).unwrap_or_else(|error| panic!("{error}: {output}"))
}

/// Restores the backup `file` into the data directory of a stopped node.
fn restore(nodes: &Nodes, node: usize, file: &str) -> Value {
    restore_with(nodes, node, &[file])
}

fn restore_with(nodes: &Nodes, node: usize, source: &[&str]) -> Value {
    let members = nodes.members().join(",");
    let LaunchConfig {
        name,
        clients,
        peers,
        admin,
        data_dir,
        ..
    } = &nodes.nodes[node].launch;
    let data_dir = data_dir.display().to_string();
    let [clients, peers, admin] = [clients, peers, admin].map(ToString::to_string);
    let settings = [
        ["--name", name],
        ["--listen", &clients],
        ["--peer-listen", &peers],
        ["--admin-listen", &admin],
        ["--initial-members", &members],
        ["--data-dir", &data_dir],
    ];
    trellis_json(
        nodes,
        &[&["restore"], source, settings.as_flattened()].concat(),
    )
}

/// Puts 20 jobs into the tube `kept`: 13 ready, 1 reserved, 5 delayed and 1 buried.
fn put_sample_jobs(nodes: &Nodes) -> Vec<JobId> {
    let mut client = client(nodes, 0, "kept");
    let jobs: Vec<JobId> = (0..20)
        .map(|n| {
            client
                .put(&format!("job {n}"), if n < 5 { 9_999 } else { 0 })
                .expect("a put")
        })
        .collect();
    let (job, _) = client.reserve(5).expect("a reserve").expect("a job");
    let priority = Priority(3);
    client
        .expect_reply(&Request::Bury { job, priority }, &Reply::Buried)
        .expect("a bury");
    // Leak the connection, so that this job stays reserved.
    client.reserve(5).expect("a reserve").expect("a job");
    std::mem::forget(client);
    jobs
}

fn client(nodes: &Nodes, node: usize, tube: &str) -> Client {
    let tube = TubeName::parse(tube.as_bytes()).expect("a valid name");
    Client::for_tube(nodes.address(node), &tube).expect("a client")
}

/// Returns the numbers of ready, reserved, delayed and buried jobs in the tube `kept`.
fn job_counts(nodes: &Nodes, node: usize) -> [String; 4] {
    let tube = TubeName::parse(b"kept").expect("a valid name");
    let stats = client(nodes, node, "other").statistics(&Request::StatsTube(tube));
    let stats = stats.expect("statistics");
    ["ready", "reserved", "delayed", "buried"]
        .map(|state| stats[&format!("current-jobs-{state}")].clone())
}

mod under_load {
    use super::*;

    #[test]
    fn a_cluster_backed_up_under_load_is_fully_restored_and_empty_nodes_join_it() {
        let mut nodes = Nodes::start(3);
        let jobs = put_sample_jobs(&nodes);
        let dir = temporary_dir().expect("a directory");
        let file = dir.path().join("jobs.trellis").display().to_string();

        let load = Load::start(&[nodes.address(1)], "busy", 2, 1).expect("clients");
        load.wait_for_puts(50);
        let acknowledged: BTreeSet<String> = load.ledger().acknowledged.keys().cloned().collect();
        let saved = trellis_json(&nodes, &["backup", "save", &file]);
        let delivered: BTreeSet<String> = load.ledger().delivered.keys().cloned().collect();
        load.wait_for_puts(50);
        let ledger = load.finish();
        ledger.assert_no_error();
        println!("{saved:#}");

        // The backup is readable only by its owner, is not overwritten without `--force`, and
        // passes verification.
        let mode = std::os::unix::fs::PermissionsExt::mode(
            &fs::metadata(&file).expect("it exists").permissions(),
        );
        assert_eq!(mode & 0o777, 0o600);
        let (code, output) = trellis(&nodes, &["backup", "save", &file]);
        assert!(code == 1 && output.contains("--force"), "{output}");
        let mut verified = trellis_json(&nodes, &["backup", "verify", &file]);
        // `info` does not read the routing table, which names the other shards.
        let other_groups = verified
            .as_object_mut()
            .expect("an object")
            .remove("other_groups");
        assert_eq!(other_groups, Some(serde_json::json!([])));
        let described = trellis_json(&nodes, &["backup", "info", &file]);
        assert_eq!(verified, described);
        assert_eq!(verified["digest"], saved["digest"]);
        let metrics = get(nodes.admin_address(0), "/metrics").expect("metrics");
        assert!(
            !metrics.contains("trellis_backup_timestamp_seconds 0"),
            "{metrics}"
        );

        // Lose all nodes and their disks. Only node 0 is restored; the others start empty.
        let old_ids = [0, 1, 2].map(|node| nodes.status(node)["node"].clone());
        for node in 0..3 {
            nodes.kill(node);
            fs::remove_dir_all(nodes.data_dir(node)).expect("the directory is removed");
        }
        let restored = restore(&nodes, 0, &file);
        assert_eq!(restored["jobs"], saved["jobs"]);
        nodes.start_all();
        assert_eq!(nodes.status(2)["cluster"], restored["new_cluster"]);

        // The reserved job is ready again, because its worker's session has ended.
        wait_until("the original job counts", || match job_counts(&nodes, 2) {
            counts if counts == ["14", "0", "5", "1"] => Ok(()),
            counts => Err(counts),
        });
        let log = nodes.log(0);
        for id in old_ids {
            let warning = format!("{} is unreachable", id.as_str().expect("a node ID"));
            assert!(!log.contains(&warning), "{log}");
        }
        let mut client = client(&nodes, 1, "kept");
        for job in jobs {
            let found = client.request(&Request::Peek(job)).expect("a response");
            assert!(matches!(found, Reply::Found { .. }), "{job}: {found:?}");
        }
        let new_job = client.put("new", 0).expect("a put");
        assert!(
            new_job.0 > 1_000_000_000,
            "{new_job} may collide with an ID of the old cluster"
        );

        // Every job that was acknowledged before the backup began is restored, unless it was
        // delivered before the backup ended.
        let mut worker = self::client(&nodes, 0, "busy");
        let mut found = BTreeSet::new();
        while let Some((job, body)) = worker.reserve(0).expect("a reserve") {
            worker
                .expect_reply(&Request::Delete(job), &Reply::Deleted)
                .expect("a delete");
            assert!(found.insert(body));
        }
        let is_accounted_for = |body: &&String| found.contains(*body) || delivered.contains(*body);
        let lost: Vec<_> = acknowledged
            .iter()
            .filter(|body| !is_accounted_for(body))
            .collect();
        assert!(lost.is_empty(), "{lost:?}");

        // A restore refuses the data directory of a running node.
        let (code, output) = trellis(
            &nodes,
            &["restore", &file, "--data-dir", &data_dir_arg(&nodes, 0)],
        );
        assert_eq!(code, 73, "the node is running: {output}");
    }
}

fn data_dir_arg(nodes: &Nodes, node: usize) -> String {
    nodes.data_dir(node).display().to_string()
}

#[test]
fn saving_with_keep_deletes_the_oldest_backups_and_no_unrelated_file() {
    let nodes = Nodes::start(1);
    let dir = temporary_dir().expect("a directory");
    let dir_arg = dir.path().display().to_string();
    let names = || -> BTreeSet<String> {
        let items = fs::read_dir(dir.path()).expect("a directory");
        items
            .map(|item| {
                item.expect("an item")
                    .file_name()
                    .to_string_lossy()
                    .into_owned()
            })
            .collect()
    };
    let write =
        |name: &str, bytes: &[u8]| fs::write(dir.path().join(name), bytes).expect("free capacity");
    let first = trellis_json(&nodes, &["backup", "save", &dir_arg]);
    let first = PathBuf::from(first["file"].as_str().expect("a name"));
    let backup = fs::read(&first).expect("a backup");
    // Add three older backups of this cluster, a partial one, and files whose name or content is
    // not that of a generated backup.
    for day in 1..=3 {
        write(&format!("trellis-2020010{day}T000000Z.trellis"), &backup);
    }
    write("trellis-20200104T000000Z.trellis.part", &backup[..99]);
    let unrelated = [
        "trellis-20200105T000000Z.trellis",
        "jobs.trellis",
        "trellis-old.trellis",
        "notes",
    ];
    write(unrelated[0], b"no backup");
    for name in &unrelated[1..] {
        write(name, &backup);
    }
    wait_until(
        "the next second, which yields a new backup name",
        || match trellis_json(&nodes, &["backup", "info", &first.display().to_string()]) {
            output if output["written_ms"].as_u64() < Some(now_ms() - 1_100) => Ok(()),
            output => Err(output),
        },
    );

    let second = trellis_json(&nodes, &["backup", "save", &dir_arg, "--keep", "3"]);
    let mut expected: BTreeSet<String> = unrelated.map(str::to_owned).into();
    expected.insert("trellis-20200103T000000Z.trellis".to_owned());
    for file in [&first, Path::new(second["file"].as_str().expect("a name"))] {
        expected.insert(
            file.file_name()
                .expect("a name")
                .to_string_lossy()
                .into_owned(),
        );
    }
    assert_eq!(names(), expected, "{second:#}");

    let (code, output) = trellis(
        &nodes,
        &["backup", "save", &format!("{dir_arg}/new"), "--keep", "3"],
    );
    assert!(code == 64 && output.contains("directory"), "{output}");
}

fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.expect("a time").as_millis() as u64
}

mod smoke {
    use super::*;

    /// Two of the three disks are lost permanently.
    #[test]
    fn one_survivor_recovers_the_cluster_and_an_old_member_stops() {
        let mut nodes = Nodes::start(3);
        let jobs = put_sample_jobs(&nodes);
        let survivor = 2;
        let dir = data_dir_arg(&nodes, survivor);
        // The other two are a majority, so the survivor may lag until it has served a read.
        assert_eq!(job_counts(&nodes, survivor), ["13", "1", "5", "1"]);
        nodes.kill(survivor);
        // The survivor never receives this job, so the recovery loses it.
        let mut producer = client(&nodes, 0, "unheard");
        let lost_job = producer.put("told while it was away", 0).expect("a put");

        let (code, output) = trellis(&nodes, &["recover", "--data-dir", &dir]);
        assert!(
            code == 0 && output.contains("the cluster is still running"),
            "{output}"
        );
        for node in 0..2 {
            nodes.kill(node);
        }
        let old = nodes.copy();
        fs::remove_dir_all(nodes.data_dir(0)).expect("the directory is removed");
        fs::remove_dir_all(nodes.data_dir(1)).expect("the directory is removed");

        let output = trellis_json(&nodes, &["recover", "--data-dir", &dir]);
        println!("{output:#}");
        assert_eq!(output["refused"], Value::Null);
        assert_eq!(output["jobs"], jobs.len());
        let (code, error_output) =
            trellis(&nodes, &["recover", "--data-dir", &dir, "--give-up", "0"]);
        assert_eq!(code, 64, "{error_output}");
        let cluster = output["cluster"].as_str().expect("an id");
        let args = ["recover", "--data-dir", &dir, "--give-up", cluster];
        let new = trellis_json(&nodes, &args)["new_cluster"].clone();

        nodes.start_node(survivor);
        wait_until("the survivor to be ready", || {
            match nodes.status(survivor) {
                status if status["ready"] == true => Ok(()),
                status => Err((status, nodes.log(survivor))),
            }
        });
        wait_until("the original job counts", || {
            match job_counts(&nodes, survivor) {
                counts if counts == ["14", "0", "5", "1"] => Ok(()),
                counts => Err(counts),
            }
        });
        let mut client = client(&nodes, survivor, "kept");
        assert_eq!(
            client
                .request(&Request::Peek(lost_job))
                .expect("a response"),
            Reply::NotFound
        );

        // An old member that returns with its old data directory must exit instead of continuing
        // the replaced cluster.
        let copied = Command::new("cp")
            .arg("-r")
            .args([old.data_dir(1), nodes.data_dir(1)])
            .status();
        assert!(copied.expect("cp").success());
        nodes.start_node(1);
        let code = nodes.wait_for_exit(1).code();
        assert_eq!(code, Some(76), "{}", nodes.log(1));
        assert!(
            nodes.log(1).contains("has been replaced"),
            "{}",
            nodes.log(1)
        );

        // With empty data directories, both nodes join the new cluster without an operator's
        // command.
        fs::remove_dir_all(nodes.data_dir(1)).expect("the directory is removed");
        nodes.start_node(0);
        nodes.start_node(1);
        nodes.wait_until_ready();
        assert_eq!(nodes.status(0)["cluster"], new);
        let request = Request::Put {
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(1),
            body: Bytes::from_static(b"after"),
        };
        let new = self::client(&nodes, 1, "kept")
            .request(&request)
            .expect("a response");
        // A client may remember the ID of the lost job, so that ID must not be reused.
        assert!(
            matches!(new, Reply::Inserted(job) if job > lost_job),
            "{new:?}"
        );
    }
}

fn peer_address(shard: &Nodes) -> String {
    shard.nodes[0].launch.peers.to_string()
}

/// Runs `trellis` and asserts its exit code and a part of its output.
#[track_caller]
fn expect(nodes: &Nodes, args: &[&str], expected_code: i32, part: &str) {
    let (code, output) = trellis(nodes, args);
    assert!(
        code == expected_code && output.contains(part),
        "{args:?}: {code}: {output}"
    );
}

fn replace(at: &Nodes, number: &str, with: &Nodes, expected_code: i32, part: &str) {
    expect(
        at,
        &["group", "replace", number, &peer_address(with)],
        expected_code,
        part,
    );
}

/// Returns two shards of one node each. Shard 1 owns the tube `far`.
fn two_shards() -> [Nodes; 2] {
    let shards = [Nodes::start(1), Nodes::start(1)];
    expect(
        &shards[0],
        &["group", "add", &peer_address(&shards[1])],
        0,
        "added",
    );
    expect(
        &shards[0],
        &["tubes", "place", "far", "--group", "1"],
        0,
        "belongs",
    );
    shards
}

/// Starts a copy of one shard at new addresses.
fn restored_shard(directory: &str, group: &str) -> Nodes {
    let mut shard = Nodes::prepare(1, &trellis_binary().expect("the binary was built"));
    restore_with(&shard, 0, &[directory, "--group", group]);
    shard.start_all();
    shard.wait_until_ready();
    shard
}

fn wait_for_unreachable(shard: &Nodes, count: usize) {
    wait_until("the number of unreachable shards", || {
        let metrics = get(shard.admin_address(0), "/metrics").expect("metrics");
        let status = shard.status(0);
        let listed = status["unreachable_groups"].as_array().map(Vec::len);
        (listed == Some(count) && metrics.contains(&format!("trellis_unreachable_groups {count}")))
            .then_some(())
            .ok_or(status)
    });
}

/// Waits until each shard accepts a job for the other, and both use the same routing table.
fn wait_until_united(first: &Nodes, second: &Nodes) {
    for (shard, tube) in [(first, "far"), (second, "near")] {
        wait_until("a put to the other shard", || {
            client(shard, 0, tube).put("new", 0)
        });
        wait_for_unreachable(shard, 0);
    }
    wait_until("one routing table", || {
        let tables = [first, second].map(|shard| trellis_json(shard, &["group", "list"]));
        (tables[0]["groups"] == tables[1]["groups"])
            .then_some(())
            .ok_or(format!("{tables:?}"))
    });
}

#[test]
fn restored_shards_are_reunited_in_any_order_and_no_other_copy_joins() {
    let dir = temporary_dir().expect("a directory");
    let directory = &dir.path().display().to_string();
    let mut original = two_shards();
    for tube in ["near", "far", "far"] {
        client(&original[0], 0, tube).put("old", 0).expect("a put");
    }
    let saved = trellis_json(&original[1], &["backup", "save", "--all-groups", directory]);
    for (group, jobs) in [(0, 1), (1, 2)] {
        let backup = &saved["backups"][group];
        assert!(
            backup["group"] == group && backup["jobs"] == jobs,
            "{saved}"
        );
    }
    expect(&original[0], &["backup", "verify", directory], 1, "--group");
    expect(
        &original[0],
        &["backup", "info", directory, "--group", "1"],
        0,
        "shard 1,",
    );

    // Shard 1 is lost first. Shard 0 reports that, and is still saved.
    original[1].kill(0);
    wait_for_unreachable(&original[0], 1);
    let save = ["backup", "save", "--all-groups", "--force", directory];
    expect(&original[0], &save, 1, "shard 1 was not saved");
    original[0].kill(0);

    let [first, mut second] = ["0", "1"].map(|group| restored_shard(directory, group));
    replace(&first, "1", &second, 0, "group replace 0");
    replace(&second, "0", &first, 0, "now uses");
    wait_until_united(&first, &second);

    original[1].start_all();
    original[1].wait_until_ready();
    replace(&first, "1", &original[1], 1, "has been replaced");
    replace(&first, "1", &two_shards()[1], 1, "unrelated");
    // The ports stay reserved, because another test's node there could cause a refusal.
    original[1].kill(0);

    // The second time, shard 0 is restored from a backup of its first copy, and shard 1 from the
    // original's.
    expect(
        &first,
        &[
            "backup",
            "save",
            &format!("{directory}/group-0"),
            "--own-group",
        ],
        0,
        "saved",
    );
    drop(first);
    second.kill(0);
    let [first, mut third] = ["0", "1"].map(|group| restored_shard(directory, group));
    replace(&third, "0", &first, 0, "group replace 1");
    replace(&first, "1", &third, 0, "now uses");
    wait_until_united(&first, &third);
    second.start_all();
    second.wait_until_ready();
    replace(&first, "1", &second, 1, "has been replaced");

    // An empty cluster at the shard's address joins only on request, and does not reuse job IDs.
    let last_job = client(&first, 0, "far").put("lost", 0).expect("a put");
    let log_length = first.log(0).len();
    third.kill(0);
    wait_for_unreachable(&first, 1);
    // From then on, the first shard refuses commands for the other, until it has been replaced.
    wait_until("a refusal", || {
        let log = first.log(0);
        let is_down = log[log_length..].contains("the shard is down");
        is_down.then_some(()).ok_or(log)
    });
    let place = ["tubes", "place", "other", "--group", "1"];
    let (_, output) = trellis(&first, &place);
    assert!(
        output.contains("shard 1 does not respond") && !output.contains("peer address"),
        "{output}"
    );
    fs::remove_dir_all(third.data_dir(0)).expect("the directory is removed");
    third.start_all();
    third.wait_until_ready();
    expect(&first, &place, 1, "another cluster");
    replace(&first, "1", &third, 1, "not a copy");
    expect(
        &first,
        &["group", "replace", "1", &peer_address(&third), "--empty"],
        0,
        "now uses",
    );
    let job = wait_until("a put", || client(&first, 0, "far").put("new", 0));
    assert!(job > last_job && job.group() == last_job.group());
}

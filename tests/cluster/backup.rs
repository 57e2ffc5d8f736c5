//! Jobs that outlive their cluster: backups, and what one node has left.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use bytes::Bytes;
use serde_json::Value;
use trellis_testkit::process::{Launch, temporary_folder, trellis_binary, without_settings};
use trellis_tests::{Client, Load, Nodes, get, wait_for};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

/// What `trellis` answers, and its exit code. The admin port that it asks is node 0's.
fn trellis(nodes: &Nodes, words: &[&str]) -> (i32, String) {
    let mut command: Command = without_settings(&trellis_binary().expect("the binary was built"));
    let url = format!("http://{}", nodes.admin_address(0));
    let output = command.args(words).env("TRELLIS_ADDR", url).output();
    let output = output.expect("it can be run");
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    (output.status.code().unwrap_or(-1), said)
}

/// What it prints, as JSON; it did what it was asked.
fn done(nodes: &Nodes, words: &[&str]) -> Value {
    let (code, said) = trellis(nodes, &[words, &["--json"]].concat());
    assert_eq!(code, 0, "{words:?}: {said}");
    serde_json::from_str(&said).unwrap_or_else(|error| panic!("{error}: {said}"))
}

/// Restores `file` into the folder of a node that does not run yet.
fn restore(nodes: &Nodes, node: usize, file: &str) -> Value {
    let members = nodes.members().join(",");
    let Launch {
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
    done(
        nodes,
        &[&["restore", file][..], settings.as_flattened()].concat(),
    )
}

/// Jobs in all states, in a tube that nobody else uses.
fn put_some(nodes: &Nodes) -> Vec<JobId> {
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
        .demand(&Request::Bury { job, priority }, &Reply::Buried)
        .expect("a burial");
    // This one is held until the cluster is gone.
    client.reserve(5).expect("a reserve").expect("a job");
    std::mem::forget(client);
    jobs
}

fn client(nodes: &Nodes, node: usize, tube: &str) -> Client {
    let tube = TubeName::parse(tube.as_bytes()).expect("a good name");
    Client::at_tube(nodes.address(node), &tube).expect("a client")
}

/// The states of the jobs in the tube `kept`.
fn states(nodes: &Nodes, node: usize) -> [String; 4] {
    let tube = TubeName::parse(b"kept").expect("a good name");
    let stats = client(nodes, node, "other").statistics(&Request::StatsTube(tube));
    let stats = stats.expect("statistics");
    ["ready", "reserved", "delayed", "buried"]
        .map(|state| stats[&format!("current-jobs-{state}")].clone())
}

#[test]
fn a_cluster_that_is_saved_under_load_is_restored_whole_and_its_nodes_come_by_themselves() {
    let mut nodes = Nodes::start(3);
    let jobs = put_some(&nodes);
    let folder = temporary_folder().expect("a folder");
    let file = folder.path().join("jobs.trellis").display().to_string();

    let load = Load::start(&[nodes.address(1)], "busy", 2, 1).expect("clients");
    load.wait_for_puts(50);
    let acknowledged: BTreeSet<String> = load.ledger().acknowledged.keys().cloned().collect();
    let saved = done(&nodes, &["backup", "save", &file]);
    let delivered: BTreeSet<String> = load.ledger().delivered.keys().cloned().collect();
    load.wait_for_puts(50);
    let ledger = load.finish();
    ledger.assert_no_error();
    println!("{saved:#}");

    // It is whole, private, and not replaced by accident.
    let mode = std::os::unix::fs::PermissionsExt::mode(
        &fs::metadata(&file).expect("it is there").permissions(),
    );
    assert_eq!(mode & 0o777, 0o600);
    let (code, said) = trellis(&nodes, &["backup", "save", &file]);
    assert!(code == 1 && said.contains("--force"), "{said}");
    let verified = done(&nodes, &["backup", "verify", &file]);
    let described = done(&nodes, &["backup", "info", &file]);
    assert_eq!(verified, described);
    assert_eq!(verified["digest"], saved["digest"]);
    let metrics = get(nodes.admin_address(0), "/metrics").expect("metrics");
    assert!(
        !metrics.contains("trellis_backup_timestamp_seconds 0"),
        "{metrics}"
    );

    // All machines are lost, and there are new ones.
    for node in 0..3 {
        nodes.kill(node);
        fs::remove_dir_all(nodes.data_dir(node)).expect("the folder goes");
    }
    let restored = restore(&nodes, 0, &file);
    assert_eq!(restored["jobs"], saved["jobs"]);
    nodes.run_all();
    assert_eq!(nodes.status(2)["cluster"], restored["new_cluster"]);

    // Who held a job is gone, so it is ready again.
    wait_for("jobs as they were", || match states(&nodes, 2) {
        seen if seen == ["14", "0", "5", "1"] => Ok(()),
        seen => Err(seen),
    });
    let mut client = client(&nodes, 1, "kept");
    for job in jobs {
        let found = client.ask(&Request::Peek(job)).expect("an answer");
        assert!(matches!(found, Reply::Found { .. }), "{job}: {found:?}");
    }
    let new = client.put("new", 0).expect("a put");
    assert!(new.0 > 1_000_000_000, "{new} may be an old client's");

    // What was acknowledged before the backup and not delivered until it was saved is there.
    let mut worker = self::client(&nodes, 0, "busy");
    let mut found = BTreeSet::new();
    while let Some((job, body)) = worker.reserve(0).expect("a reserve") {
        worker
            .demand(&Request::Delete(job), &Reply::Deleted)
            .expect("a delete");
        assert!(found.insert(body));
    }
    let is_there = |body: &&String| found.contains(*body) || delivered.contains(*body);
    let lost: Vec<_> = acknowledged.iter().filter(|body| !is_there(body)).collect();
    assert!(lost.is_empty(), "{lost:?}");

    // Nothing is done twice where a node is there already.
    let (code, said) = trellis(&nodes, &["restore", &file, "--data-dir", &path(&nodes, 0)]);
    assert_eq!(code, 73, "it runs: {said}");
}

fn path(nodes: &Nodes, node: usize) -> String {
    nodes.data_dir(node).display().to_string()
}

#[test]
fn a_folder_keeps_as_many_backups_as_it_is_told_and_everything_else() {
    let nodes = Nodes::start(1);
    let folder = temporary_folder().expect("a folder");
    let into = folder.path().display().to_string();
    let names = || -> BTreeSet<String> {
        let items = fs::read_dir(folder.path()).expect("a folder");
        items
            .map(|item| {
                item.expect("an item")
                    .file_name()
                    .to_string_lossy()
                    .into_owned()
            })
            .collect()
    };
    let put = |name: &str, bytes: &[u8]| fs::write(folder.path().join(name), bytes).expect("room");
    let first = done(&nodes, &["backup", "save", &into]);
    let first = PathBuf::from(first["file"].as_str().expect("a name"));
    let backup = fs::read(&first).expect("a backup");
    // Older ones of this cluster, one of another, and what only looks alike.
    for day in 1..=3 {
        put(&format!("trellis-2020010{day}T000000Z.trellis"), &backup);
    }
    put("trellis-20200104T000000Z.trellis.part", &backup[..99]);
    let foreign = [
        "trellis-20200105T000000Z.trellis",
        "jobs.trellis",
        "trellis-old.trellis",
        "notes",
    ];
    put(foreign[0], b"no backup");
    for name in &foreign[1..] {
        put(name, &backup);
    }
    wait_for("next second, which gives a new name", || {
        match done(&nodes, &["backup", "info", &first.display().to_string()]) {
            said if said["written_ms"].as_u64() < Some(now_ms() - 1_100) => Ok(()),
            said => Err(said),
        }
    });

    let second = done(&nodes, &["backup", "save", &into, "--keep", "3"]);
    let mut wanted: BTreeSet<String> = foreign.map(str::to_owned).into();
    wanted.insert("trellis-20200103T000000Z.trellis".to_owned());
    for file in [&first, Path::new(second["file"].as_str().expect("a name"))] {
        wanted.insert(
            file.file_name()
                .expect("a name")
                .to_string_lossy()
                .into_owned(),
        );
    }
    assert_eq!(names(), wanted, "{second:#}");

    let (code, said) = trellis(
        &nodes,
        &["backup", "save", &format!("{into}/new"), "--keep", "3"],
    );
    assert!(code == 64 && said.contains("directory"), "{said}");
}

fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.expect("a time").as_millis() as u64
}

/// Two of three disks are lost for good.
#[test]
fn one_survivor_goes_on_with_all_that_it_has_and_the_old_ones_stop() {
    let mut nodes = Nodes::start(3);
    let jobs = put_some(&nodes);
    let survivor = 2;
    let folder = path(&nodes, survivor);
    // The other two are a majority, so the survivor may lag until it has served a read.
    assert_eq!(states(&nodes, survivor), ["13", "1", "5", "1"]);
    nodes.kill(survivor);
    // What it does not hear of is what may be lost.
    let mut unheard = client(&nodes, 0, "unheard");
    let put = unheard.put("told while it was away", 0).expect("a put");

    let (code, said) = trellis(&nodes, &["recover", "--data-dir", &folder]);
    assert!(
        code == 0 && said.contains("the cluster is still running"),
        "{said}"
    );
    for node in 0..2 {
        nodes.kill(node);
    }
    let old = nodes.copy();
    fs::remove_dir_all(nodes.data_dir(0)).expect("the folder goes");
    fs::remove_dir_all(nodes.data_dir(1)).expect("the folder goes");

    let said = done(&nodes, &["recover", "--data-dir", &folder]);
    println!("{said:#}");
    assert_eq!(said["refused"], Value::Null);
    assert_eq!(said["jobs"], jobs.len());
    let (code, wrong) = trellis(
        &nodes,
        &["recover", "--data-dir", &folder, "--give-up", "0"],
    );
    assert_eq!(code, 64, "{wrong}");
    let cluster = said["cluster"].as_str().expect("an id");
    let words = ["recover", "--data-dir", &folder, "--give-up", cluster];
    let new = done(&nodes, &words)["new_cluster"].clone();

    nodes.run(survivor);
    wait_for("survivor that serves", || match nodes.status(survivor) {
        status if status["ready"] == true => Ok(()),
        status => Err((status, nodes.log(survivor))),
    });
    wait_for("jobs as they were", || match states(&nodes, survivor) {
        seen if seen == ["14", "0", "5", "1"] => Ok(()),
        seen => Err(seen),
    });
    let mut client = client(&nodes, survivor, "kept");
    assert_eq!(
        client.ask(&Request::Peek(put)).expect("an answer"),
        Reply::NotFound
    );

    // An old member comes back with its old folder: it must not go on where the others stopped.
    let copied = Command::new("cp")
        .arg("-r")
        .args([old.data_dir(1), nodes.data_dir(1)])
        .status();
    assert!(copied.expect("cp").success());
    nodes.run(1);
    let code = nodes.wait_until_it_ends(1).code();
    assert_eq!(code, Some(76), "{}", nodes.log(1));
    assert!(
        nodes.log(1).contains("has been replaced"),
        "{}",
        nodes.log(1)
    );

    // With empty folders both come in by themselves.
    fs::remove_dir_all(nodes.data_dir(1)).expect("the folder goes");
    nodes.run(0);
    nodes.run(1);
    nodes.wait_until_all_serve();
    assert_eq!(nodes.status(0)["cluster"], new);
    let request = Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(1),
        body: Bytes::from_static(b"after"),
    };
    let new = self::client(&nodes, 1, "kept")
        .ask(&request)
        .expect("an answer");
    // A client remembers the ID of the lost job.
    assert!(matches!(new, Reply::Inserted(job) if job > put), "{new:?}");
}

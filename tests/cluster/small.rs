//! Jobs fill small disks and small memories. Needs root.

use std::{fs, io};

use serde_json::{Value, json};
use trellis_testkit::process::trellis_binary;
use trellis_tests::{Client, SmallMachines, user::user_at, wait_for};
use trellis_types::{JobId, Priority, Seconds};
use trellis_wire::beanstalk::{Reply, Request};

const MIB: usize = 1024 * 1024;

/// Jobs of one batch of puts.
const BATCH: usize = 250;

/// Puts a batch of jobs through node `node`, of `size` bytes each that no compression makes smaller. Returns
/// those that were taken.
///
/// # Errors
///
/// The node hung up.
fn put(machines: &SmallMachines, node: usize, size: usize) -> io::Result<Vec<JobId>> {
    let puts = (0..BATCH).map(|_| {
        let mut body = vec![0; size];
        rand::fill(&mut body[..]);
        Request::Put {
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(60),
            body: body.into(),
        }
    });
    let answers = ask(machines, node, puts.collect())?;
    let taken = answers.into_iter().filter_map(|answer| match answer {
        Reply::Inserted(job) => Some(job),
        Reply::OutOfMemory => None,
        other => panic!("{other:?}"),
    });
    Ok(taken.collect())
}

/// All answers, of which the node has to write the first before it has read the last question.
fn ask(machines: &SmallMachines, node: usize, requests: Vec<Request>) -> io::Result<Vec<Reply>> {
    let mut client = Client::connect(machines.nodes.address(node))?;
    for request in &requests {
        client.send(request)?;
    }
    requests.iter().map(|_| client.hear()).collect()
}

/// Puts jobs through all nodes until one is refused; at most about `most`. Returns their ids.
fn fill(machines: &mut SmallMachines, size: usize, most: usize) -> Vec<JobId> {
    let mut jobs = Vec::new();
    for node in (0..3).cycle() {
        assert_all_live(machines);
        // So small disks don't fill quite alike: one may be left out until another is short, too.
        let Ok(taken) = put(machines, node, size) else {
            continue;
        };
        jobs.extend(&taken);
        if taken.len() < BATCH {
            break;
        }
        assert!(
            jobs.len() < most,
            "{} jobs, and none is refused",
            jobs.len()
        );
    }
    assert_all_live(machines);
    jobs
}

/// Puts jobs of 16 KiB until their bodies have this size.
fn fill_to(machines: &SmallMachines, bytes: usize) -> Vec<JobId> {
    let mut jobs = Vec::new();
    while jobs.len() * 16 * 1024 < bytes {
        // Puts are refused while the log takes the room, until the next snapshot.
        jobs.extend(wait_for("room for more jobs", || {
            match put(machines, 0, 16 * 1024) {
                Ok(taken) if !taken.is_empty() => Ok(taken),
                refused => Err(refused),
            }
        }));
    }
    jobs
}

fn delete(machines: &SmallMachines, node: usize, jobs: &[JobId]) {
    for jobs in jobs.chunks(1_000) {
        let deletes = jobs.iter().map(|job| Request::Delete(*job)).collect();
        let answers = ask(machines, node, deletes).unwrap_or_else(|error| {
            let logs = [0, 1, 2].map(|node| machines.nodes.log(node)).join("\n");
            panic!("node {node} does not serve: {error}\n{logs}")
        });
        assert!(
            answers.iter().all(|it| *it == Reply::Deleted),
            "{answers:?}"
        );
    }
}

/// No node has ended by itself.
fn assert_all_live(machines: &mut SmallMachines) {
    for node in &mut machines.nodes.nodes {
        assert!(node.is_alive(), "{}", node.last_words(20));
    }
}

/// Kills all nodes, starts them again, deletes the jobs, and puts again.
fn start_again_and_empty(machines: &mut SmallMachines, jobs: &[JobId]) {
    for node in 0..3 {
        machines.nodes.kill(node);
    }
    machines.nodes.run_all();
    delete(machines, 1, jobs);
    wait_for("a put is taken again", || {
        Client::connect(machines.nodes.address(2))?.put("x", 0)
    });
}

#[test]
fn puts_are_refused_before_small_disks_are_full() {
    let binary = trellis_binary().expect("the binary was built");
    let mut machines = SmallMachines::with_disks(&binary, [256; 3]).expect("machines");
    let jobs = fill(&mut machines, 16 * 1024, 256 * MIB / (16 * 1024));
    assert!(jobs.len() * 16 * 1024 > 32 * MIB, "only {}", jobs.len());
    start_again_and_empty(&mut machines, &jobs);
}

#[test]
fn history_gives_way_to_jobs_on_small_disks() {
    let binary = trellis_binary().expect("the binary was built");
    let mut machines = SmallMachines::with_disks(&binary, [256; 3]).expect("machines");
    let api = user_at(SmallMachines::api_address(&machines.nodes));
    api.does("PUT", "/queues/default", json!({"history_s": 3_600}));
    let history = || api.does("GET", "/queues/default/search?id=1", Value::Null)["history"].take();
    // More than the disks could keep, and no put is refused.
    for _ in 0..80 {
        let jobs = put(&machines, 0, 16 * 1024).expect("a node");
        assert_eq!(jobs.len(), BATCH, "{}", history());
        delete(&machines, 0, &jobs);
    }
    let kept = history()["bytes"].as_u64().expect("a size") as usize;
    assert!((2 * MIB..64 * MIB).contains(&kept), "{kept}");
    let jobs = fill_to(&machines, 136 * MIB);
    wait_for("the end of the history", || {
        let history = history();
        (history["bytes"] == 0).then_some(()).ok_or(history)
    });
    start_again_and_empty(&mut machines, &jobs);
}

/// Its disk has no room for a snapshot next to its state, so the leader must keep the entries that it lacks.
#[test]
fn a_node_of_a_nearly_full_cluster_rejoins_after_a_restart() {
    let binary = trellis_binary().expect("the binary was built");
    let mut machines = SmallMachines::with_disks(&binary, [256; 3]).expect("machines");
    let jobs = fill_to(&machines, 136 * MIB);
    let leader = machines.nodes.leader();
    let away = (leader + 1) % 3;
    // A node responds after it has applied the command, and so everything before it.
    delete(&machines, away, &jobs[..1]);
    machines.nodes.kill(away);
    delete(&machines, leader, &jobs[1..2]);
    let status = |field: &str| {
        wait_for("status", || {
            let status = machines.nodes.status(leader);
            status[field].as_u64().ok_or(status)
        })
    };
    let lacks = status("applied");
    wait_for("leader that has given up on the node", || {
        let log = [0, 1, 2].map(|node| machines.nodes.log(node)).concat();
        log.contains("unreachable for longer than node_lease_ms")
            .then_some(())
            .ok_or(log)
    });

    // A shortage makes the leader take snapshots and purge its log. It purges behind one before it takes the next.
    let disk = machines.nodes.data_dir(leader);
    let mut fillers = Vec::new();
    let mut covered = lacks - 1;
    for job in &jobs[2..4] {
        wait_for("newer snapshot", || {
            let space = rustix::fs::statvfs(&disk).expect("a disk");
            let excess = ((space.f_bavail * space.f_frsize) as usize).saturating_sub(22 * MIB);
            let filler = disk.join(format!("filler-{}", fillers.len()));
            fs::write(&filler, vec![1; excess]).expect("room for it");
            fillers.push(filler);
            let snapshot = status("snapshot");
            (snapshot > covered).then_some(()).ok_or(snapshot)
        });
        covered = status("applied");
        delete(&machines, leader, &[*job]);
    }
    for filler in fillers {
        fs::remove_file(filler).expect("ours");
    }
    machines.nodes.run(away);
    machines.nodes.wait_until_all_serve();
}

#[test]
fn puts_are_refused_before_a_small_memory_is_full() {
    let binary = trellis_binary().expect("the binary was built");
    let mut machines = SmallMachines::with_memory(&binary, 128).expect("machines");
    let jobs = fill(&mut machines, 1, 200_000);
    assert!(jobs.len() > 10_000, "only {}", jobs.len());
    start_again_and_empty(&mut machines, &jobs);
}

#[test]
fn one_short_disk_stops_nobody_else() {
    let binary = trellis_binary().expect("the binary was built");
    let machines = SmallMachines::with_disks(&binary, [256; 3]).expect("machines");
    let beside = machines.nodes.data_dir(2).join("somebody-elses");
    fs::write(&beside, vec![1; 232 * MIB]).expect("room for it");
    wait_for("it is left out", || {
        let status = machines.nodes.status(2);
        let told = status["left_out"] == true && status["ready"] == false;
        told.then_some(()).ok_or(status.to_string())
    });
    for node in 0..2 {
        let mut client = Client::connect(machines.nodes.address(node)).expect("a client");
        client.put("x", 0).expect("a put");
    }
    fs::remove_file(beside).expect("ours");
    wait_for("it is back", || {
        let status = machines.nodes.status(2);
        let back = status["jobs"] == 2 && status["ready"] == true;
        back.then_some(()).ok_or(status.to_string())
    });
}

/// Between two snapshots, the log alone can take a nearly full disk below its mark.
#[test]
fn a_brief_shortage_disconnects_no_client() {
    let binary = trellis_binary().expect("the binary was built");
    let machines = SmallMachines::with_disks(&binary, [256; 3]).expect("machines");
    for node in [(machines.nodes.leader() + 1) % 3, machines.nodes.leader()] {
        let wait_until_short = |count| {
            wait_for("change of the disk", || {
                let status = machines.nodes.status(node);
                let short = status["short_of_disk"].as_array().map_or(0, Vec::len);
                (short == count && status["puts_refused"] == false)
                    .then_some(())
                    .ok_or(status.to_string())
            })
        };
        wait_until_short(0);
        let mut client = Client::connect(machines.nodes.address(node)).expect("a client");
        let jobs = [(); 2].map(|()| client.put("x", 0).expect("a put"));
        let disk = machines.nodes.data_dir(node);
        let space = rustix::fs::statvfs(&disk).expect("a disk");
        let free = (space.f_bavail * space.f_frsize) as usize;
        fs::write(disk.join("filler"), vec![1; free - 22 * MIB]).expect("room for it");
        wait_until_short(1);
        client
            .demand(&Request::Delete(jobs[0]), &Reply::Deleted)
            .expect("a delete during the shortage");
        fs::remove_file(disk.join("filler")).expect("ours");
        wait_until_short(0);
        client
            .demand(&Request::Delete(jobs[1]), &Reply::Deleted)
            .expect("a delete after it");
    }
}

/// It takes nothing in while it is left out, and so does not hear that the jobs on its disk are gone.
#[test]
fn the_smallest_disk_comes_back_when_its_jobs_are_gone() {
    let binary = trellis_binary().expect("the binary was built");
    let mut machines = SmallMachines::with_disks(&binary, [1_024, 1_024, 256]).expect("machines");
    let mut jobs = Vec::new();
    loop {
        let status = machines.nodes.status(2);
        if status["left_out"] == true {
            break;
        }
        assert!(jobs.len() * 16 * 1024 < 300 * MIB, "{status}");
        jobs.extend(put(&machines, 0, 16 * 1024).expect("a node with room"));
    }
    delete(&machines, 1, &jobs);
    machines.nodes.wait_until_all_serve();
    assert_all_live(&mut machines);
}

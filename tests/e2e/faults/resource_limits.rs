//! Fills nodes that have small disks or little memory with jobs. These tests require root.

use std::{fs, io};

use serde_json::{Value, json};
use trellis_testkit::{
    Client,
    process::{ResourceLimitedCluster, trellis_binary},
    user::user_at,
    wait_until,
};
use trellis_types::{JobId, Priority, Seconds};
use trellis_wire::beanstalk::{Reply, Request};

const MIB: usize = 1024 * 1024;

/// The number of puts that [`put_batch`] pipelines.
const BATCH_JOBS: usize = 250;

/// Puts a batch of jobs through `node`, each with `size` incompressible bytes. Returns the IDs of
/// the accepted jobs, or an error if the connection fails.
fn put_batch(
    machines: &ResourceLimitedCluster,
    node: usize,
    size: usize,
) -> io::Result<Vec<JobId>> {
    let puts = (0..BATCH_JOBS).map(|_| {
        let mut body = vec![0; size];
        rand::fill(&mut body[..]);
        Request::Put {
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(60),
            body: body.into(),
        }
    });
    let replies = pipeline(machines, node, puts.collect())?;
    let accepted = replies.into_iter().filter_map(|reply| match reply {
        Reply::Inserted(job) => Some(job),
        Reply::OutOfMemory => None,
        other => panic!("{other:?}"),
    });
    Ok(accepted.collect())
}

/// Sends all requests on a new connection, and only then reads their replies.
fn pipeline(
    machines: &ResourceLimitedCluster,
    node: usize,
    requests: Vec<Request>,
) -> io::Result<Vec<Reply>> {
    let mut client = Client::connect(machines.nodes.address(node))?;
    for request in &requests {
        client.send(request)?;
    }
    requests.iter().map(|_| client.receive()).collect()
}

/// Puts batches through the nodes in turn until a job is refused, and returns the IDs of the
/// accepted jobs. Panics if it reaches `jobs_max` jobs without a refusal.
fn fill_until_refused(
    machines: &mut ResourceLimitedCluster,
    size: usize,
    jobs_max: usize,
) -> Vec<JobId> {
    let mut jobs = Vec::new();
    for node in (0..3).cycle() {
        assert_all_running(machines);
        // The disks do not fill at quite the same rate. A node may be excluded, and serve no
        // clients, until a second disk is low too.
        let Ok(accepted) = put_batch(machines, node, size) else {
            continue;
        };
        jobs.extend(&accepted);
        if accepted.len() < BATCH_JOBS {
            break;
        }
        assert!(
            jobs.len() < jobs_max,
            "no put was refused after {} jobs",
            jobs.len()
        );
    }
    assert_all_running(machines);
    jobs
}

/// Puts jobs of 16 KiB until their bodies total at least `bytes`.
fn fill_to(machines: &ResourceLimitedCluster, bytes: usize) -> Vec<JobId> {
    let mut jobs = Vec::new();
    while jobs.len() * 16 * 1024 < bytes {
        // Puts may be refused while the log occupies the free space, until the next snapshot lets
        // it be purged.
        jobs.extend(wait_until("capacity for more jobs", || {
            match put_batch(machines, 0, 16 * 1024) {
                Ok(accepted) if !accepted.is_empty() => Ok(accepted),
                refused => Err(refused),
            }
        }));
    }
    jobs
}

fn delete(machines: &ResourceLimitedCluster, node: usize, jobs: &[JobId]) {
    for jobs in jobs.chunks(1_000) {
        let deletes = jobs.iter().map(|job| Request::Delete(*job)).collect();
        let replies = pipeline(machines, node, deletes).unwrap_or_else(|error| {
            let logs = [0, 1, 2].map(|node| machines.nodes.log(node)).join("\n");
            panic!("node {node} does not serve: {error}\n{logs}")
        });
        assert!(
            replies.iter().all(|reply| *reply == Reply::Deleted),
            "{replies:?}"
        );
    }
}

/// Asserts that no node has exited.
fn assert_all_running(machines: &mut ResourceLimitedCluster) {
    for node in &mut machines.nodes.nodes {
        assert!(node.is_alive(), "{}", node.log_tail(20));
    }
}

/// Kills and restarts all nodes, deletes the jobs, and waits until puts are accepted again.
fn restart_and_empty(machines: &mut ResourceLimitedCluster, jobs: &[JobId]) {
    for node in 0..3 {
        machines.nodes.kill(node);
    }
    machines.nodes.start_all();
    delete(machines, 1, jobs);
    wait_until("a put to be accepted again", || {
        Client::connect(machines.nodes.address(2))?.put("x", 0)
    });
}

#[test]
fn puts_are_refused_before_small_disks_are_full() {
    let binary = trellis_binary().expect("the binary was built");
    let mut machines = ResourceLimitedCluster::with_disks(&binary, [256; 3]).expect("machines");
    let jobs = fill_until_refused(&mut machines, 16 * 1024, 256 * MIB / (16 * 1024));
    assert!(jobs.len() * 16 * 1024 > 32 * MIB, "only {}", jobs.len());
    restart_and_empty(&mut machines, &jobs);
}

mod nightly {
    use super::*;

    #[test]
    fn history_is_deleted_to_make_space_for_jobs() {
        let binary = trellis_binary().expect("the binary was built");
        let mut machines = ResourceLimitedCluster::with_disks(&binary, [256; 3]).expect("machines");
        let api = user_at(ResourceLimitedCluster::api_address(&machines.nodes));
        api.expect_ok("PUT", "/queues/default", json!({"history_s": 3_600}));
        let history =
            || api.expect_ok("GET", "/queues/default/search?id=1", Value::Null)["history"].take();
        // Write more history than the disks can hold. No put may be refused.
        for _ in 0..80 {
            let jobs = put_batch(&machines, 0, 16 * 1024).expect("a node");
            assert_eq!(jobs.len(), BATCH_JOBS, "{}", history());
            delete(&machines, 0, &jobs);
        }
        let history_bytes = history()["bytes"].as_u64().expect("a size") as usize;
        assert!(
            (2 * MIB..64 * MIB).contains(&history_bytes),
            "{history_bytes}"
        );
        let jobs = fill_to(&machines, 136 * MIB);
        wait_until("the history to be discarded", || {
            let history = history();
            (history["bytes"] == 0).then_some(()).ok_or(history)
        });
        restart_and_empty(&mut machines, &jobs);
    }

    /// An excluded node accepts no log entries, so it does not learn in the normal way that the
    /// jobs on its disk have been deleted.
    #[test]
    fn the_smallest_disk_rejoins_after_its_jobs_are_deleted() {
        let binary = trellis_binary().expect("the binary was built");
        let mut machines =
            ResourceLimitedCluster::with_disks(&binary, [1_024, 1_024, 256]).expect("machines");
        let mut jobs = Vec::new();
        loop {
            let status = machines.nodes.status(2);
            if status["left_out"] == true {
                break;
            }
            assert!(jobs.len() * 16 * 1024 < 300 * MIB, "{status}");
            jobs.extend(put_batch(&machines, 0, 16 * 1024).expect("a node with free space"));
        }
        delete(&machines, 1, &jobs);
        machines.nodes.wait_until_ready();
        assert_all_running(&mut machines);
    }
}

/// The node's disk has no space for a snapshot in addition to its state, so the leader must keep
/// the log entries that the node lacks.
#[test]
fn a_node_of_a_nearly_full_cluster_rejoins_after_a_restart() {
    let binary = trellis_binary().expect("the binary was built");
    let mut machines = ResourceLimitedCluster::with_disks(&binary, [256; 3]).expect("machines");
    let jobs = fill_to(&machines, 136 * MIB);
    let leader = machines.nodes.leader();
    let stopped_node = (leader + 1) % 3;
    // A node replies after it has applied the command, so this ensures that it has applied all the
    // puts.
    delete(&machines, stopped_node, &jobs[..1]);
    machines.nodes.kill(stopped_node);
    delete(&machines, leader, &jobs[1..2]);
    let status = |field: &str| {
        wait_until("the node's status", || {
            let status = machines.nodes.status(leader);
            status[field].as_u64().ok_or(status)
        })
    };
    let missing_index = status("applied");
    wait_until("the leader to report the node as unreachable", || {
        let log = [0, 1, 2].map(|node| machines.nodes.log(node)).concat();
        log.contains("unreachable for longer than node_lease_ms")
            .then_some(())
            .ok_or(log)
    });

    // Low disk space makes the leader take snapshots and purge its log. It purges after one
    // snapshot before it takes the next, so wait for two.
    let disk = machines.nodes.data_dir(leader);
    let mut fillers = Vec::new();
    let mut covered_index = missing_index - 1;
    for job in &jobs[2..4] {
        wait_until("a newer snapshot", || {
            let space = rustix::fs::statvfs(&disk).expect("a disk");
            let excess = ((space.f_bavail * space.f_frsize) as usize).saturating_sub(22 * MIB);
            let filler = disk.join(format!("filler-{}", fillers.len()));
            fs::write(&filler, vec![1; excess]).expect("enough disk space");
            fillers.push(filler);
            let snapshot = status("snapshot");
            (snapshot > covered_index).then_some(()).ok_or(snapshot)
        });
        covered_index = status("applied");
        delete(&machines, leader, &[*job]);
    }
    for filler in fillers {
        fs::remove_file(filler).expect("the file is removed");
    }
    machines.nodes.start_node(stopped_node);
    machines.nodes.wait_until_ready();
}

#[test]
fn puts_are_refused_before_memory_runs_out() {
    let binary = trellis_binary().expect("the binary was built");
    let mut machines = ResourceLimitedCluster::with_memory(&binary, 128).expect("machines");
    let jobs = fill_until_refused(&mut machines, 1, 200_000);
    assert!(jobs.len() > 10_000, "only {}", jobs.len());
    restart_and_empty(&mut machines, &jobs);
}

#[test]
fn one_low_disk_does_not_stop_the_other_nodes() {
    let binary = trellis_binary().expect("the binary was built");
    let machines = ResourceLimitedCluster::with_disks(&binary, [256; 3]).expect("machines");
    let filler = machines.nodes.data_dir(2).join("somebody-elses");
    fs::write(&filler, vec![1; 232 * MIB]).expect("enough disk space");
    wait_until("the node to be excluded", || {
        let status = machines.nodes.status(2);
        let is_excluded = status["left_out"] == true && status["ready"] == false;
        is_excluded.then_some(()).ok_or(status.to_string())
    });
    for node in 0..2 {
        let mut client = Client::connect(machines.nodes.address(node)).expect("a client");
        client.put("x", 0).expect("a put");
    }
    fs::remove_file(filler).expect("the file is removed");
    wait_until("the node to rejoin", || {
        let status = machines.nodes.status(2);
        let has_rejoined = status["jobs"] == 2 && status["ready"] == true;
        has_rejoined.then_some(()).ok_or(status.to_string())
    });
}

/// Between two snapshots, the log alone can push a nearly full disk below the low-space threshold.
#[test]
fn a_brief_shortage_of_disk_space_disconnects_no_client() {
    let binary = trellis_binary().expect("the binary was built");
    let machines = ResourceLimitedCluster::with_disks(&binary, [256; 3]).expect("machines");
    for node in [(machines.nodes.leader() + 1) % 3, machines.nodes.leader()] {
        let wait_for_low_disks = |count| {
            wait_until("the disk status to change", || {
                let status = machines.nodes.status(node);
                let low_disks = status["short_of_disk"].as_array().map_or(0, Vec::len);
                (low_disks == count && status["puts_refused"] == false)
                    .then_some(())
                    .ok_or(status.to_string())
            })
        };
        wait_for_low_disks(0);
        let mut client = Client::connect(machines.nodes.address(node)).expect("a client");
        let jobs = [(); 2].map(|()| client.put("x", 0).expect("a put"));
        let disk = machines.nodes.data_dir(node);
        let space = rustix::fs::statvfs(&disk).expect("a disk");
        let free = (space.f_bavail * space.f_frsize) as usize;
        fs::write(disk.join("filler"), vec![1; free - 22 * MIB]).expect("enough disk space");
        wait_for_low_disks(1);
        client
            .expect_reply(&Request::Delete(jobs[0]), &Reply::Deleted)
            .expect("a delete during the shortage");
        fs::remove_file(disk.join("filler")).expect("the file is removed");
        wait_for_low_disks(0);
        client
            .expect_reply(&Request::Delete(jobs[1]), &Reply::Deleted)
            .expect("a delete after it");
    }
}

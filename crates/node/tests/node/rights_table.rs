//! Tests every beanstalkd command with each permission, on tubes and jobs that the permission
//! covers (own), that it does not cover (foreign), and that do not exist (missing).

use futures::future::join_all;
use trellis_harness::{
    client::{Client, POLL, put, put_with, tube},
    data_planes::eventually,
    nodes::Cluster,
};
use trellis_node::DataPlane;
use trellis_types::{JobId, Priority, Seconds, SessionId, Timestamp, TubeName};
use trellis_wire::beanstalk::Request;

use crate::{
    rights::{ONLY_DEFAULT, REFUSED, restricted},
    shards::{job_of, two_groups},
};

/// The tests use three nodes, because a single node keeps the reservation of a disconnected worker
/// only briefly.
const NODES: &[&str] = &["a", "b", "c"];
const NOT_FOUND: &str = "NotFound";
const EVERYONE: &[&str] = &["none", "read", "produce", "consume", "admin"];
const ANY: &[&str] = &["read", "produce", "consume"];

/// A tube's jobs, one in each state.
#[derive(Clone, Copy)]
struct Jobs {
    ready: JobId,
    delayed: JobId,
    buried: JobId,
    /// A reserved job whose worker's connection has broken, so another connection can take it over.
    orphaned: JobId,
}

impl Jobs {
    fn all(job: JobId) -> Self {
        Self {
            ready: job,
            delayed: job,
            buried: job,
            orphaned: job,
        }
    }
}

fn commands(name: &TubeName, jobs: Jobs) -> Vec<Request> {
    let (priority, delay) = (Priority(9), Seconds(3_600));
    vec![
        put("x"),
        Request::Reserve,
        POLL,
        Request::ReserveJob(jobs.delayed),
        Request::ReserveJob(jobs.orphaned),
        Request::Delete(jobs.ready),
        Request::Delete(jobs.orphaned),
        Request::Release {
            job: jobs.orphaned,
            priority,
            delay,
        },
        Request::Bury {
            job: jobs.orphaned,
            priority,
        },
        Request::Touch(jobs.orphaned),
        Request::Peek(jobs.ready),
        Request::PeekReady,
        Request::PeekDelayed,
        Request::PeekBuried,
        Request::StatsJob(jobs.ready),
        Request::Kick { bound: 1 },
        Request::KickJob(jobs.buried),
        Request::PauseTube {
            tube: name.clone(),
            delay,
        },
        Request::StatsTube(name.clone()),
        Request::ListTubes,
        Request::Use(name.clone()),
        Request::Watch(name.clone()),
        Request::Ignore(name.clone()),
        Request::Stats,
        Request::ListTubeUsed,
        Request::ListTubesWatched,
        Request::Quit,
    ]
}

/// Returns the permissions besides `admin` that allow a command, the start of the reply if it is
/// allowed, and the reply to a client without any permission on the tube. The match is exhaustive,
/// so a new command must be added here. Add it to [`commands`] too.
#[deny(clippy::wildcard_enum_match_arm)]
fn entry(request: &Request) -> (&'static [&'static str], &'static str, &'static str) {
    match request {
        Request::Put { .. } => (&["produce"], "inserted", REFUSED),
        Request::Reserve | Request::ReserveWithTimeout(_) => (&["consume"], "reserved", REFUSED),
        Request::ReserveJob(_) => (&["consume"], "reserved", NOT_FOUND),
        Request::Delete(_) => (&["consume"], "Deleted", NOT_FOUND),
        Request::Release { .. } => (&["consume"], "Released", NOT_FOUND),
        Request::Bury { .. } => (&["consume"], "Buried", NOT_FOUND),
        Request::Touch(_) => (&["consume"], "Touched", NOT_FOUND),
        Request::Peek(_) => (&["read"], "found", NOT_FOUND),
        Request::PeekReady | Request::PeekDelayed | Request::PeekBuried => {
            (&["read"], "found", REFUSED)
        }
        Request::StatsJob(_) => (ANY, "JobStats", NOT_FOUND),
        Request::Kick { .. } => (&[], "Kicked(1)", REFUSED),
        Request::KickJob(_) => (&[], "KickedJob", NOT_FOUND),
        Request::PauseTube { .. } => (&[], "Paused", REFUSED),
        Request::StatsTube(_) => (ANY, "TubeStats", REFUSED),
        Request::ListTubes => (
            ANY,
            r#"Tubes([TubeName("default"), TubeName("far-"#,
            ONLY_DEFAULT,
        ),
        Request::Use(_) | Request::ListTubeUsed => (EVERYONE, "using", ""),
        Request::Watch(_) | Request::Ignore(_) => (EVERYONE, "watching", ""),
        Request::Stats => (EVERYONE, "ServerStats", ""),
        Request::ListTubesWatched => (EVERYONE, "Tubes", ""),
        Request::Quit => (EVERYONE, "closed: Quit", ""),
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Target {
    Own,
    Foreign,
    Missing,
}

async fn fill(owner: &DataPlane, name: &TubeName) -> Jobs {
    let client = Client::connect(owner);
    client.call(Request::Use(name.clone())).await;
    let add = async |delay| job_of(&client.call(put_with("x", delay, 3_600)).await);
    let jobs = Jobs {
        ready: add(0).await,
        delayed: add(3_600).await,
        buried: add(0).await,
        orphaned: add(0).await,
    };
    client.send([
        Request::ReserveJob(jobs.buried),
        Request::Bury {
            job: jobs.buried,
            priority: Priority(0),
        },
        Request::ReserveJob(jobs.orphaned),
    ]);
    client.receive_many(3).await;
    client.session.make_resumable();
    drop(client);
    eventually("the orphan", || {
        match owner
            .with_machine(|machine| machine.job(jobs.orphaned, machine.now())?.holder)
            .flatten()
        {
            Some(SessionId::ORPHAN) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    jobs
}

/// Describes a tube and its jobs, independently of the time.
fn state(owner: &DataPlane, name: &TubeName, jobs: Jobs) -> Option<String> {
    owner.with_machine(|machine| {
        let jobs = [jobs.ready, jobs.delayed, jobs.buried, jobs.orphaned]
            .map(|job| machine.job(job, Timestamp(0)));
        format!("{:?} {jobs:?}", machine.tube(name, Timestamp(0)))
    })
}

/// Checks one command with one permission. The client connects to the node `home`, and the command
/// targets a tube in the group of the node `owner`.
async fn check_case(
    (home, owner): (&DataPlane, &DataPlane),

    command: usize,
    (permission, target): (&str, Target),
) {
    let name = tube(&format!("far-{command}-{permission}-{target:?}"));
    let jobs = match target {
        Target::Own | Target::Foreign => fill(owner, &name).await,
        Target::Missing => owner
            .with_machine(|machine| Jobs::all(JobId(machine.next_job_id().0 + 1_000_000)))
            .expect("a state"),
    };
    let before = state(owner, &name, jobs);
    let client = match (permission, target) {
        ("none", _) => restricted(home, &[]),
        (_, Target::Own) => restricted(home, &[&format!("{permission}:{name}")]),
        _ => restricted(home, &[&format!("{permission}:{name}-*")]),
    };
    let request = commands(&name, jobs).swap_remove(command);
    let (allowed, success, refusal) = entry(&request);
    client.send([
        Request::Use(name.clone()),
        Request::Watch(name.clone()),
        request.clone(),
    ]);
    let reply = client.receive_many(3).await.remove(2);

    let has_right =
        target == Target::Own && (permission == "admin" || allowed.contains(&permission));
    if has_right || allowed == EVERYONE {
        assert!(reply.starts_with(success), "{name}: {request:?}: {reply}");
    } else if target == Target::Own && permission != "none" {
        assert_eq!(reply, REFUSED, "{name}: {request:?}");
    } else {
        assert_eq!(reply, refusal, "{name}: {request:?}");
    }
    if !has_right {
        owner.catch_up().await.expect("a majority");
        assert_eq!(state(owner, &name, jobs), before, "{name}: {request:?}");
    }
}

fn check_table((cluster, node): (&Cluster, &str), owner: &DataPlane) {
    let home = cluster.node(node);
    for command in 0..commands(&tube("far"), Jobs::all(JobId(0))).len() {
        let cases = EVERYONE.iter().flat_map(|permission| {
            [Target::Own, Target::Foreign, Target::Missing].map(|target| (*permission, target))
        });
        cluster.block_on(
            node,
            join_all(cases.map(|case| check_case((home.data_plane(), owner), command, case))),
        );
    }
}

#[test]
fn every_command_needs_its_right_without_shards() {
    let mut cluster = Cluster::new(NODES);
    cluster.start_all();
    cluster.wait_ready(NODES);
    check_table((&cluster, "a"), cluster.node("a").data_plane());
}

#[test]
fn every_command_needs_its_right_on_the_same_shard() {
    let (_near, far) = two_groups(NODES);
    check_table((&far, "a"), far.node("a").data_plane());
}

#[test]
fn every_command_needs_its_right_on_another_shard() {
    let (near, far) = two_groups(NODES);
    check_table((&near, "home"), far.node("a").data_plane());
}

//! Tests of restricted beanstalkd clients: changes of their rights, and the limit on their number
//! of tubes.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use trellis_api::permissions::Permissions;
use trellis_harness::{
    client::{Client, POLL, RESERVE, put, put_with, tube},
    data_planes,
    nodes::Cluster,
};
use trellis_node::{ClientRights, DataPlane};
use trellis_queue::{FEATURE_LEVEL, LeaderCommand, Machine, Setting};
use trellis_types::{JobId, Priority, ResumeRequest, Seconds, SessionKey};
use trellis_wire::beanstalk::Request;

use crate::shards::{job_of, two_groups};

pub(crate) const REFUSED: &str = "Invalid(UnknownCommand)";
pub(crate) const ONLY_DEFAULT: &str = r#"Tubes([TubeName("default")])"#;

fn grant(client: &Client, permissions: &[&str]) {
    grant_as("shop", client, permissions);
}

fn grant_as(name: &str, client: &Client, permissions: &[&str]) {
    client.session.set_rights(Arc::new(ClientRights {
        name: name.to_owned(),
        origin: "a test".to_owned(),
        permissions: Permissions::parse(permissions).unwrap_or_default(),
    }));
}

pub(crate) fn restricted(node: &DataPlane, permissions: &[&str]) -> Client {
    let client = Client::connect(node);
    grant(&client, permissions);
    client
}

fn single_node(mut cluster: Cluster) -> Cluster {
    cluster.start_all();
    cluster.wait_ready(&["home"]);
    cluster
}

async fn simulated_cluster(count: u64) -> data_planes::Cluster {
    let cluster = data_planes::Cluster::new(count).await;
    let level = LeaderCommand::Set(Setting::FeatureLevel(FEATURE_LEVEL));
    let leader = &cluster.node(cluster.leader().await).data_plane;
    leader
        .propose(vec![level])
        .await
        .expect("the node is the leader");
    for node in cluster.nodes.values() {
        node.data_plane.catch_up().await.expect("a majority");
    }
    cluster
}

async fn put_into(node: &DataPlane, name: &str) -> JobId {
    let producer = Client::connect(node);
    producer.call(Request::Use(tube(name))).await;
    job_of(&producer.call(put_with("x", 0, 3_600)).await)
}

async fn wait_for_waiters(node: &DataPlane, name: &str, count: u32) {
    let (observer, expected) = (Client::connect(node), format!("waiting: {count},"));
    observer.call(Request::Use(tube(name))).await;
    while !observer
        .call(Request::StatsTube(tube(name)))
        .await
        .contains(&expected)
    {
        sleep(Duration::from_millis(5)).await;
    }
}

/// Moves a waiting worker's right from one tube to another, and then removes it.
async fn change_rights(node: &DataPlane, [kept, lost, gained]: [&str; 3]) {
    let consume = |name| format!("consume:{name}");
    let worker = restricted(node, &[&consume(kept), &consume(lost)]);
    for name in [kept, lost, gained] {
        worker.call(Request::Watch(tube(name))).await;
    }
    worker.send([RESERVE]);
    wait_for_waiters(node, lost, 1).await;
    grant(&worker, &[&consume(kept), &consume(gained)]);
    wait_for_waiters(node, lost, 0).await;
    let foreign = put_into(node, lost).await;
    let job = put_into(node, gained).await;
    assert_eq!(job_of(&worker.receive().await), job);

    worker.send([RESERVE]);
    wait_for_waiters(node, kept, 1).await;
    grant(&worker, &[]);
    assert_eq!(worker.receive().await, REFUSED);
    assert!(
        worker
            .call(Request::StatsJob(job))
            .await
            .starts_with("JobStats")
    );
    assert_eq!(worker.call(Request::Touch(job)).await, "Touched");
    assert_eq!(
        worker
            .call(Request::Bury {
                job,
                priority: Priority(0)
            })
            .await,
        "Buried"
    );
    for job in [job, foreign] {
        assert_eq!(worker.call(Request::Delete(job)).await, "NotFound");
    }
}

#[test]
fn a_waiting_reserve_follows_a_change_of_rights() {
    let single = single_node(Cluster::new(&["home"]));
    let (near, _far) = two_groups(&["a"]);
    for (cluster, tubes) in [
        (&single, ["a", "b", "c"]),
        (&near, ["far1", "far2", "far3"]),
        (&near, ["a", "far4", "far5"]),
    ] {
        cluster.block_on(
            "home",
            change_rights(cluster.node("home").data_plane(), tubes),
        );
    }
}

async fn check_foreign_default(node: &DataPlane) {
    put_into(node, "default").await;
    let stats = Request::StatsTube(tube("default"));
    for (permission, ready) in [
        ("admin:shop-*", " ready: 0,"),
        ("produce:default", " ready: 1,"),
    ] {
        let client = restricted(node, &[permission]);
        assert_eq!(client.call(Request::ListTubes).await, ONLY_DEFAULT);
        let reply = client.call(stats.clone()).await;
        assert!(reply.contains(ready), "{permission}: {reply}");
    }
}

async fn check_skipped_tubes(node: &DataPlane) {
    let labels = [
        ("client", "shop".to_owned()),
        ("permission", "consume".to_owned()),
    ];
    let metrics = node.metrics();
    let count = || metrics.refused_commands.get_or_create(&labels).get();
    let worker = restricted(node, &["consume:own", "consume:far-own", "produce:mail"]);
    worker.send(["own", "far-own", "mail", "far-foreign"].map(|name| Request::Watch(tube(name))));
    worker.receive_many(4).await;
    assert_eq!(worker.call(POLL).await, "TimedOut");
    assert_eq!(count(), 2, "mail and far-foreign, but not default");

    grant(&worker, &["consume:own"]);
    assert_eq!(worker.call(POLL).await, "TimedOut");
    assert_eq!(count(), 3, "far-own too");
}

#[test]
fn a_foreign_default_looks_empty_and_each_skipped_tube_counts_once() {
    let single = single_node(Cluster::new(&["home"]));
    let (near, _far) = two_groups(&["a"]);
    for cluster in [&single, &near] {
        let node = cluster.node("home");
        cluster.block_on("home", check_foreign_default(node.data_plane()));
        cluster.block_on("home", check_skipped_tubes(node.data_plane()));
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_current_reservation_replaces_the_right() {
    let mut cluster = simulated_cluster(3).await;
    let node = &cluster.node(2).data_plane;
    let lookups = node.metrics().read_index_requests.get();
    let worker = restricted(node, &["admin:default"]);
    worker.send([put_with("x", 0, 5), RESERVE]);
    let job = job_of(&worker.receive_many(2).await[1]);
    let identity = cluster.with_machine(2, |machine| machine.worker_of(job).cloned());
    assert_eq!(identity.expect("a worker").token, "shop");
    grant(&worker, &[]);
    assert_eq!(worker.call(Request::Touch(job)).await, "Touched");
    assert_eq!(
        node.metrics().read_index_requests.get(),
        lookups,
        "a worker's commands need no lookup"
    );

    sleep(Duration::from_secs(10)).await;
    assert_eq!(worker.call(Request::Delete(job)).await, "NotFound");
    let start = Instant::now();
    assert_eq!(worker.call(POLL).await, REFUSED);
    assert!(start.elapsed() >= Duration::from_secs(1));
    grant(&worker, &["consume"]);
    assert_eq!(worker.call(Request::Delete(job)).await, "Deleted");
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_refused_delete_is_delayed_only_if_the_client_may_read_the_job() {
    let mut cluster = simulated_cluster(3).await;
    let node = &cluster.node(2).data_plane;
    let client = restricted(node, &["read:visible", "produce:hidden"]);
    for (name, reply, seconds) in [
        ("visible", REFUSED, 1),
        ("hidden", REFUSED, 0),
        ("foreign", "NotFound", 0),
    ] {
        let job = put_into(node, name).await;
        let start = Instant::now();
        assert_eq!(client.call(Request::Delete(job)).await, reply);
        assert_eq!(start.elapsed().as_secs(), seconds, "{name}");
    }

    // Pipelined refusals are not delayed, because the delays could add up to the commit timeout.
    let job = put_into(node, "visible").await;
    client.send(vec![Request::Delete(job); 20]);
    assert_eq!(client.receive_many(20).await, [REFUSED; 20]);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_pipelined_command_after_a_release_or_bury_needs_the_right() {
    let mut cluster = simulated_cluster(1).await;
    let worker = restricted(&cluster.node(1).data_plane, &["admin:default"]);
    worker.send([put("x"), put("y"), RESERVE, RESERVE]);
    let replies = worker.receive_many(4).await;
    let (first, second) = (job_of(&replies[2]), job_of(&replies[3]));
    let (priority, delay) = (Priority(0), Seconds(0));
    grant(&worker, &[]);
    worker.send([
        Request::Release {
            job: first,
            priority,
            delay,
        },
        Request::Delete(first),
        Request::Bury {
            job: second,
            priority,
        },
        Request::Delete(second),
    ]);
    assert_eq!(
        worker.receive_many(4).await,
        ["Released", "NotFound", "Buried", "NotFound"]
    );
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_client_without_rights_creates_no_resumable_session() {
    let mut cluster = simulated_cluster(1).await;
    let node = &cluster.node(1).data_plane;
    let (listed, unlisted) = (restricted(node, &["produce:mail"]), restricted(node, &[]));
    assert_eq!(listed.call(Request::Kick { bound: 0 }).await, "Kicked(0)");
    assert_eq!(unlisted.call(Request::Kick { bound: 0 }).await, REFUSED);
    for (client, generation, has_jobs, expected) in [
        (&unlisted, 1, false, "NotResumed"),
        (&unlisted, 2, true, "NotResumed"),
        (&listed, 3, false, "Resumed"),
        // A client that has lost its rights can still resume its session to finish its reserved
        // jobs.
        (&unlisted, 4, true, "Resumed"),
    ] {
        let request = ResumeRequest {
            generation,
            first_unanswered: 1,
            time: cluster.with_machine(1, Machine::now),
            has_jobs,
            has_hung_up: false,
        };
        let resume = client.session.resume_request(SessionKey([1, 2]), request);
        client.session.submit(&mut vec![resume]);
        let reply = client.receive().await;
        assert!(reply.starts_with(expected), "{generation}: {reply}");
    }
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn requeued_commands_create_no_foreign_tube() {
    let mut cluster = simulated_cluster(1).await;
    let client = restricted(&cluster.node(1).data_plane, &["admin:default"]);
    let (foreign, own) = (tube("foreign"), tube("default"));
    client.send([
        Request::Use(foreign.clone()),
        Request::Watch(foreign.clone()),
        RESERVE,
        POLL,
        Request::Use(own),
        Request::Ignore(foreign.clone()),
    ]);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(
        cluster.with_machine(1, |machine| (
            machine.server().waiting,
            machine.tube_id(&foreign)
        )),
        (1, None)
    );
    cluster.shutdown().await;
}

#[test]
fn a_prefix_gets_a_quarter_of_the_tubes() {
    let mut cluster = Cluster::new(&["home"]);
    cluster.jobs_max = 84;
    let cluster = single_node(cluster);
    let node = cluster.node("home");
    cluster.wait("room for 12 tubes", |_| {
        node.data_plane()
            .with_machine(Machine::tubes_max)
            .filter(|max| *max == 12)
    });
    cluster.block_on("home", async {
        let shop = restricted(node.data_plane(), &["consume:shop-*"]);
        for (name, reply) in [
            ("shop-1", "watching 2"),
            ("shop-2", "watching 3"),
            ("shop-3", "watching 4"),
            ("shop-4", "OutOfMemory"),
        ] {
            assert_eq!(shop.call(Request::Watch(tube(name))).await, reply);
        }
        let mail = Client::connect(node.data_plane());
        grant_as("mail", &mail, &["produce:mail-*"]);
        assert_eq!(
            mail.call(Request::Use(tube("mail-1"))).await,
            "using mail-1"
        );
    });
}

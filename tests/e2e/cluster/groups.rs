//! Sharding: several Raft groups divide the tubes between them and appear to clients as one server.

use std::{
    io::{self, Read as _, Write as _},
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use trellis_testkit::{
    Client, Roles,
    admin::{HttpResponse, http_request},
    assert_latency_below,
    process::{Cluster, Timers},
    wait_until,
};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

/// The timeout of an admin request, which may have to wait for a routing change.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a name")
}

/// Assigns the tubes that match `pattern` to `groups`, a comma-separated list. An empty list
/// removes the rule.
pub(super) fn place(cluster: &Cluster, node: u16, pattern: &str, groups: &str) -> HttpResponse {
    try_place(cluster, node, pattern, groups).expect("a response")
}

fn try_place(
    cluster: &Cluster,
    node: u16,
    pattern: &str,
    groups: &str,
) -> io::Result<HttpResponse> {
    let body = format!(r#"{{"pattern":"{pattern}","groups":[{groups}]}}"#);
    http_request(
        cluster.admin_address(node),
        "POST",
        "/v1/routing",
        &body,
        REQUEST_TIMEOUT,
    )
}

/// Connects to `node` and watches only `tubes`.
fn watching_client(cluster: &Cluster, node: u16, tubes: &[&str]) -> Client {
    let mut client = Client::connect(cluster.address(node)).expect("a connection");
    for (count, name) in tubes.iter().enumerate() {
        let watching = Reply::Watching(count + 2);
        client
            .expect_reply(&Request::Watch(tube(name)), &watching)
            .expect("watched");
    }
    let ignore = Request::Ignore(TubeName::default_tube());
    client
        .expect_reply(&ignore, &Reply::Watching(tubes.len()))
        .expect("ignored");
    client
}

/// The bodies exceed the link's window and the socket buffers. They must outlast the job and the
/// session.
#[test]
fn bodies_wait_in_their_group_until_a_late_client_reads_them() {
    const PEEKS: usize = 400;
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .groups(2)
        .nodes(1)
        .settings(&[("TRELLIS_MEMORY_BYTES_MAX", "268435456")])
        .start()
        .expect("the groups become ready");
    let placed = place(&cluster, 0, "far", "1");
    assert_eq!(placed.status, 200, "{}", placed.body);
    let body = "x".repeat(60_000);
    let mut other = Client::for_tube(cluster.address(0), &tube("far")).expect("a client");
    let job = other.put(&body, 0).expect("a put");

    // The commands arrive together, so the node submits many before the first reply.
    let mut late = TcpStream::connect(cluster.address(0)).expect("a connection");
    late.set_read_timeout(Some(REQUEST_TIMEOUT))
        .expect("a socket");
    let peeks = "peek-ready\r\n".repeat(PEEKS);
    let commands = format!("use far\r\n{peeks}delete {}\r\nquit\r\n", job.0);
    late.write_all(commands.as_bytes())
        .expect("the commands are sent");

    // A worker on the same link is served meanwhile.
    let second = other.put(&body, 3_600).expect("a put");
    let reserved = Reply::Reserved {
        job: second,
        body: body.clone().into(),
    };
    other
        .expect_reply(&Request::ReserveJob(second), &reserved)
        .expect("reserved");

    let mut received = String::new();
    late.read_to_string(&mut received).expect("all replies");
    let found = format!("FOUND {} 60000\r\n{body}\r\n", job.0).repeat(PEEKS);
    let expected = format!("USING far\r\n{found}DELETED\r\n");
    assert!(
        received == expected,
        "received {} of {} bytes",
        received.len(),
        expected.len()
    );
}

mod exclusive {
    use super::*;

    /// Nodes 0 to 2 form group 0, and nodes 3 to 5 form group 1.
    #[test]
    fn six_nodes_are_one_queue_and_one_group_survives_the_loss_of_the_other() {
        let cluster = Cluster::builder()
            .timers(Timers::Production)
            .groups(2)
            .nodes(3)
            .start()
            .expect("the groups become ready");
        // Any node accepts a placement, even one outside group 0.
        let placed = place(&cluster, 4, "tenant-a*", "1");
        assert_eq!(placed.status, 200, "{}", placed.body);

        let mut workers: Vec<_> = (0..6)
            .map(|node| watching_client(&cluster, node, &["tenant-a.mail", "tenant-b.mail"]))
            .collect();
        for node in 0..6 {
            for name in ["tenant-a.mail", "tenant-b.mail"] {
                let mut producer =
                    Client::for_tube(cluster.address(node), &tube(name)).expect("a client");
                let put = producer.put(&format!("{name} {node}"), 0).expect("a put");
                assert_eq!(put.group().0, u16::from(name == "tenant-a.mail"));
            }
        }
        let mut bodies = Vec::new();
        for worker in workers.iter_mut().chain(&mut watching_clients(&cluster)) {
            let (job, body) = worker.reserve(5).expect("a response").expect("a job");
            worker
                .expect_reply(&Request::Delete(job), &Reply::Deleted)
                .expect("deleted");
            bodies.push(body);
        }
        bodies.sort();
        bodies.dedup();
        assert_eq!(
            bodies.len(),
            12,
            "each job must be delivered once: {bodies:?}"
        );

        // A tube that has jobs cannot be reassigned.
        let mut producer =
            Client::for_tube(cluster.address(0), &tube("tenant-b.mail")).expect("a client");
        producer.put("stays", 0).expect("a put");
        let refused = place(&cluster, 1, "tenant-b*", "1");
        assert_eq!(refused.status, 409, "{}", refused.body);
        assert!(refused.body.contains("has 1 job in"), "{}", refused.body);
        let (job, _) = workers[5]
            .reserve(5)
            .expect("a response")
            .expect("the job is there");
        workers[5]
            .expect_reply(&Request::Delete(job), &Reply::Deleted)
            .expect("deleted");

        // A rule can be removed, unless it does not exist or its tubes have jobs.
        for (pattern, groups, status) in [
            ("tenant-b*", "1", 200),
            ("tenant-b*", "", 200),
            ("tenant-b*", "", 409),
        ] {
            let response = place(&cluster, 2, pattern, groups);
            assert_eq!(
                response.status, status,
                "{pattern} to [{groups}]: {}",
                response.body
            );
        }
        let mut tenant_a_producer =
            Client::for_tube(cluster.address(0), &tube("tenant-a.stay")).expect("a client");
        let job = tenant_a_producer.put("stays", 0).expect("a put");
        let refused = place(&cluster, 1, "tenant-a*", "");
        assert_eq!(refused.status, 409, "{}", refused.body);
        assert!(refused.body.contains("has 1 job in"), "{}", refused.body);
        for job in [job, tenant_a_producer.put("stays", 0).expect("a put")] {
            assert_eq!(job.group().0, 1, "the tube stays in group 1");
            let delete = Request::Delete(job);
            tenant_a_producer
                .expect_reply(&delete, &Reply::Deleted)
                .expect("deleted");
        }

        let mut two_group_worker =
            watching_client(&cluster, 1, &["tenant-a.mail", "tenant-b.mail"]);

        // Group 1 loses its majority. Clients can still put and reserve jobs in group 0.
        cluster.kill(3).expect("killed");
        cluster.kill(4).expect("killed");
        let mut longest = Duration::ZERO;
        for number in 0..200 {
            let started_at = Instant::now();
            let put = producer.put(&number.to_string(), 0).expect("no error");
            longest = longest.max(started_at.elapsed());
            if number % 20 == 0 {
                let (job, _) = two_group_worker
                    .reserve(5)
                    .expect("no error")
                    .expect("a job");
                two_group_worker
                    .expect_reply(&Request::Delete(job), &Reply::Deleted)
                    .expect("deleted");
            } else {
                let delete = Request::Delete(put);
                producer
                    .expect_reply(&delete, &Reply::Deleted)
                    .expect("deleted");
            }
            thread::sleep(Duration::from_millis(10));
        }
        println!("longest put while the other group was unavailable: {longest:?}");
        assert_latency_below(longest, Duration::from_secs(1));
        // A reserve that finds nothing in group 0 must not reply `TIMED_OUT`, because group 1 may
        // have a job (design 17.5).
        let poll = Request::ReserveWithTimeout(trellis_types::Seconds(0));
        assert_eq!(
            two_group_worker.request(&poll).expect("a response"),
            Reply::InternalError
        );
        let statistics = producer.statistics(&Request::Stats).expect("statistics");
        assert_eq!(statistics["trellis-silent-groups"], "1");
        // A worker that connects during the outage still gets the jobs of group 0.
        producer.put("late", 0).expect("a put");
        let mut late_worker = watching_client(&cluster, 0, &["tenant-a.mail", "tenant-b.mail"]);
        late_worker.reserve(5).expect("no error").expect("a job");
        let mut other =
            Client::for_tube(cluster.address(0), &tube("tenant-a.mail")).expect("a client");
        assert!(other.put("lost", 0).is_err(), "group 1 has no majority");
    }
}

fn watching_clients(cluster: &Cluster) -> Vec<Client> {
    let names = ["tenant-a.mail", "tenant-b.mail"];
    (0..6)
        .map(|node| watching_client(cluster, node, &names))
        .collect()
}

/// An unfinished placement blocks puts to its tubes, so the next leader must complete it or roll it
/// back.
#[test]
fn a_placement_whose_leader_dies_is_completed_or_rolled_back() {
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .groups(2)
        .nodes(3)
        .start()
        .expect("the groups become ready");
    let group_0: Vec<_> = (0..3).map(|node| (node, cluster.address(node))).collect();
    let roles = Roles::discover_among(&group_0);
    // Freeze group 1, so that the placement is still in progress when the leader is killed.
    (3..6).for_each(|node| cluster.freeze(node).expect("frozen"));
    thread::scope(|scope| {
        let placement = scope.spawn(|| try_place(&cluster, roles.leader, "late*", "1"));
        let follower = roles.followers[0];
        wait_until("the placement to start", || {
            match rules(&cluster, follower) {
                (_, rules) if rules.contains(r#""placing":true"#) => Ok(()),
                early => Err(early),
            }
        });
        cluster.kill(roles.leader).expect("killed");
        let response = placement.join().expect("no panic");
        assert!(response.is_err(), "the leader died before responding");
    });
    (3..6).for_each(|node| cluster.thaw(node).expect("thawed"));
    let follower = roles.followers[0];
    wait_until("the placement to finish", || {
        let (version, rules) = rules(&cluster, follower);
        thread::sleep(Duration::from_millis(2_500));
        if rules.contains(r#""placing":true"#) || self::rules(&cluster, follower).0 != version {
            Err((version, rules))
        } else {
            Ok(())
        }
    });
    let placed = place(&cluster, follower, "late*", "1");
    assert_eq!(placed.status, 200, "{}", placed.body);
    let mut producer =
        Client::for_tube(cluster.address(follower), &tube("late")).expect("a client");
    assert_eq!(producer.put("a", 0).expect("a put").group().0, 1);
}

/// Returns the version of the routing table, and its rules as JSON.
fn rules(cluster: &Cluster, node: u16) -> (u64, String) {
    let response = http_request(
        cluster.admin_address(node),
        "GET",
        "/v1/groups",
        "",
        REQUEST_TIMEOUT,
    )
    .expect("a response");
    let groups: serde_json::Value = serde_json::from_str(&response.body).expect("JSON");
    (
        groups["version"].as_u64().expect("a version"),
        groups["rules"].to_string(),
    )
}

#[test]
fn a_worker_finishes_a_job_of_another_group_after_its_node_has_died() {
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .groups(2)
        .nodes(3)
        .start()
        .expect("the groups become ready");
    assert_eq!(place(&cluster, 0, "away", "1").status, 200);
    let mut worker = Client::for_tube(cluster.address(0), &tube("away")).expect("a client");
    let job = worker.put("work", 0).expect("a put");
    assert_eq!(job.group().0, 1);
    assert_eq!(
        worker
            .reserve(10)
            .expect("a reply")
            .map(|reserved| reserved.0),
        Some(job)
    );
    let mut retry = Client::for_tube(cluster.address(1), &tube("away")).expect("a client");
    retry
        .expect_reply(&Request::Touch(job), &Reply::NotFound)
        .expect("a live worker's job cannot be taken over");
    cluster.kill(0).expect("a running node");
    worker.receive().expect_err("the connection is closed");
    // The command does not wait until group 1 has noticed that its link to the node is gone.
    wait_until("a takeover", || {
        retry.expect_reply(&Request::Touch(job), &Reply::Touched)
    });
}

#[test]
fn a_waiting_placement_completes_when_its_tube_becomes_empty() {
    let cluster = Cluster::builder()
        .groups(2)
        .nodes(1)
        .start()
        .expect("the groups become ready");
    let mut producer = Client::for_tube(cluster.address(0), &tube("busy")).expect("a client");
    let job = producer.put("old", 0).expect("a put");
    let (admin, body) = (
        cluster.admin_address(1),
        r#"{"pattern":"busy","groups":[1],"wait_s":20}"#,
    );
    let placement =
        thread::spawn(move || http_request(admin, "POST", "/v1/routing", body, REQUEST_TIMEOUT));
    wait_until("the pending rule", || {
        let listed = trellis_testkit::admin::get(admin, "/v1/groups").expect("a response");
        listed
            .contains(r#""placing":true"#)
            .then_some(())
            .ok_or(listed)
    });
    producer
        .expect_reply(&Request::Delete(job), &Reply::Deleted)
        .expect("deleted");
    let placed = placement.join().expect("no panic").expect("a response");
    assert_eq!(placed.status, 200, "{}", placed.body);
    assert_eq!(producer.put("new", 0).expect("a put").group().0, 1);
}

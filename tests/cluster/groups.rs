//! Several groups of nodes share their tubes.

use std::{
    io, thread,
    time::{Duration, Instant},
};

use trellis_testkit::{
    admin::{Answer, ask},
    process::{Cluster, trellis_binary},
};
use trellis_tests::{Client, Roles, wait_for};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

/// How long a change of groups may take.
const SOON: Duration = Duration::from_secs(30);

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a name")
}

fn place(cluster: &Cluster, node: u16, pattern: &str, groups: &str) -> Answer {
    orders(cluster, node, pattern, groups).expect("an answer")
}

fn orders(cluster: &Cluster, node: u16, pattern: &str, groups: &str) -> io::Result<Answer> {
    let body = format!(r#"{{"pattern":"{pattern}","groups":[{groups}]}}"#);
    ask(
        cluster.admin_address(node),
        "POST",
        "/v1/routing",
        &body,
        SOON,
    )
}

fn watches(cluster: &Cluster, node: u16, tubes: &[&str]) -> Client {
    let mut client = Client::connect(cluster.address(node)).expect("a connection");
    for (count, name) in tubes.iter().enumerate() {
        let watching = Reply::Watching(count + 2);
        client
            .demand(&Request::Watch(tube(name)), &watching)
            .expect("watched");
    }
    let ignore = Request::Ignore(TubeName::default_tube());
    client
        .demand(&ignore, &Reply::Watching(tubes.len()))
        .expect("ignored");
    client
}

/// Nodes 0 to 2 are group 0, nodes 3 to 5 group 1.
#[test]
fn six_nodes_are_one_queue_and_one_group_lives_without_the_other() {
    let binary = trellis_binary().expect("a binary to test");
    let cluster = Cluster::start_groups(&binary, 2, 3).expect("the groups get ready");
    // Any node takes the order.
    let placed = place(&cluster, 4, "tenant-a*", "1");
    assert_eq!(placed.status, 200, "{}", placed.body);

    let mut workers: Vec<_> = (0..6)
        .map(|node| watches(&cluster, node, &["tenant-a.mail", "tenant-b.mail"]))
        .collect();
    for node in 0..6 {
        for name in ["tenant-a.mail", "tenant-b.mail"] {
            let mut producer =
                Client::at_tube(cluster.address(node), &tube(name)).expect("a client");
            let put = producer.put(&format!("{name} {node}"), 0).expect("a put");
            assert_eq!(put.group().0, u16::from(name == "tenant-a.mail"));
        }
    }
    let mut done = Vec::new();
    for worker in workers.iter_mut().chain(&mut watches_again(&cluster)) {
        let (job, body) = worker.reserve(5).expect("an answer").expect("a job");
        worker
            .demand(&Request::Delete(job), &Reply::Deleted)
            .expect("deleted");
        done.push(body);
    }
    done.sort();
    done.dedup();
    assert_eq!(done.len(), 12, "each job once: {done:?}");

    // What has jobs stays where it is.
    let mut producer =
        Client::at_tube(cluster.address(0), &tube("tenant-b.mail")).expect("a client");
    producer.put("stays", 0).expect("a put");
    let refused = place(&cluster, 1, "tenant-b*", "1");
    assert_eq!(refused.status, 409, "{}", refused.body);
    assert!(refused.body.contains("has 1 job in"), "{}", refused.body);
    let (job, _) = workers[5]
        .reserve(5)
        .expect("an answer")
        .expect("the job is there");
    workers[5]
        .demand(&Request::Delete(job), &Reply::Deleted)
        .expect("deleted");

    // A pattern can be taken back, unless its tubes would have to take jobs along.
    for (pattern, groups, status) in [
        ("tenant-b*", "1", 200),
        ("tenant-b*", "", 200),
        ("tenant-b*", "", 409),
    ] {
        let answer = place(&cluster, 2, pattern, groups);
        assert_eq!(
            answer.status, status,
            "{pattern} to [{groups}]: {}",
            answer.body
        );
    }
    let mut there = Client::at_tube(cluster.address(0), &tube("tenant-a.stay")).expect("a client");
    let job = there.put("stays", 0).expect("a put");
    let refused = place(&cluster, 1, "tenant-a*", "");
    assert_eq!(refused.status, 409, "{}", refused.body);
    assert!(refused.body.contains("has 1 job in"), "{}", refused.body);
    for job in [job, there.put("stays", 0).expect("a put")] {
        assert_eq!(job.group().0, 1, "as before");
        let delete = Request::Delete(job);
        there.demand(&delete, &Reply::Deleted).expect("deleted");
    }

    let mut both = watches(&cluster, 1, &["tenant-a.mail", "tenant-b.mail"]);

    // Group 1 loses its majority: whoever needs only the other notices nothing.
    cluster.kill(3).expect("killed");
    cluster.kill(4).expect("killed");
    let mut longest = Duration::ZERO;
    for number in 0..200 {
        let begin = Instant::now();
        let put = producer.put(&number.to_string(), 0).expect("no error");
        longest = longest.max(begin.elapsed());
        if number % 20 == 0 {
            let (job, _) = both.reserve(5).expect("no error").expect("a job");
            both.demand(&Request::Delete(job), &Reply::Deleted)
                .expect("deleted");
        } else {
            let delete = Request::Delete(put);
            producer.demand(&delete, &Reply::Deleted).expect("deleted");
        }
        thread::sleep(Duration::from_millis(10));
    }
    println!("with the other group out of reach the longest put took {longest:?}");
    assert!(longest < Duration::from_secs(1), "{longest:?}");
    // Who waits in vain for both is not told that there was nothing.
    let poll = Request::ReserveWithTimeout(trellis_types::Seconds(0));
    assert_eq!(both.ask(&poll).expect("an answer"), Reply::InternalError);
    let statistics = producer.statistics(&Request::Stats).expect("statistics");
    assert_eq!(statistics["trellis-silent-groups"], "1");
    // Who begins to work now gets what there is.
    producer.put("late", 0).expect("a put");
    let mut late = watches(&cluster, 0, &["tenant-a.mail", "tenant-b.mail"]);
    late.reserve(5).expect("no error").expect("a job");
    let mut other = Client::at_tube(cluster.address(0), &tube("tenant-a.mail")).expect("a client");
    assert!(other.put("lost", 0).is_err(), "nobody takes it");
}

fn watches_again(cluster: &Cluster) -> Vec<Client> {
    let names = ["tenant-a.mail", "tenant-b.mail"];
    (0..6).map(|node| watches(cluster, node, &names)).collect()
}

/// Half-way a placing holds puts back, so whoever leads next brings it to its end.
#[test]
fn a_placing_whose_leader_dies_is_carried_out_or_taken_back() {
    let binary = trellis_binary().expect("a binary to test");
    let cluster = Cluster::start_groups(&binary, 2, 3).expect("the groups get ready");
    let first: Vec<_> = (0..3).map(|node| (node, cluster.address(node))).collect();
    let roles = Roles::among(&first);
    // The other group doesn't answer, so the placing takes a while.
    (3..6).for_each(|node| cluster.freeze(node).expect("frozen"));
    thread::scope(|scope| {
        let order = scope.spawn(|| orders(&cluster, roles.leader, "late*", "1"));
        let other = roles.followers[0];
        wait_for("a placing that has begun", || {
            match rules(&cluster, other) {
                (_, rules) if rules.contains(r#""placing":true"#) => Ok(()),
                early => Err(early),
            }
        });
        cluster.kill(roles.leader).expect("killed");
        let answer = order.join().expect("no panic");
        assert!(answer.is_err(), "nobody is there to answer");
    });
    (3..6).for_each(|node| cluster.thaw(node).expect("thawed"));
    let other = roles.followers[0];
    wait_for("an end of the placing", || {
        let (version, rules) = rules(&cluster, other);
        thread::sleep(Duration::from_millis(2_500));
        match rules.contains(r#""placing":true"#) || self::rules(&cluster, other).0 != version {
            true => Err((version, rules)),
            false => Ok(()),
        }
    });
    let placed = place(&cluster, other, "late*", "1");
    assert_eq!(placed.status, 200, "{}", placed.body);
    let mut producer = Client::at_tube(cluster.address(other), &tube("late")).expect("a client");
    assert_eq!(producer.put("a", 0).expect("a put").group().0, 1);
}

/// The version of the routing table, and its rules as they are written.
fn rules(cluster: &Cluster, node: u16) -> (u64, String) {
    let answer =
        ask(cluster.admin_address(node), "GET", "/v1/groups", "", SOON).expect("an answer");
    let groups: serde_json::Value = serde_json::from_str(&answer.body).expect("JSON");
    (
        groups["version"].as_u64().expect("a version"),
        groups["rules"].to_string(),
    )
}

#[test]
fn a_worker_finishes_a_job_of_another_group_after_its_node_has_died() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start_groups(&binary, 2, 3).expect("the groups get ready");
    assert_eq!(place(&cluster, 0, "away", "1").status, 200);
    let mut worker = Client::at_tube(cluster.address(0), &tube("away")).expect("a client");
    let job = worker.put("work", 0).expect("a put");
    assert_eq!(job.group().0, 1);
    assert_eq!(
        worker.reserve(10).expect("a reply").map(|it| it.0),
        Some(job)
    );
    let mut retry = Client::at_tube(cluster.address(1), &tube("away")).expect("a client");
    retry
        .demand(&Request::Touch(job), &Reply::NotFound)
        .expect("the job of a live worker is its own");
    cluster.kill(0).expect("a running node");
    retry
        .demand(&Request::Touch(job), &Reply::Touched)
        .expect("a takeover");
}

//! A tube that no client uses is gone for every node's clients, although a node still keeps an idle
//! reference to it.

use trellis_testkit::{Client, admin::get, process::Cluster};
use trellis_types::{Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

fn mail() -> TubeName {
    TubeName::parse(b"mail").expect("a valid name")
}

fn use_tube(client: &mut Client, name: &str) {
    let tube = TubeName::parse(name.as_bytes()).expect("a valid name");
    client
        .expect_reply(&Request::Use(tube.clone()), &Reply::Using(tube))
        .expect("used");
}

fn connect_to_all(cluster: &Cluster) -> [Client; 3] {
    [0, 1, 2].map(|node| Client::connect(cluster.address(node)).expect("a client"))
}

/// Asserts that every way to see tubes, on every node, shows `mail` or does not show it.
fn assert_mail_exists(cluster: &Cluster, exists: bool) {
    for (node, mut client) in (0..).zip(connect_to_all(cluster)) {
        let Reply::Ok(listed) = client.request(&Request::ListTubes).expect("a reply") else {
            panic!("list-tubes has failed");
        };
        let stats = client.statistics(&Request::Stats).expect("statistics");
        let stats_tube = client
            .request(&Request::StatsTube(mail()))
            .expect("a reply");
        let queues = get(cluster.api_address(node), "/v1/queues").expect("the queues");
        let seen = [
            String::from_utf8_lossy(&listed).contains("- mail\n"),
            stats["current-tubes"] == "2",
            stats_tube != Reply::NotFound,
            queues.contains("\"mail\""),
            get(cluster.api_address(node), "/v1/queues/mail").is_ok(),
            get(cluster.api_address(node), "/v1/queues/mail/stats").is_ok(),
            get(cluster.api_address(node), "/v1/queues/mail/messages").is_ok(),
        ];
        assert_eq!(seen, [exists; 7], "on node {node}");
    }
}

#[test]
fn a_tube_is_visible_on_every_node_exactly_while_a_client_of_any_node_uses_it() {
    let cluster = Cluster::builder().nodes(3).start().expect("a cluster");
    let [mut ann, mut bob, mut eve] = connect_to_all(&cluster);
    for _ in 0..3 {
        use_tube(&mut ann, "mail");
        assert_mail_exists(&cluster, true);
        use_tube(&mut bob, "mail");
        use_tube(&mut ann, "default");
        assert_mail_exists(&cluster, true);
        use_tube(&mut bob, "default");
        assert_mail_exists(&cluster, false);
    }
    let pause = Request::PauseTube {
        tube: mail(),
        delay: Seconds(60),
    };
    eve.expect_reply(&pause, &Reply::NotFound)
        .expect("no such tube");
}

#[test]
fn the_pause_of_a_tube_ends_when_its_last_user_leaves() {
    let cluster = Cluster::builder().nodes(3).start().expect("a cluster");
    let [mut ann, mut bob, _] = connect_to_all(&cluster);
    use_tube(&mut ann, "mail");
    let pause = Request::PauseTube {
        tube: mail(),
        delay: Seconds(3_600),
    };
    bob.expect_reply(&pause, &Reply::Paused).expect("paused");
    let stats = ann
        .statistics(&Request::StatsTube(mail()))
        .expect("statistics");
    assert_eq!(stats["pause"], "3600");
    use_tube(&mut ann, "default");
    use_tube(&mut ann, "mail");
    let stats = ann
        .statistics(&Request::StatsTube(mail()))
        .expect("statistics");
    assert_eq!(stats["pause"], "0");
}

#[test]
fn a_tube_that_was_seen_to_disappear_returns_with_new_counters() {
    let cluster = Cluster::builder().nodes(3).start().expect("a cluster");
    let [mut ann, mut bob, _] = connect_to_all(&cluster);
    use_tube(&mut ann, "mail");
    let job = ann.put("job", 0).expect("a job");
    ann.expect_reply(&Request::Delete(job), &Reply::Deleted)
        .expect("deleted");
    use_tube(&mut ann, "default");
    bob.expect_reply(&Request::StatsTube(mail()), &Reply::NotFound)
        .expect("gone");
    use_tube(&mut ann, "mail");
    let stats = bob
        .statistics(&Request::StatsTube(mail()))
        .expect("statistics");
    assert_eq!((&*stats["total-jobs"], &*stats["cmd-delete"]), ("0", "0"));
}

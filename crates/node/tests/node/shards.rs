//! Tests of slow and wrong nodes in a cluster of two groups.

use tonic::Code;
use trellis_harness::{
    client::{Client, RESERVE, put, tube},
    nodes::Cluster,
};
use trellis_rpc::{
    ChannelKind, ClusterId, Identity, Peers, SharedIdentity,
    pb::{self, link_client::LinkClient},
};
use trellis_types::{GroupId, JobId, NodeId};
use trellis_wire::beanstalk::Request;

const CLOSED: &str = "closed: Drained";

/// Starts group 0 with the node `home`, and group 1 with `names`. Group 1 owns the tubes `far*`.
pub(crate) fn two_groups(names: &[&str]) -> (Cluster, Cluster) {
    let mut far = Cluster::new(names);
    let mut near = Cluster::new(&["home"]);
    near.start_all();
    far.start_all();
    near.wait_ready(&["home"]);
    far.wait_ready(names);
    let home = near.node("home");
    let address = far.address(names[0]);
    let added = near.block_on("home", home.groups().add_group(&address));
    added.expect("a second group");
    let placed = near.block_on("home", home.groups().place_tubes("far*", &[1], 0));
    placed.expect("a placement");
    for node in names.iter().map(|name| far.node(name)).chain([home]) {
        near.wait("the routing table", |_| {
            let (_, table) = node.groups().routing()?;
            (table.put_target(&tube("far")) == Some(GroupId(1))).then_some(())
        });
    }
    (near, far)
}

async fn worker(near: &Cluster, tubes: &[&str]) -> Client {
    let client = Client::connect(near.node("home").data_plane());
    for name in tubes {
        client.call(Request::Watch(tube(name))).await;
    }
    client.call(Request::Ignore(tube("default"))).await;
    client.send([RESERVE]);
    client
}

pub(crate) fn wait_for_waiters(cluster: &Cluster, name: &str, count: u64) {
    cluster.wait("the waiters", |cluster| {
        let waiting =
            (cluster.node(name).data_plane()).with_machine(|machine| machine.server().waiting);
        (waiting == Some(count)).then_some(())
    });
}

pub(crate) fn job_of(reply: &str) -> JobId {
    let id = reply.split(' ').nth(1).and_then(|id| id.parse().ok());
    JobId(id.expect(reply))
}

#[test]
fn a_slow_node_closes_routed_clients_once_they_have_no_job() {
    let (near, far) = two_groups(&["a"]);
    let home = near.node("home");
    let mut waiting = Vec::new();
    near.block_on("home", async {
        for tubes in [&["near"] as &[_], &["far"], &["near", "far"]] {
            let busy = worker(&near, tubes).await;
            let producer = Client::connect(home.data_plane());
            producer.call(Request::Use(tube(tubes[0]))).await;
            producer.call(put("x")).await;
            let job = job_of(&busy.receive().await);
            home.data_plane().set_slow(true);
            assert_eq!(producer.receive().await, CLOSED);
            assert_eq!(busy.call(Request::Touch(job)).await, "Touched");
            assert_eq!(busy.call(Request::Delete(job)).await, "Deleted");
            assert_eq!(busy.receive().await, CLOSED);
            home.data_plane().set_slow(false);
        }
        for tubes in [&["near"] as &[_], &["far"], &["near", "far"]] {
            waiting.push(worker(&near, tubes).await);
        }
    });
    wait_for_waiters(&near, "home", 1);
    wait_for_waiters(&far, "a", 1);
    home.data_plane().set_slow(true);
    for client in waiting {
        assert_eq!(near.block_on("home", client.receive()), CLOSED);
    }
    wait_for_waiters(&near, "home", 0);
    wait_for_waiters(&far, "a", 0);
}

#[test]
fn sessions_from_another_group_leave_a_slow_node_unnoticed() {
    let names = ["a", "b", "c"];
    let (near, far) = two_groups(&names);
    let mut client = None;
    near.block_on("home", async {
        client = Some(worker(&near, &["far"]).await)
    });
    let client = client.expect("a worker");
    let reserve_on = || {
        wait_for_waiters(&far, "a", 1);
        let mut job = JobId(0);
        near.block_on("home", async {
            let producer = Client::connect(near.node("home").data_plane());
            producer.call(Request::Use(tube("far"))).await;
            producer.call(put("x")).await;
            job = job_of(&client.receive().await);
        });
        let holder = far.wait("the holder", |far| {
            let read = |machine: &trellis_queue::Machine| machine.job(job, machine.now())?.holder;
            far.node("a").data_plane().with_machine(read)?
        });
        let is_holder = |name: &&str| {
            let state = far.node(name).serving_state().borrow().clone();
            state
                == trellis_node::ServingState::Open {
                    incarnation: holder.incarnation,
                }
        };
        (job, names.into_iter().find(is_holder).expect("a node"))
    };
    let (job, slow) = reserve_on();
    far.node(slow).data_plane().set_slow(true);
    assert_eq!(
        near.block_on("home", client.call(Request::Delete(job))),
        "Deleted"
    );
    client.send([RESERVE]);
    assert_ne!(reserve_on().1, slow);
}

#[test]
fn a_node_rejects_a_call_for_another_group() {
    let (near, far) = two_groups(&["a"]);
    let cluster = near.node("home").cluster().cluster_id();
    let peers = Peers::new(SharedIdentity::new(Identity {
        cluster: cluster
            .as_deref()
            .and_then(ClusterId::parse)
            .expect("an ID"),
        node: NodeId(77),
    }));
    let probe = async |group| {
        let channel = peers.channel(NodeId::default(), &far.address("a"), ChannelKind::Clients)?;
        let mut client = LinkClient::new(channel.for_group(GroupId(group)));
        client.probe(pb::ProbeRequest {}).await
    };
    assert!(near.block_on("home", probe(1)).is_ok());
    let rejection = near
        .block_on("home", probe(2))
        .expect_err("the wrong group");
    assert_eq!(rejection.code(), Code::NotFound);
}

#[test]
fn the_first_routing_table_closes_a_worker_only_behind_its_last_job() {
    let (mut near, mut far) = (Cluster::new(&["home"]), Cluster::new(&["a"]));
    near.start_all();
    far.start_all();
    near.wait_ready(&["home"]);
    far.wait_ready(&["a"]);
    let (home, address) = (near.node("home"), far.address("a"));
    near.block_on("home", async {
        let (idle, busy) = (
            Client::connect(home.data_plane()),
            Client::connect(home.data_plane()),
        );
        busy.call(put("x")).await;
        let job = job_of(&busy.call(RESERVE).await);
        home.groups()
            .add_group(&address)
            .await
            .expect("a second group");
        assert_eq!(idle.receive().await, CLOSED);
        assert_eq!(busy.call(Request::Delete(job)).await, "Deleted");
        assert_eq!(busy.receive().await, CLOSED);
    });
}

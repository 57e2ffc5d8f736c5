//! Tests of what a client sees when its node stops or is cut off, with an exact order of events.

use std::time::Duration;

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    sync::oneshot,
    task::JoinHandle,
};

use super::{READY_TIMEOUT_MS, administer, wait_until_all_ready, world_with_lease};
use crate::cluster::{
    host::address,
    net::{CLIENT_HOST, Port, Socket},
    world::World,
};

/// The default, with which a request times out before its node fences itself.
const NODE_LEASE: Duration = Duration::from_secs(10);

/// The hosts 0 to 2 form shard 0. These form shard 1, which owns the names `far*`.
pub(super) const FAR_HOSTS: [usize; 3] = [3, 4, 5];

/// The head and the body of an HTTP response. Both are empty if the connection broke.
#[derive(Debug, Default)]
pub(super) struct Response {
    head: String,
    pub(super) body: String,
}

impl Response {
    pub(super) fn has_status(&self, status: u16) -> bool {
        self.head.starts_with(&format!("HTTP/1.1 {status}"))
    }

    fn closes_connection(&self) -> bool {
        self.head.contains("connection: close")
    }
}

fn start_one_shard(node_lease: Duration) -> World {
    trellis_consensus::run_blocking_inline();
    let mut world = world_with_lease(1, node_lease);
    (0..3).for_each(|host| world.start(host));
    wait_until_all_ready(&mut world);
    world
}

pub(super) fn start_two_shards() -> World {
    let mut world = start_one_shard(NODE_LEASE);
    let names = FAR_HOSTS.map(|host| format!("far-{host}"));
    for name in &names {
        let host = world.add_host(name, names.to_vec(), Vec::new());
        world.start(host);
    }
    wait_until_all_ready(&mut world);
    administer(&mut world, FAR_HOSTS[1], |node| async move {
        node.cluster().trust(&address("trellis-0")).await
    });
    administer(&mut world, 0, |node| async move {
        node.groups().add_group(&address("far-3")).await?;
        node.groups().place_tubes("far*", &[1], 0).await
    });
    world.run_until(3_000, |_| false);
    let created = request(&mut world, 0, "PUT /v1/queues/far", "{}");
    assert!(created.has_status(200), "{created:?}");
    world
}

pub(super) fn connect(
    world: &World,
    host: usize,
    port: Port,
) -> impl Future<Output = BufReader<Socket>> + use<> {
    let connecting = world
        .net
        .connect(CLIENT_HOST, &world.hosts[host].name, port);
    async { BufReader::new(connecting.await.expect("a reply").expect("a connection")) }
}

/// Returns a request that asks to keep its connection.
fn request_text(line: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!("{line} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n{headers}\r\n{body}")
}

async fn read_response(stream: &mut BufReader<Socket>) -> Option<Response> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await.ok()? == 0 {
            return None;
        }
    }
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "))?;
    let mut body = vec![0; length.parse().ok()?];
    stream.read_exact(&mut body).await.ok()?;
    let body = String::from_utf8(body).ok()?;
    Some(Response { head, body })
}

pub(super) fn start_request_with(
    world: &mut World,
    host: usize,
    line: &str,
    headers: &str,
    body: &str,
) -> JoinHandle<Response> {
    let text = request_text(line, headers, body);
    let connecting = connect(world, host, Port::Api);
    let exchange = async move {
        let mut stream = connecting.await;
        stream.write_all(text.as_bytes()).await.ok()?;
        read_response(&mut stream).await
    };
    world.spawn_client(async { exchange.await.unwrap_or_default() })
}

fn start_request(world: &mut World, host: usize, line: &str, body: &str) -> JoinHandle<Response> {
    start_request_with(world, host, line, "", body)
}

fn request(world: &mut World, host: usize, line: &str, body: &str) -> Response {
    let response = start_request(world, host, line, body);
    world.join(READY_TIMEOUT_MS, response).expect("a response")
}

/// Stops a node as `SIGTERM` does, and returns how many milliseconds that took.
fn stop(world: &mut World, host: usize, timeout: Duration) -> u64 {
    let start = world.now;
    let (sender, mut stopped) = oneshot::channel();
    world.hosts[host].spawn(|node| async move {
        node.cluster().finish_work(timeout).await;
        node.cluster().drain().await;
        let _ = sender.send(());
    });
    assert!(world.run_until(2 * READY_TIMEOUT_MS, |_| stopped.try_recv().is_ok()));
    world.kill(host, true, 0);
    world.now - start
}

/// Cuts or heals the links from `peers` to `host`, so that it can still send to them.
pub(super) fn set_deaf(world: &World, host: usize, peers: &[usize], is_deaf: bool) {
    for peer in peers.iter().filter(|peer| **peer != host) {
        let from = world.hosts[*peer].id;
        if is_deaf {
            world.net.cut(from, world.hosts[host].id);
        } else {
            world.net.heal(from, world.hosts[host].id);
        }
    }
}

/// The pull reaches the leader, but its node hears nothing. The request ends by the commit timeout
/// or by fencing. The node applies the pull afterwards, in the same incarnation or in none.
pub fn a_pull_that_commits_after_its_error_hides_no_message() {
    const PULL: &str = "POST /v1/queues/orders/pull";
    for (node_lease, deaf_after_error_ms) in [
        (NODE_LEASE, 0),
        (NODE_LEASE, 6_000),
        (Duration::from_secs(4), 0),
    ] {
        let mut world = start_one_shard(node_lease);
        let leader = world.leader().expect("a leader");
        let follower = (leader + 1) % 3;
        request(&mut world, follower, "PUT /v1/queues/orders", "{}");
        request(
            &mut world,
            follower,
            "POST /v1/queues/orders/messages",
            r#"{"body": 1}"#,
        );

        set_deaf(&world, follower, &[0, 1, 2], true);
        let failed = request(&mut world, follower, PULL, r#"{"timeout_s": 3600}"#);
        assert!(failed.has_status(503), "{failed:?}");
        assert!(failed.closes_connection(), "{failed:?}");
        world.run_until(deaf_after_error_ms, |_| false);
        set_deaf(&world, follower, &[0, 1, 2], false);

        let again = request(&mut world, leader, PULL, r#"{"wait_s": 15}"#);
        assert!(
            again.body.contains(r#""attempt":2"#),
            "{node_lease:?}: {again:?}"
        );
    }
}

/// The node has no session for these requests: a long poll, and a send that another shard is slow
/// to commit.
pub fn a_stop_answers_forwarded_requests_and_closes_their_connections() {
    let mut world = start_two_shards();
    let other_queue = request(&mut world, 0, "PUT /v1/queues/far-empty", "{}");
    assert!(!other_queue.closes_connection(), "{other_queue:?}");
    let poll = start_request(
        &mut world,
        0,
        "POST /v1/queues/far-empty/pull",
        r#"{"wait_s": 60}"#,
    );
    world.run_until(10_000, |_| false);
    for host in FAR_HOSTS {
        world.hosts[host]
            .dir
            .log
            .delay_syncs(Duration::from_millis(600));
    }
    let send = start_request(
        &mut world,
        0,
        "POST /v1/queues/far/messages",
        r#"{"body": 1}"#,
    );
    world.run_until(100, |_| false);

    let took_ms = stop(&mut world, 0, Duration::from_secs(30));
    assert!((5_000..7_000).contains(&took_ms), "{took_ms} ms");
    let [poll, send] = [poll, send].map(|request| world.join(1_000, request).expect("a response"));
    assert_eq!(poll.body, r#"{"messages":[]}"#, "{poll:?}");
    for response in [poll, send] {
        assert!(
            response.has_status(200) && response.closes_connection(),
            "{response:?}"
        );
    }

    world.start(0);
    wait_until_all_ready(&mut world);
    world.run_until(3_000, |_| false);
    // An open dashboard only reads.
    request(&mut world, 1, "GET /v1/queues", "");
    let took_ms = stop(&mut world, 1, Duration::from_secs(30));
    assert!(took_ms < 2_000, "{took_ms} ms");

    world.start(1);
    wait_until_all_ready(&mut world);
    // A slow producer may come back before its load balancer has reacted.
    request(
        &mut world,
        2,
        "POST /v1/queues/far/messages",
        r#"{"body": 1}"#,
    );
    world.run_until(20_000, |_| false);
    let took_ms = stop(&mut world, 2, Duration::from_secs(30));
    assert!(took_ms >= 5_000, "{took_ms} ms");
}

/// A pull with an idempotency key waits for a slow commit, which takes longer than its node lets a
/// long poll go on.
pub fn a_stop_hides_no_message_of_a_slow_forwarded_pull() {
    for headers in ["", "idempotency-key: once\r\n"] {
        let mut world = start_two_shards();
        request(
            &mut world,
            0,
            "POST /v1/queues/far/messages",
            r#"{"body": 1}"#,
        );
        let hold_syncs = |world: &World, is_held| {
            FAR_HOSTS
                .into_iter()
                .for_each(|host| world.hosts[host].dir.log.hold_syncs(is_held));
        };
        hold_syncs(&world, true);
        let body = r#"{"timeout_s": 3600, "wait_s": 20}"#;
        let pull = start_request_with(&mut world, 0, "POST /v1/queues/far/pull", headers, body);
        world.run_until(100, |_| false);
        world.hosts[0]
            .spawn(|node| async move { node.cluster().finish_work(Duration::from_secs(30)).await });
        world.run_until(2_600, |_| false);
        hold_syncs(&world, false);
        let first = world.join(READY_TIMEOUT_MS, pull).expect("a response");
        assert!(first.has_status(200), "{first:?}");

        let second = request(
            &mut world,
            1,
            "POST /v1/queues/far/pull",
            r#"{"wait_s": 1}"#,
        );
        let deliveries =
            [&first, &second].map(|response| response.body.matches("lease_id").count());
        assert_eq!(deliveries.iter().sum::<usize>(), 1, "{first:?} {second:?}");
    }
}

/// The client starts to read a large response only after the time for load balancers.
pub fn a_stop_waits_until_a_response_is_sent() {
    let mut world = start_one_shard(NODE_LEASE);
    request(&mut world, 0, "PUT /v1/queues/orders", "{}");
    let message = format!(r#"{{"body": "{}"}}"#, "x".repeat(60_000));
    for _ in 0..16 {
        let sent = request(&mut world, 0, "POST /v1/queues/orders/messages", &message);
        assert!(sent.has_status(200), "{sent:?}");
    }
    let connecting = connect(&world, 0, Port::Api);
    let pull = world.spawn_client(async move {
        let mut stream = connecting.await;
        let text = request_text("POST /v1/queues/orders/pull", "", r#"{"max": 16}"#);
        stream.write_all(text.as_bytes()).await.ok()?;
        tokio::time::sleep(Duration::from_secs(8)).await;
        read_response(&mut stream).await
    });
    world.run_until(500, |_| false);
    let took_ms = stop(&mut world, 0, Duration::from_secs(30));
    assert!((7_500..10_000).contains(&took_ms), "{took_ms} ms");
    let response = world
        .join(READY_TIMEOUT_MS, pull)
        .flatten()
        .expect("a whole response");
    assert_eq!(response.body.matches("lease_id").count(), 16);
}

/// Each node of shard 1 loses its peers in turn, while shard 0 still reaches it.
pub fn forwarded_requests_leave_a_node_that_has_lost_its_majority() {
    const SEND: &str = "POST /v1/queues/far/messages";
    let mut world = start_two_shards();
    let mut failures = 0;
    for host in FAR_HOSTS.into_iter().cycle().take(6) {
        let set_cut_off = |world: &World, is_cut_off| {
            set_deaf(world, host, &FAR_HOSTS, is_cut_off);
            FAR_HOSTS
                .into_iter()
                .for_each(|peer| set_deaf(world, peer, &[host], is_cut_off));
        };
        set_cut_off(&world, true);
        let start = world.now;
        while !request(&mut world, 0, SEND, r#"{"body": 1}"#).has_status(200) {
            failures += 1;
        }
        assert!(
            world.now - start < 5_500,
            "host {host}: {} ms",
            world.now - start
        );
        set_cut_off(&world, false);
        wait_until_all_ready(&mut world);
        world.run_until(3_000, |_| false);
    }
    assert!(failures > 0, "no request reached a node that was cut off");
}

/// A client repeats a command for shard 1 twice a second, so that it is never quiet.
pub fn only_a_client_with_a_job_prolongs_a_drain_with_shards() {
    for (has_job, expected_ms) in [(false, 30_000..32_000), (true, 40_000..42_000)] {
        let mut world = start_two_shards();
        let connecting = connect(&world, 0, Port::Clients);
        world.spawn_client(async move {
            let mut stream = connecting.await;
            let reserve = if has_job { "reserve\r\n" } else { "" };
            let mut commands = format!("use far\r\nwatch far\r\nput 0 0 600 1\r\nx\r\n{reserve}");
            while stream.write_all(commands.as_bytes()).await.is_ok() {
                commands = "put 0 0 600 1\r\nx\r\n".to_owned();
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        });
        world.run_until(2_000, |_| false);
        let took_ms = stop(&mut world, 0, Duration::from_secs(40));
        assert!(expected_ms.contains(&took_ms), "{has_job}: {took_ms} ms");
    }
}

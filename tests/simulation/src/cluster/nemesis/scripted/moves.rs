//! Tests the hold with which a move keeps new jobs out of a tenant's new shard (ADR 0044).

use std::{ops::Range, time::Duration};

use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _},
    task::JoinHandle,
};

use super::{
    READY_TIMEOUT_MS, administer,
    clients::{FAR_HOSTS, Response, connect, set_deaf, start_request_with, start_two_shards},
    wait_until_all_ready,
};
use crate::cluster::{net::Port, world::World};

const PATTERN: &str = "moved*";
const HOLD: &str = "trellis-hold.moved*";
const SEND: &str = "POST /v1/queues/moved/messages";

/// The hosts of shard 0, which forward the tenant's requests.
const NEAR_HOSTS: Range<usize> = 0..3;

/// The time that the shards get to reconnect after a fault.
const RESUMPTION_MS: u64 = 5_000;

/// The test takes the steps of a move. Each node of the new shard in turn hears nothing of the hold
/// and the placement, but can still submit. Then the whole shard loses power.
pub fn a_hold_admits_only_imports_through_lag_and_crashes() {
    for (turn, lagging) in FAR_HOSTS.into_iter().enumerate() {
        let mut world = start_two_shards();
        let healthy = FAR_HOSTS[(turn + 1) % FAR_HOSTS.len()];

        set_deaf(&world, lagging, &FAR_HOSTS, true);
        place(&mut world, HOLD, &[1]);
        place(&mut world, PATTERN, &[1]);
        until_accepted(&mut world, healthy, "PUT /v1/queues/moved", "", "{}");
        expect_refusals(&mut world, NEAR_HOSTS);
        import(&mut world, healthy, "MQ==");

        set_deaf(&world, lagging, &FAR_HOSTS, false);
        recover(&mut world);
        expect_hold_on_all_nodes(&mut world);
        import(&mut world, 0, "Mg==");

        for host in FAR_HOSTS {
            world.kill(host, false, 0);
        }
        for host in FAR_HOSTS {
            world.start(host);
        }
        recover(&mut world);
        expect_hold_on_all_nodes(&mut world);
        import(&mut world, 0, "Mw==");

        place(&mut world, HOLD, &[]);
        let key = "idempotency-key: new\r\n";
        until_accepted(&mut world, 0, SEND, key, r#"{"body": 4}"#);
        let put = start_put(&world, 0, 5);
        let reply = world.join(READY_TIMEOUT_MS, put).expect("a reply");
        assert!(reply.starts_with("INSERTED"), "host {lagging}: {reply:?}");

        // A refused job whose outcome was unknown to its producer would show here as 0.
        let list = "GET /v1/queues/moved/messages?state=ready";
        let page = until_accepted(&mut world, 0, list, "", "");
        let page: Value = serde_json::from_str(&page.body).expect("JSON");
        let messages = page["messages"].as_array().expect("messages");
        let bodies: Vec<_> = messages.iter().map(|message| &message["body"]).collect();
        assert_eq!(json!(bodies), json!([1, 2, 3, 4, 5]), "host {lagging}");
        wait_until_all_ready(&mut world);
    }
}

fn recover(world: &mut World) {
    wait_until_all_ready(world);
    world.run_until(RESUMPTION_MS, |_| false);
    // A node that was cut off can appear ready until it fences itself.
    wait_until_all_ready(world);
}

/// Repeats a placement until it succeeds. Without `groups`, it removes the rule.
fn place(world: &mut World, pattern: &'static str, groups: &'static [u16]) {
    administer(world, 0, |node| async move {
        loop {
            let result = node.groups().place_tubes(pattern, groups, 0).await;
            if result.is_ok() {
                return result;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
}

fn until_accepted(
    world: &mut World,
    host: usize,
    line: &str,
    headers: &str,
    body: &str,
) -> Response {
    let deadline = world.now + READY_TIMEOUT_MS;
    loop {
        let request = start_request_with(world, host, line, headers, body);
        let response = world.join(READY_TIMEOUT_MS, request).expect("a response");
        if response.has_status(200) {
            return response;
        }
        assert!(world.now < deadline, "{line}: {response:?}");
        world.run_until(100, |_| false);
    }
}

fn import(world: &mut World, host: usize, body_base64: &str) {
    let key = format!("idempotency-key: {body_base64}\r\n");
    let body = json!({ "messages": [{ "body_base64": body_base64 }] }).to_string();
    until_accepted(world, host, "POST /v1/queues/moved/import", &key, &body);
}

/// Puts a job with a body of one digit. The result is the reply, or empty if the connection broke.
fn start_put(world: &World, host: usize, digit: u8) -> JoinHandle<String> {
    let connecting = connect(world, host, Port::Clients);
    let exchange = async move {
        let mut stream = connecting.await;
        let mut reply = String::new();
        stream.write_all(b"use moved\r\n").await.ok()?;
        stream.read_line(&mut reply).await.ok()?;
        if reply.starts_with("USING") {
            let put = format!("put 1024 0 60 1\r\n{digit}\r\n");
            stream.write_all(put.as_bytes()).await.ok()?;
            reply.clear();
            stream.read_line(&mut reply).await.ok()?;
        }
        Some(reply)
    };
    world.spawn_client(async { exchange.await.unwrap_or_default() })
}

/// Sends and puts through all `hosts` at once, and returns the responses to the sends.
fn expect_refusals(world: &mut World, hosts: Range<usize>) -> Vec<Response> {
    let mut requests = Vec::new();
    for host in hosts {
        let send = start_request_with(world, host, SEND, "", r#"{"body": 0}"#);
        requests.push((host, send, start_put(world, host, 0)));
    }
    let mut responses = Vec::new();
    for (host, send, put) in requests {
        let response = world.join(READY_TIMEOUT_MS, send).expect("a response");
        assert!(!response.has_status(200), "host {host}: {response:?}");
        let reply = world.join(READY_TIMEOUT_MS, put).expect("a reply");
        assert!(!reply.starts_with("INSERTED"), "host {host}: {reply:?}");
        responses.push(response);
    }
    responses
}

/// The queue exists and all nodes serve, so only the hold explains a 404.
fn expect_hold_on_all_nodes(world: &mut World) {
    let hosts = 0..world.hosts.len();
    for response in expect_refusals(world, hosts) {
        assert!(response.has_status(404), "{response:?}");
    }
}

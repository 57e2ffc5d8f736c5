//! Message bodies reach workers, webhooks and API clients byte for byte.

use std::{fs, net::TcpStream, time::Duration};

use serde_json::{Value, json};
use trellis_testkit::{
    receiver::{Reaction, Receiver},
    wait_until,
};

use super::{Release, Shell, binary};

/// Test cases: the flag that `queues send` needs, the body, and its base64 encoding.
const BODIES: [(&str, &[u8], &str); 5] = [
    ("", b" {}\r\n", "IHt9DQo="),
    ("", b"null", "bnVsbA=="),
    (" --raw", b"\xff\xfe\0", "//4A"),
    (" --raw", b"\xef\xbb\xbf1", "77u/MQ=="),
    (" --raw", b"", ""),
];

fn send_all(shell: &Shell) {
    for (flag, body, _) in BODIES {
        shell
            .run(&format!("queues send q{flag}"), body)
            .expect_exit(0, "msg_");
    }
}

/// Runs `trellis worker` until `count` messages are done. Returns the bodies that its command
/// received, each followed by `|`.
fn run_worker(shell: &Shell, count: usize) -> Vec<u8> {
    let mut worker = shell.start("worker --queue q --exec cat>>got;printf\t'|'>>got", "");
    wait_until("processed messages", || {
        let stats = shell.get("q/stats");
        (stats["totals"]["done"] == count)
            .then_some(())
            .ok_or(stats)
    });
    worker
        .kill()
        .and_then(|()| worker.wait())
        .expect("the process was running");
    fs::read(shell.path("got")).expect("the output")
}

#[test]
fn a_worker_gets_exact_bodies() {
    let shell = Shell::new();
    shell.ok("queues create q");
    send_all(&shell);
    assert_eq!(
        run_worker(&shell, BODIES.len()),
        BODIES.map(|(_, body, _)| [body, b"|"].concat()).concat()
    );
}

#[test]
fn a_webhook_gets_exact_bodies() {
    let (shell, receiver) = (
        Shell::new(),
        Receiver::start(|_| Reaction::Respond(200, "")),
    );
    shell.ok("queues create q");
    shell.ok(&format!(
        "webhooks set q --concurrency 1 --url {}",
        receiver.url()
    ));
    send_all(&shell);
    wait_until("the same bodies", || {
        let received: Vec<_> = receiver
            .deliveries()
            .into_iter()
            .map(|delivery| delivery.body)
            .collect();
        (received == BODIES.map(|(_, body, _)| body))
            .then_some(())
            .ok_or(received)
    });
}

#[test]
fn http_and_websocket_clients_can_ask_for_exact_bodies_from_any_group() {
    let shell = Shell::with_server(&binary(), 2);
    shell.ok("tubes place q --group 1");
    shell.ok("queues create q --processing-timeout 1h");
    let assert_exact = |page: Value| {
        let bodies = page["messages"]
            .as_array()
            .expect("messages")
            .iter()
            .map(|message| message["body_base64"].clone());
        assert_eq!(
            bodies.collect::<Vec<_>>(),
            BODIES.map(|(.., base64)| base64)
        );
    };
    send_all(&shell);
    let first = shell.get("q/messages")["messages"][0].take();
    assert_eq!(first["body"], json!({}));
    let id = first["id"].as_str().expect("an id");
    assert_eq!(
        shell.get(&format!("q/messages/{id}?encoding=base64"))["body_base64"],
        BODIES[0].2
    );
    assert_exact(shell.get("q/messages?encoding=base64"));
    assert_eq!(
        shell
            .api()
            .expect_error("POST", "/queues/q/pull?encoding=hex", json!({}))
            .0,
        400
    );
    assert_exact(shell.api().expect_ok(
        "POST",
        "/queues/q/pull?encoding=base64",
        json!({ "max": 9 }),
    ));

    send_all(&shell);
    let address = shell.cluster.api_address(0);
    let stream = TcpStream::connect(address).expect("the server is listening");
    stream
        .set_read_timeout(Some(Duration::from_secs(30)))
        .expect("a socket");
    let (mut socket, _) =
        tungstenite::client(format!("ws://{address}/v1/work"), stream).expect("a WebSocket");
    socket
        .send(r#"{"queue": "q", "encoding": "base64"}"#.into())
        .expect("sent");
    let batch = loop {
        if let tungstenite::Message::Text(text) = socket.read().expect("a frame") {
            break serde_json::from_str(&text).expect("JSON");
        }
    };
    assert_exact(batch);
}

mod release_fbe9db4 {
    use super::*;

    #[test]
    fn serves_send_and_worker() {
        check_send_and_worker(Release::V0_7);
    }
}

mod release_ce5ddb2 {
    use super::*;

    #[test]
    fn serves_send_and_worker() {
        check_send_and_worker(Release::V0_6);
    }
}

mod release_0a92129 {
    use super::*;

    #[test]
    fn serves_send_and_worker() {
        check_send_and_worker(Release::V0_5);
    }
}

mod release_7a32837 {
    use super::*;

    #[test]
    fn serves_send_and_worker() {
        check_send_and_worker(Release::V0_4);
    }
}

mod release_fdfd316 {
    use super::*;

    #[test]
    fn serves_send_and_worker() {
        check_send_and_worker(Release::V0_3);
    }
}

mod release_1a58b01 {
    use super::*;

    #[test]
    fn serves_send_and_worker() {
        check_send_and_worker(Release::V0_2);
    }
}

fn check_send_and_worker(release: Release) {
    let shell = Shell::with_server(&release.binary(), 1);
    shell.ok("queues create q");
    shell.run("queues send q", "1\n").expect_exit(0, "msg_1");
    assert_eq!(run_worker(&shell, 1), b"1\n|");
}

mod release_1f0abf3 {
    use super::*;

    #[test]
    fn serves_send_and_worker() {
        let shell = Shell::old_release();
        shell.ok("queues create q");
        shell
            .run("queues send q", "1\n")
            .expect_exit(0, "removes whitespace");
        shell
            .run("queues send q --raw", "text")
            .expect_exit(1, "does not support --raw");
        assert_eq!(run_worker(&shell, 1), b"1|");
    }
}

//! Message bodies reach workers, webhooks and API clients byte for byte.

use std::{collections::BTreeMap, fs, net::TcpStream, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json, value::RawValue};
use trellis_testkit::{
    Release,
    receiver::{Reaction, Receiver},
    wait_until,
};

use super::{Shell, binary};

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
fn a_saved_list_has_exact_bodies() {
    let shell = Shell::new();
    shell.ok("queues create q");
    send_all(&shell);
    let long = format!("\"{}\"\n", "x".repeat(5_000));
    shell
        .run("queues send q", long.as_str())
        .expect_exit(0, "msg_");
    let mut expected = BODIES.map(|(_, _, encoded)| encoded.to_owned()).to_vec();
    expected.push(STANDARD.encode(&long));
    for command in ["messages q", "search q", "messages *"] {
        let saved = shell.ok(&format!("queues {command} --all --json")).json();
        let messages = saved["messages"].as_array().expect("messages");
        let bodies = messages
            .iter()
            .map(|message| message["body_base64"].clone());
        assert_eq!(Value::from_iter(bodies), json!(expected), "{command}");
        assert_eq!(messages[0]["body"], json!({}), "{command}");
    }
}

#[test]
fn saving_a_list_fails_if_history_lacks_a_body() {
    let shell = Shell::new();
    // History keeps no body that would take more than half of its size.
    shell.ok("queues create q --history 24h --history-bytes 64KiB");
    shell
        .run("queues send q --raw", "x".repeat(40_000))
        .expect_exit(0, "msg_1");
    shell.ok("queues purge q 1");
    shell.ok("queues search q --json");
    let saved = shell.run("queues search q --all --json", "");
    assert!(saved.out.contains("msg_1"), "{saved:?}");
    saved.expect_exit(1, "no body for 1 message");
}

/// What JavaScript writes for a text that was cut in the middle of an emoji.
const CUT_EMOJI: &str = r#"{"type":"Mail","data":["Thanks \ud83d"]}"#;

/// serde_json refuses half a pair and deep nesting, as the parsers of PHP and Ruby do.
#[test]
fn a_body_that_strict_parsers_refuse_harms_no_response() {
    let shell = Shell::new();
    shell.ok("queues create q --retry-delay 0");
    shell
        .run("queues send q", CUT_EMOJI)
        .expect_exit(0, "msg_1");
    let deep = format!(
        r#"{{"type":"Tree","data":{}{}}}"#,
        "[".repeat(600),
        "]".repeat(600)
    );
    shell.run("queues send q", deep).expect_exit(0, "msg_2");

    let shown = shell.get("q/messages/msg_1");
    assert_eq!(shown["body"]["data"][0], "Thanks \u{fffd}");
    assert_eq!(shown["arguments"][0], "Thanks \u{fffd}");
    assert_eq!(shown["body_base64"], STANDARD.encode(CUT_EMOJI));
    assert_eq!(shell.get("q/messages/msg_2")["name"], "Tree");
    assert_eq!(
        shell.get("q/messages")["messages"][0]["body"],
        shown["body"]
    );
    assert!(run_worker(&shell, 2).starts_with(CUT_EMOJI.as_bytes()));
}

#[test]
fn pull_keeps_the_value_of_json_and_reports_other_changes() {
    let shell = Shell::new();
    shell.ok("queues create q");
    for (flag, body, line, is_altered) in [
        ("", "[1,\n\"\u{2067}a\"]", r#"[1, "\u2067a"]"#, false),
        ("", CUT_EMOJI, CUT_EMOJI, false),
        (" --raw", "plain", "plain", false),
        (" --raw", "a\0b", "a b", true),
    ] {
        shell
            .run(&format!("queues send q{flag}"), body)
            .expect_exit(0, "msg_");
        let pulled = shell.ok("queues pull q");
        assert!(pulled.out.ends_with(&format!(" {line}\n")), "{pulled:?}");
        assert_eq!(pulled.err.contains("exact bytes"), is_altered, "{pulled:?}");
    }
}

#[test]
fn apply_changes_a_schedule_and_keeps_its_unusual_body() {
    let shell = Shell::new();
    shell.ok("queues create q");
    let file = "[[schedules]]\nname = \"odd\"\ncron = \"0 5 * * *\"\nqueue = \"q\"\n";
    fs::write(shell.path("trellis.toml"), file).expect("a file");
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    for body in [
        CUT_EMOJI.to_owned(),
        "1e999".to_owned(),
        nested(200),
        nested(600),
    ] {
        shell.ok(&format!(
            "schedules create odd --replace --cron '0 4 * * *' --queue q --body '{body}'"
        ));
        shell.prints("apply --file trellis.toml", "0 5 * * *");
        // A client that does not know `body_base64` sends back what it was shown.
        let shown = shell.ok("schedules pause odd --json").out;
        let shown: BTreeMap<&str, &RawValue> = serde_json::from_str(&shown).expect("JSON");
        let sent_back = shown["body"];
        shell.ok(&format!(
            "schedules create odd --replace --cron '0 6 * * *' --queue q --body '{sent_back}'"
        ));
        let listed = shell.ok("schedules list --json").out;
        let is_exact = listed.contains(&body) || listed.contains(&STANDARD.encode(&body));
        assert!(is_exact && !listed.contains(r"\ud83d"), "{listed}");
    }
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

mod release_ca49d8d6 {
    use super::*;

    #[test]
    fn serves_send_and_worker() {
        check_send_and_worker(Release::V0_9);
    }
}

fn check_send_and_worker(release: Release) {
    let shell = Shell::with_server(&release.binary(), 1);
    shell.ok("queues create q");
    shell.run("queues send q", "1\n").expect_exit(0, "msg_1");
    assert_eq!(run_worker(&shell, 1), b"1\n|");
}

#[test]
fn body_bytes_max_raises_the_limit_of_a_send() {
    const LIMIT: usize = 3_000_000;
    let shell = Shell::with_setting("TRELLIS_BODY_BYTES_MAX", &LIMIT.to_string());
    shell.ok("queues create q");
    let mut body = vec![0xff; LIMIT];
    shell
        .run("queues send q --raw", &body)
        .expect_exit(0, "msg_");
    body.push(b'|');
    shell
        .run("queues send q --raw", &body)
        .expect_exit(1, "the limit is 3000000");
    assert!(run_worker(&shell, 1) == body);
}

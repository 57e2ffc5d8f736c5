//! What goes through the bytes comes back as it was.

use bytes::Bytes;
use trellis_queue::{Batch, Content, LeaderCommand};
use trellis_queue::{
    Command, Entry, Item, Machine, Setting, TubeId,
    managed::{
        Act, Action, Before, Dedup, DedupMode, DocumentKind, DropQueue, End, Exhausted, Message,
        Order, PerKey, Phase, Policy, Pull, Rate, ReplaceDocument, Request, Send, SetQueue, Settle,
        Settling,
    },
};
use trellis_types::{
    ConnectionId, JobId, NodeId, OriginId, Priority, Run, Seconds, Timestamp, TubeName,
};

use crate::queue::{decode_batch, decode_row, encode_batch, encode_row};

fn name(text: &str) -> TubeName {
    TubeName::parse(text.as_bytes()).expect("a name")
}

fn request() -> Option<Request> {
    Some(Request {
        hash: [1, u64::MAX],
        scoped: Some([3, 4]),
        fingerprint: 2,
    })
}

fn send() -> Send {
    let message = Message {
        body: Bytes::from_static(b"{}"),
        priority: Priority(0),
        delay_ms: 0,
        order: Order::Own,
        key: None,
        labels: Vec::new(),
        dedup: None,
        imported: None,
        trailer_bytes: 0,
        in_turn: false,
        ttr: None,
    };
    let special = Message {
        priority: Priority(7),
        delay_ms: 1,
        order: Order::Front,
        key: Some(String::new()),
        labels: vec![("kind".to_owned(), "ä".to_owned())],
        dedup: Some(Dedup {
            hash: [3, 4],
            mode: DedupMode::UntilDone,
            window_ms: 5,
        }),
        trailer_bytes: 1,
        in_turn: true,
        ttr: Some(Seconds(9)),
        ..message.clone()
    };
    Send {
        tube: name("mail"),
        request: request(),
        messages: vec![message, special],
    }
}

fn policy() -> Policy {
    Policy {
        max_retries: Some(0),
        dead_letter_queue: Some(name("dead")),
        exhausted: Some(Exhausted::Bury),
        retention: Some(Seconds(0)),
        messages_max: Some(9),
        bytes_max: Some(10_000),
        operations_per_day: Some(11_000),
        concurrency: Some(12),
        rate: Some(Rate {
            starts: 13,
            per: Seconds(14),
            burst: 15,
        }),
        per_key: PerKey {
            concurrency: Some(16),
            ordered: false,
            fair: true,
        },
        ..Policy::default()
    }
}

fn set(tube: &str, policy: Policy) -> Command {
    Command::SetQueue(Box::new(SetQueue {
        tube: name(tube),
        version: None,
        policy,
        salt: 1,
        notes: Bytes::from_static(b"notes"),
    }))
}

fn commands() -> Vec<Command> {
    let ends = [
        End::Done,
        End::Fail {
            delay_ms: 1,
            error: "why".to_owned(),
        },
        End::Release {
            delay_ms: 2,
            order: Order::Back,
            priority: Some(Priority(0)),
        },
        End::Extend(Seconds(3)),
        End::Dead {
            error: "no".to_owned(),
        },
    ];
    let act = |phase, action| {
        Command::Act(Box::new(Act {
            tube: name("mail"),
            jobs: vec![JobId(1), JobId(2)],
            phase,
            before: Before {
                job: 3,
                sequence: 4,
            },
            action,
        }))
    };
    vec![
        set("dead", Policy::default()),
        set("mail", policy()),
        Command::Send(Box::new(send())),
        Command::Pull(Box::new(Pull {
            worker: Some(trellis_queue::WorkerInfo::at(
                trellis_queue::Protocol::Http,
                "10.0.0.1".to_owned(),
            )),
            tube: name("mail"),
            max: 1,
            bytes_max: 2,
            timeout: Some(Seconds(0)),
            wait: Some(Seconds(0)),
            lease: true,
            request: request(),
            only: None,
            runs: true,
        })),
        Command::Settle(Box::new(Settle {
            tube: name("mail"),
            items: ends
                .into_iter()
                .map(|end| Settling {
                    response: Some(trellis_queue::managed::WebhookResponse {
                        status: Some(503),
                        error: "HTTP 503".to_owned(),
                    }),
                    job: JobId(1),
                    attempt: 9,
                    end,
                })
                .collect(),
        })),
        act(None, Action::Delete { held: true }),
        act(Some(Phase::Dead), Action::Retry),
        act(Some(Phase::InFlight), Action::Redrive),
        act(Some(Phase::Delayed), Action::Move(name("other"))),
        Command::ReplaceDocument(Box::new(ReplaceDocument {
            kind: DocumentKind::Schedule,
            name: "nightly".to_owned(),
            version: 0,
            value: Some(Bytes::new()),
            send: Some(send()),
        })),
        Command::DropQueue(Box::new(DropQueue {
            tube: name("dead"),
            version: Some(0),
            purge: None,
        })),
    ]
}

fn batch(commands: Vec<Command>) -> Batch {
    let origin = OriginId {
        node: NodeId(1),
        run: Run(1),
    };
    let item = |command| Item {
        connection: ConnectionId(1),
        command,
    };
    Batch {
        origin,
        seq: 1,
        items: commands.into_iter().map(item).collect(),
    }
}

#[test]
fn every_command_comes_back_as_it_was() {
    let batch = batch(commands());
    assert_eq!(decode_batch(encode_batch(&batch)), Ok(batch));
}

/// The rows of a machine in which all this was done.
#[test]
fn every_row_comes_back_as_it_was() {
    let mut machine = Machine::new();
    let kept = |command: &Command| !matches!(command, Command::Act(_));
    let batch = batch(commands().into_iter().filter(kept).collect());
    let opened = LeaderCommand::OpenOrigin(batch.origin);
    let level = LeaderCommand::Set(Setting::FeatureLevel(2));
    for content in [
        Content::Leader(vec![opened, level]),
        Content::Batches(vec![batch]),
    ] {
        machine.apply(&Entry {
            at: Timestamp(90_000_000),
            content,
        });
    }
    let rows: Vec<_> = machine.rows().collect();
    let kinds = [
        trellis_queue::Key::Queue(TubeId(2)),
        trellis_queue::Key::Attributes(JobId(2)),
    ];
    for key in kinds {
        assert!(machine.row(key).is_some(), "{key:?} is not there");
    }
    for row in rows {
        assert_eq!(decode_row(&encode_row(&row)), Ok(row));
    }
}

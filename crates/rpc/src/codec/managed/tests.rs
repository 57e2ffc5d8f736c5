//! Round-trip tests for the commands and rows of managed queues.

use bytes::Bytes;
use trellis_queue::{Batch, EntryContent, LeaderCommand};
use trellis_queue::{
    BatchItem, Command, Entry, Machine, Setting, TubeId,
    managed::{
        BodyRule, BulkCommand, BulkOperation, CheckedExit, Cutoff, Dedup, DedupMode, DedupRule,
        Disposition, DocumentKind, DropQueue, ExhaustedAction, FailureReport, FailureResolution,
        IdempotencyKey, Message, PerKeyPolicy, Phase, Pointer, Policy, PullCommand, QueuePosition,
        Rate, RecordLocation, ReplaceDocument, RetriedJob, SendCommand, SetQueue, SettleCommand,
        Settlement,
    },
};
use trellis_types::{
    ConnectionId, Epoch, IncarnationId, JobId, NodeId, Priority, Seconds, Timestamp, TubeName,
};

use crate::codec::{decode_batch, decode_row, encode_batch, encode_row};

const EXIT: CheckedExit = CheckedExit {
    location: RecordLocation {
        segment: 4,
        position: 5,
    },
    checked_at: trellis_types::Timestamp(6),
    bytes: 7,
};

fn name(text: &str) -> TubeName {
    TubeName::parse(text.as_bytes()).expect("a name")
}

fn idempotency_key() -> Option<IdempotencyKey> {
    Some(IdempotencyKey {
        hash: [1, u64::MAX],
        scoped_hash: Some([3, 4]),
        fingerprint: 2,
    })
}

fn send() -> SendCommand {
    let message = Message::new(Bytes::from_static(b"{}"), Priority(0), 0);
    let special = Message {
        priority: Priority(7),
        delay_ms: 1,
        position: QueuePosition::Front,
        key: Some(String::new()),
        labels: vec![("kind".to_owned(), "ä".to_owned())],
        dedup: Some(Dedup {
            hash: [3, 4],
            mode: DedupMode::UntilDone,
            window_ms: 5,
        }),
        trailer_bytes: 1,
        keeps_key_order: true,
        is_copy: true,
        resolves: Some(Box::new(RetriedJob {
            job: JobId(7),
            attempt: 2,
            exit: EXIT,
            must_be_unresolved: true,
        })),
        ttr: Some(Seconds(9)),
        ..message.clone()
    };
    SendCommand {
        tube: name("mail"),
        idempotency_key: idempotency_key(),
        messages: vec![message, special],
    }
}

fn policy() -> Policy {
    Policy {
        max_retries: Some(0),
        dead_letter_queue: Some(name("dead")),
        exhausted: Some(ExhaustedAction::Bury),
        retention: Some(Seconds(0)),
        messages_max: Some(9),
        bytes_max: Some(10_000),
        operations_per_day: Some(11_000),
        concurrency: Some(12),
        rate: Some(Rate {
            deliveries: 13,
            per: Seconds(14),
            burst: 15,
        }),
        per_key: PerKeyPolicy {
            concurrency: Some(16),
            ordered: false,
            fair: true,
            rate: Some(Rate {
                deliveries: 17,
                per: Seconds(18),
                burst: 19,
            }),
            messages_max: Some(20),
        },
        from_body: Some(
            BodyRule {
                key: vec![pointer("/a"), pointer("/b~1")],
                labels: vec![("c".to_owned(), pointer("/d"))],
                dedup: Some(DedupRule {
                    id: vec![pointer("")],
                    mode: DedupMode::Latest,
                    max_wait: Some(Seconds(21)),
                }),
            }
            .into(),
        ),
        ..Policy::default()
    }
}

fn pointer(text: &str) -> Pointer {
    Pointer::parse(text).expect("a pointer")
}

fn set_queue(tube: &str, policy: Policy) -> Command {
    Command::SetQueue(Box::new(SetQueue {
        tube: name(tube),
        version: None,
        policy,
        salt: 1,
        queues_max: Some(9),
        annotations: Bytes::from_static(b"notes"),
    }))
}

fn commands() -> Vec<Command> {
    let dispositions = [
        Disposition::Ack,
        Disposition::Fail {
            delay_ms: 1,
            error: "why".to_owned(),
        },
        Disposition::Release {
            delay_ms: 2,
            position: QueuePosition::Back,
            priority: Some(Priority(0)),
        },
        Disposition::Extend(Seconds(3)),
        Disposition::Confirm,
        Disposition::Report(FailureReport {
            error: "why".to_owned(),
            will_retry: true,
            exit: Some(EXIT),
            expected_attempt: Some(2),
        }),
        Disposition::Resolve(FailureResolution::Dismissed, EXIT),
        Disposition::FailingName(Some("Charge".to_owned())),
        Disposition::Reviewed {
            until: Timestamp(8),
            unchecked_until: Timestamp(9),
        },
        Disposition::DismissExpired(10),
        Disposition::Reject {
            error: "no".to_owned(),
        },
    ];
    let bulk = |phase, action| {
        Command::Bulk(Box::new(BulkCommand {
            tube: name("mail"),
            jobs: vec![JobId(1), JobId(2)],
            phase,
            cutoff: Cutoff {
                next_job: 3,
                next_sequence: 4,
            },
            action,
        }))
    };
    vec![
        set_queue("dead", Policy::default()),
        set_queue("mail", policy()),
        Command::Send(Box::new(send())),
        Command::Pull(Box::new(PullCommand {
            worker: Some(trellis_queue::WorkerInfo::from_address(
                trellis_queue::Protocol::Http,
                "10.0.0.1".to_owned(),
            )),
            tube: name("mail"),
            messages_max: 1,
            bytes_max: 2,
            timeout: Some(Seconds(0)),
            wait: Some(Seconds(0)),
            lease: true,
            provisional_after: Some(trellis_types::Timestamp(0)),
            idempotency_key: idempotency_key(),
            only_message: None,
            consecutive: true,
        })),
        Command::Settle(Box::new(SettleCommand {
            tube: name("mail"),
            items: dispositions
                .into_iter()
                .map(|disposition| Settlement {
                    response: Some(trellis_queue::managed::WorkerResponse {
                        full_error: "trace".to_owned(),
                        status: Some(503),
                        error: "HTTP 503".to_owned(),
                    }),
                    job: JobId(1),
                    attempt: 9,
                    disposition,
                })
                .collect(),
            receipt_handles: true,
        })),
        bulk(
            None,
            BulkOperation::Delete {
                include_in_flight: true,
            },
        ),
        bulk(Some(Phase::Dead), BulkOperation::Retry),
        bulk(None, BulkOperation::Release),
        bulk(Some(Phase::InFlight), BulkOperation::Redrive),
        bulk(Some(Phase::Delayed), BulkOperation::Move(name("other"))),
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
            spares_failed_jobs: true,
        })),
    ]
}

fn batch(commands: Vec<Command>) -> Batch {
    let incarnation = IncarnationId {
        node: NodeId(1),
        epoch: Epoch(1),
    };
    let item = |command| BatchItem {
        connection: ConnectionId(1),
        command,
    };
    Batch {
        incarnation,
        seq: 1,
        items: commands.into_iter().map(item).collect(),
    }
}

#[test]
fn every_command_round_trips() {
    let batch = batch(commands());
    assert_eq!(decode_batch(encode_batch(&batch)), Ok(batch));
}

/// Applies the sample commands, except the bulk ones, and round-trips the resulting rows.
#[test]
fn every_row_round_trips() {
    let mut machine = Machine::new();
    let is_kept = |command: &Command| !matches!(command, Command::Bulk(_));
    let batch = batch(commands().into_iter().filter(is_kept).collect());
    let open = LeaderCommand::OpenIncarnation(batch.incarnation);
    let level = LeaderCommand::Set(Setting::FeatureLevel(2));
    for content in [
        EntryContent::Leader(vec![open, level]),
        EntryContent::Batches(vec![batch]),
    ] {
        machine.apply(&Entry {
            timestamp: Timestamp(90_000_000),
            content,
        });
    }
    let rows: Vec<_> = machine.rows().collect();
    let expected_keys = [
        trellis_queue::Key::Queue(TubeId(2)),
        trellis_queue::Key::Attributes(JobId(2)),
    ];
    for key in expected_keys {
        assert!(machine.row(key).is_some(), "{key:?} is missing");
    }
    for row in rows {
        assert_eq!(decode_row(&encode_row(&row)), Ok(row));
    }
}

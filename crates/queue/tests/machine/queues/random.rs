//! Property tests that apply random commands, faults and upgrades to managed queues.
//!
//! After every entry, the fixture runs [`Machine::check`]. It verifies that the state equals one
//! loaded from its rows, that no session of a live node is blocked while a message could be
//! delivered to it, and that the totals account for every message.
//!
//! [`Machine::check`]: trellis_queue::Machine::check

use proptest::{collection::vec, option, prelude::*};
use trellis_queue::{
    EntryContent, FEATURE_LEVEL, LeaderCommand, Machine, NumberedCommand, Protocol, ResumeCommand,
    Row, WorkerInfo,
    managed::{
        BodyRule, DeadLetterReason, Dedup, DedupMode, DedupRule, DocumentKind, ExhaustedAction,
        IdempotencyKey, ImportedDeadLetter, ImportedState, PerKeyPolicy, Pointer, Purge, Rate,
        ReplaceDocument,
    },
};

use trellis_types::{ResumeRequest, SessionKey, WriteNumber};

use super::*;

fn queue() -> impl Strategy<Value = trellis_types::TubeName> {
    prop::sample::select(vec!["a", "b", "c"]).prop_map(name)
}

fn job() -> impl Strategy<Value = JobId> {
    (1..25_u64).prop_map(JobId)
}

fn policy() -> impl Strategy<Value = Policy> {
    let limits = (
        option::of(1..6_u64),
        option::of(1..4_u32),
        option::of((1..5_u32, 1..3_u32)),
        option::of(1..20_u32),
    );
    let keys = (
        option::of(1..3_u32),
        any::<bool>(),
        any::<bool>(),
        option::of(1..3_u32),
        option::of(2..5_u64),
    );
    let exhaustion = (
        option::of(0..3_u32),
        option::of(queue()),
        option::of(any::<bool>()),
        prop::bool::weighted(0.1),
    );
    let history = (
        option::weighted(0.7, 1..20_u32),
        option::of(100..2_000_u64),
        option::of(1..60_u32),
    );
    let pointers = || vec![Pointer::parse("/0").unwrap()];
    let rule =
        option::weighted(0.3, option::of((1..3_u32).prop_map(Seconds))).prop_map(move |wait| {
            let dedup = DedupRule {
                id: pointers(),
                mode: DedupMode::Latest,
                max_wait: wait?,
            };
            Some(
                BodyRule {
                    key: pointers(),
                    labels: Vec::new(),
                    dedup: Some(dedup),
                }
                .into(),
            )
        });
    (limits, keys, exhaustion, history, rule).prop_map(
        |(limits, keys, exhaustion, history, from_body)| Policy {
            from_body,
            history: history.0.map(Seconds),
            history_bytes: history.1,
            failed_history: history.2.map(Seconds),
            max_retries: exhaustion.0,
            retry_delay: Seconds(1),
            dead_letter_queue: exhaustion.1,
            exhausted: exhaustion.2.map(|bury| {
                if bury {
                    ExhaustedAction::Bury
                } else {
                    ExhaustedAction::Drop
                }
            }),
            closed: exhaustion.3,
            messages_max: limits.0.map(|limit| limit * 4),
            concurrency: limits.1,
            rate: limits.2.map(|(deliveries, burst)| Rate {
                deliveries,
                per: Seconds(1),
                burst,
            }),
            retention: limits.3.map(Seconds),
            per_key: PerKeyPolicy {
                concurrency: keys.0,
                ordered: keys.1,
                fair: keys.2,
                rate: keys.3.map(|burst| Rate {
                    deliveries: 1,
                    per: Seconds(3),
                    burst,
                }),
                messages_max: keys.4,
            },
            ..Policy::default()
        },
    )
}

fn position() -> impl Strategy<Value = QueuePosition> {
    prop::sample::select(vec![
        QueuePosition::Default,
        QueuePosition::Back,
        QueuePosition::Front,
    ])
}

fn any_message() -> impl Strategy<Value = Message> {
    let mode = prop::sample::select(vec![
        DedupMode::Window,
        DedupMode::UntilStarted,
        DedupMode::UntilDone,
        DedupMode::FullWindow,
        DedupMode::Latest,
    ]);
    let dedup = option::weighted(0.3, (0..3_u64, mode)).prop_map(|dedup| {
        dedup.map(|(hash, mode)| Dedup {
            hash: [hash, 0],
            mode,
            window_ms: 5_000,
        })
    });
    let key = option::of(prop::sample::select(vec!["x", "y", "z"]));
    (
        0..3_u32,
        0..3_000_u64,
        position(),
        key,
        dedup,
        imported(),
        0..6_u32,
        any::<bool>(),
    )
        .prop_map(
            |(priority, delay, position, key, dedup, imported, trailer_bytes, keeps_key_order)| {
                Message {
                    trailer_bytes,
                    keeps_key_order,
                    ttr: keeps_key_order.then_some(Seconds(2)),
                    imported,
                    priority: Priority(priority),
                    delay_ms: delay.saturating_sub(2_000),
                    position,
                    key: key.map(str::to_owned),
                    dedup,
                    ..message("body")
                }
            },
        )
}

fn imported() -> impl Strategy<Value = Option<Box<ImportedState>>> {
    let state =
        (0..3_u32, any::<bool>(), option::of(queue())).prop_map(|(failures, buried, source)| {
            Box::new(ImportedState {
                failures,
                attempts: failures,
                buried,
                dead_letter: source.map(|queue| ImportedDeadLetter {
                    queue,
                    reason: DeadLetterReason::RetriesExhausted,
                    age_ms: 9,
                    failures,
                }),
                ..ImportedState::default()
            })
        });
    option::weighted(0.2, state)
}

fn request() -> impl Strategy<Value = Option<IdempotencyKey>> {
    option::weighted(0.3, (0..3_u64, option::of(2..4_u64), 0..2_u64)).prop_map(|request| {
        request.map(|(hash, caller, fingerprint)| IdempotencyKey {
            hash: [hash, 1],
            scoped_hash: caller.map(|caller| [hash, caller]),
            fingerprint,
        })
    })
}

fn send() -> impl Strategy<Value = SendCommand> {
    let retried =
        (1..20_u64, checked_exit(), any::<bool>()).prop_map(|(job, exit, must_be_unresolved)| {
            Box::new(trellis_queue::managed::RetriedJob {
                job: JobId(job),
                attempt: 1,
                exit,
                must_be_unresolved,
            })
        });
    let message =
        (any_message(), option::weighted(0.1, retried)).prop_map(|(message, resolves)| Message {
            resolves,
            ..message
        });
    (queue(), request(), vec(message, 1..4)).prop_map(|(tube, idempotency_key, messages)| {
        SendCommand {
            tube,
            idempotency_key,
            messages,
        }
    })
}

fn checked_exit() -> impl Strategy<Value = CheckedExit> {
    (0..20_u64).prop_map(|segment| CheckedExit {
        location: RecordLocation {
            segment,
            position: 0,
        },
        checked_at: trellis_types::Timestamp(u64::MAX),
        bytes: 10,
    })
}

fn disposition() -> impl Strategy<Value = Disposition> {
    let error = || "why".to_owned();
    prop_oneof![
        Just(Disposition::Ack),
        Just(Disposition::Confirm),
        (
            any::<bool>(),
            option::of(checked_exit()),
            option::of(1..3_u32)
        )
            .prop_map(|(will_retry, exit, expected_attempt)| {
                Disposition::Report(FailureReport {
                    error: "reported".to_owned(),
                    will_retry,
                    exit,
                    expected_attempt,
                })
            }),
        checked_exit().prop_map(|exit| Disposition::Resolve(FailureResolution::Dismissed, exit)),
        prop_oneof![
            option::of(Just("Charge".to_owned())).prop_map(Disposition::FailingName),
            (0..3_u64).prop_map(Disposition::DismissExpired),
            Just(Disposition::Reviewed {
                until: Timestamp(u64::MAX),
                unchecked_until: Timestamp(0),
            }),
        ],
        (0..2_000_u64).prop_map(move |delay_ms| Disposition::Fail {
            delay_ms,
            error: error()
        }),
        (position(), option::of(0..3_u32)).prop_map(|(position, priority)| Disposition::Release {
            delay_ms: 0,
            position,
            priority: priority.map(Priority)
        }),
        (0..5_u32).prop_map(|seconds| Disposition::Extend(Seconds(seconds))),
        Just(Disposition::Reject { error: error() }),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    let set = (queue(), policy()).prop_map(|(tube, policy)| SetQueue {
        tube,
        version: None,
        policy,
        salt: 3,
        queues_max: None,
        annotations: Bytes::new(),
    });
    let pull = (
        queue(),
        1..4_u32,
        option::of(0..5_u32),
        any::<bool>(),
        request(),
        option::weighted(0.2, job()),
        any::<bool>(),
    );
    let pull = pull.prop_map(
        |(tube, messages_max, wait, lease, idempotency_key, only_message, consecutive)| {
            PullCommand {
                consecutive,
                only_message,
                worker: (messages_max > 1).then(|| {
                    let protocol = if consecutive {
                        Protocol::Http
                    } else {
                        Protocol::Sqs
                    };
                    WorkerInfo::from_address(protocol, messages_max.to_string())
                }),
                tube,
                messages_max,
                bytes_max: 12,
                // Only the longer lease can be provisional.
                timeout: Some(Seconds(if messages_max == 2 { 9 } else { 3 })),
                provisional_after: consecutive.then_some(Timestamp(0)),
                wait: wait.map(Seconds),
                lease,
                idempotency_key,
            }
        },
    );
    let settle = (
        queue(),
        vec((job(), 0..4_u32, disposition()), 1..3),
        any::<bool>(),
    )
        .prop_map(|(tube, items, receipt_handles)| SettleCommand {
            receipt_handles,
            tube,
            items: items
                .into_iter()
                .map(|(job, attempt, disposition)| Settlement {
                    job,
                    attempt,
                    disposition,
                    response: None,
                })
                .collect(),
        });
    let action = prop_oneof![
        any::<bool>().prop_map(|include_in_flight| BulkOperation::Delete { include_in_flight }),
        Just(BulkOperation::Retry),
        Just(BulkOperation::Redrive),
        Just(BulkOperation::Release),
        queue().prop_map(BulkOperation::Move),
    ];
    let bulk = (queue(), vec(job(), 1..4), action).prop_map(|(tube, jobs, action)| BulkCommand {
        tube,
        jobs,
        phase: None,
        cutoff: Cutoff {
            next_job: u64::MAX,
            next_sequence: u64::MAX,
        },
        action,
    });
    let document =
        (0..3_u64, any::<bool>(), option::of(send())).prop_map(|(version, keep, send)| {
            ReplaceDocument {
                kind: DocumentKind::Schedule,
                name: "s".to_owned(),
                version,
                value: keep.then(|| Bytes::from_static(b"{}")),
                send,
            }
        });
    let drop_queue =
        (queue(), option::of(option::of(0..4_u64))).prop_map(|(tube, purge)| DropQueue {
            tube,
            version: None,
            purge: purge.map(|arrivals| Purge { arrivals }),
            spares_failed_jobs: purge.is_none(),
        });
    let beanstalk_command = prop_oneof![
        (queue(), 0..2_u32).prop_map(|(tube, delay)| super::super::fixture::put(
            tube.as_str(),
            1,
            delay,
            2,
            "[12]"
        )),
        (vec(queue(), 1..3), option::of(0..3_u32)).prop_map(|(tubes, timeout)| {
            Command::Reserve {
                tubes,
                timeout: timeout.map(Seconds),
            }
        }),
        job().prop_map(|job| Command::ReserveJob { job }),
        job().prop_map(|job| Command::Delete { job }),
        (job(), 0..2_u32).prop_map(|(job, delay)| Command::Release {
            job,
            priority: Priority(1),
            delay: Seconds(delay),
        }),
        job().prop_map(|job| Command::Bury {
            job,
            priority: Priority(2)
        }),
        job().prop_map(|job| Command::Touch { job }),
        (queue(), 1..3_u32).prop_map(|(tube, bound)| Command::Kick { tube, bound }),
        (queue(), 0..3_u32, any::<bool>()).prop_map(|(tube, delay, lasting)| Command::PauseTube {
            lasting,
            tube,
            delay: Seconds(delay)
        }),
        Just(Command::CancelReserve),
        (1..12_u64, 0..3_usize).prop_map(|(job, kind)| {
            let job = JobId(job);
            let commands = [
                Command::Touch { job },
                Command::Delete { job },
                Command::ReserveJob { job },
            ];
            Command::Claim(Box::new(commands[kind].clone()))
        }),
        Just(Command::Identify(WorkerInfo::from_address(
            Protocol::Beanstalk,
            "::1".to_owned()
        ))),
        (any::<bool>(), 0..3_u64).prop_map(|(lost, seconds)| Command::CloseSession {
            undelivered: UndeliveredJobs::default(),
            lost,
            keep_ms: seconds * 1_000,
            unconfirmed: None,
        }),
    ];
    let beanstalk_command = beanstalk_command.boxed();
    let resumable = (
        beanstalk_command.clone(),
        0..2_u64,
        1..6_u64,
        1..6_u64,
        0..8_u8,
    )
        .prop_map(|(command, key, number, first_unanswered, kind)| {
            let (key, time) = (SessionKey([key, 0]), Timestamp(number * 5_000));
            if kind >= 4 {
                let write = WriteNumber {
                    number,
                    first_unanswered,
                    time,
                };
                return Command::Numbered(Box::new(NumberedCommand {
                    key,
                    write,
                    command,
                }));
            }
            let request = ResumeRequest {
                generation: number,
                first_unanswered,
                time,
                has_jobs: kind & 1 == 1,
                has_hung_up: kind & 2 == 2,
            };
            let worker = WorkerInfo::from_address(Protocol::Beanstalk, "::2".to_owned());
            Command::Resume(Box::new(ResumeCommand {
                key,
                request,
                worker,
            }))
        });
    prop_oneof![
        6 => resumable,
        2 => set.prop_map(|set| Command::SetQueue(Box::new(set))),
        1 => drop_queue.prop_map(|drop_queue| Command::DropQueue(Box::new(drop_queue))),
        5 => send().prop_map(|send| Command::Send(Box::new(send))),
        4 => pull.prop_map(|pull| Command::Pull(Box::new(pull))),
        4 => settle.prop_map(|settle| Command::Settle(Box::new(settle))),
        2 => bulk.prop_map(|bulk| Command::Bulk(Box::new(bulk))),
        1 => document.prop_map(|document| Command::ReplaceDocument(Box::new(document))),
        12 => beanstalk_command,
    ]
}

proptest! {
    #[test]
    fn every_message_is_accounted_for_whatever_happens(
        steps in vec((0..1_500_u64, 0..4_usize, 0..14_u32, command()), 1..120),
        // The number of steps before each upgrade, starting with that to level 3.
        waits in vec(prop_oneof![2 => Just(0), 1 => 0..120_usize], FEATURE_LEVEL as usize - 2),
    ) {
        let (mut fixture, client) = setup_at_level(2);
        let mut sessions = vec![client, fixture.new_session(), fixture.new_session()];
        sessions.push(fixture.new_session_on(super::super::fixture::incarnation(2, 1)));
        fixture.configure_queue(client, "a", two_retries());
        let mut now = 0;
        for (step, (ms, session, event, command)) in steps.into_iter().enumerate() {
            let mut at = 0;
            for (level, wait) in (3..).zip(&waits) {
                at += wait;
                if step == at {
                    // A restore raises the level by editing the rows instead, which must also yield
                    // a valid state.
                    let restored = Machine::load(fixture.machine.rows().map(|mut row| {
                        if let Row::Meta(meta) = &mut row {
                            meta.raise_level(level);
                        }
                        row
                    }));
                    prop_assert_eq!(restored.unwrap().check(), Ok(()));
                    fixture.set(Setting::FeatureLevel(level));
                }
            }
            now += ms;
            fixture.at_ms(now);
            let remote = super::super::fixture::incarnation(2, 1);
            match event {
                0 => fixture.apply_leader_command(LeaderCommand::SuspendIncarnation(remote)),
                1 | 2 => fixture.apply_leader_command(LeaderCommand::ResumeIncarnation(remote)),
                3 => {
                    let revoke = LeaderCommand::RevokeReservations { incarnation: remote, after: Timestamp(now.saturating_sub(500)) };
                    fixture.apply(EntryContent::Leader(vec![revoke]));
                }
                4 => fixture.apply_leader_command(LeaderCommand::RecordFault),
                5 => fixture.apply_leader_command(LeaderCommand::SetLag { incarnation: remote, lag_ms: now % 4 * 400 }),
                6..9 => fixture.apply_leader_command(LeaderCommand::ConfirmHealth(Timestamp(now))),
                9 => fixture.set(Setting::JobsMax(10 + ms / 10)),
                10 => fixture.set(Setting::HistoryBytesMax(ms.saturating_sub(200))),
                11 => fixture.apply_leader_command(LeaderCommand::RecordQueueFault(name("a"))),
                12 => fixture.set(Setting::DefaultMessagesMax(ms % 8)),
                13 => fixture.apply_leader_command(LeaderCommand::EndOutage),
                _ => {}
            }
            // `submit` runs `Machine::check` after the entry.
            fixture.submit(sessions[session], command);
        }
    }
}

proptest! {
    #[test]
    fn every_delivery_is_recorded_once_however_it_ends(
        steps in vec((0..1_500_u64, 0..3_usize, 0..10_u32, command()), 1..120),
    ) {
        let (mut fixture, client) = setup();
        let sessions = [client, fixture.new_session(), fixture.new_session()];
        let history = Some(Seconds(86_400));
        for queue in ["a", "b", "c"] {
            fixture.configure_queue(client, queue, Policy { history, ..two_retries() });
        }
        let (mut now, mut recorded) = (0, std::collections::BTreeSet::new());
        for (ms, session, event, mut command) in steps {
            match &mut command {
                Command::DropQueue(_) => continue,
                Command::SetQueue(set) => set.policy.history = history,
                _ => {}
            }
            now += ms;
            fixture.at_ms(now);
            match event {
                0 => fixture.apply_leader_command(LeaderCommand::RecordFault),
                1 => {
                    let after = Timestamp(now.saturating_sub(2_000));
                    fixture.apply(EntryContent::Leader(vec![LeaderCommand::RevokeReservations { incarnation: client.incarnation, after }]));
                }
                2..4 => fixture.apply_leader_command(LeaderCommand::ConfirmHealth(Timestamp(now))),
                _ => drop(fixture.submit(sessions[session], command)),
            }
            for record in fixture.records() {
                let delivery = record.attempt.filter(|attempt| !attempt.outcome.is_event());
                let attempt = delivery.map(|attempt| (record.job, attempt.number));
                prop_assert!(attempt.is_none_or(|attempt| recorded.insert(attempt)));
            }
            let delivered: u64 = ["a", "b", "c"].map(|queue| fixture.totals(queue).delivered).iter().sum();
            prop_assert_eq!(recorded.len() as u64 + fixture.machine.server().reserved, delivered);
        }
    }
}

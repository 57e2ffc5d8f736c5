//! Anything in any order. After every entry the machine is the one that its rows make, nobody waits
//! beside a message that is offered, and every message is accounted for ([`Machine::check`]).
//!
//! [`Machine::check`]: trellis_queue::Machine::check

use proptest::{collection::vec, option, prelude::*};
use trellis_queue::{
    Content, LeaderCommand, Machine, Protocol, Row, WorkerInfo,
    managed::{
        Dedup, DedupMode, DocumentKind, Exhausted, Imported, ImportedDeath, PerKey, Purge, Rate,
        Reason, ReplaceDocument, Request,
    },
};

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
    let keys = (option::of(1..3_u32), any::<bool>(), any::<bool>());
    let ends = (
        option::of(0..3_u32),
        option::of(queue()),
        option::of(any::<bool>()),
        prop::bool::weighted(0.1),
    );
    let history = (option::weighted(0.7, 1..20_u32), option::of(100..2_000_u64));
    (limits, keys, ends, history).prop_map(|(limits, keys, ends, history)| Policy {
        history: history.0.map(Seconds),
        history_bytes: history.1,
        max_retries: ends.0,
        retry_delay: Seconds(1),
        dead_letter_queue: ends.1,
        exhausted: ends.2.map(|bury| match bury {
            true => Exhausted::Bury,
            false => Exhausted::Drop,
        }),
        closed: ends.3,
        messages_max: limits.0.map(|most| most * 4),
        concurrency: limits.1,
        rate: limits.2.map(|(starts, burst)| Rate {
            starts,
            per: Seconds(1),
            burst,
        }),
        retention: limits.3.map(Seconds),
        per_key: PerKey {
            concurrency: keys.0,
            ordered: keys.1,
            fair: keys.2,
        },
        ..Policy::default()
    })
}

fn order() -> impl Strategy<Value = Order> {
    prop::sample::select(vec![Order::Own, Order::Back, Order::Front])
}

fn a_message() -> impl Strategy<Value = Message> {
    let mode = prop::sample::select(vec![
        DedupMode::Window,
        DedupMode::UntilStarted,
        DedupMode::UntilDone,
        DedupMode::FullWindow,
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
        order(),
        key,
        dedup,
        imported(),
        0..6_u32,
        any::<bool>(),
    )
        .prop_map(
            |(priority, delay, order, key, dedup, imported, trailer_bytes, in_turn)| Message {
                trailer_bytes,
                in_turn,
                ttr: in_turn.then_some(Seconds(2)),
                imported,
                priority: Priority(priority),
                delay_ms: delay.saturating_sub(2_000),
                order,
                key: key.map(str::to_owned),
                dedup,
                ..message("body")
            },
        )
}

fn imported() -> impl Strategy<Value = Option<Box<Imported>>> {
    let state =
        (0..3_u32, any::<bool>(), option::of(queue())).prop_map(|(failures, buried, source)| {
            Box::new(Imported {
                failures,
                attempts: failures,
                buried,
                death: source.map(|queue| ImportedDeath {
                    queue,
                    reason: Reason::Retries,
                    age_ms: 9,
                    failures,
                }),
                ..Imported::default()
            })
        });
    option::weighted(0.2, state)
}

fn request() -> impl Strategy<Value = Option<Request>> {
    option::weighted(0.3, (0..3_u64, option::of(2..4_u64), 0..2_u64)).prop_map(|request| {
        request.map(|(hash, caller, fingerprint)| Request {
            hash: [hash, 1],
            scoped: caller.map(|caller| [hash, caller]),
            fingerprint,
        })
    })
}

fn send() -> impl Strategy<Value = Send> {
    (queue(), request(), vec(a_message(), 1..4)).prop_map(|(tube, request, messages)| Send {
        tube,
        request,
        messages,
    })
}

fn end() -> impl Strategy<Value = End> {
    let error = || "why".to_owned();
    prop_oneof![
        Just(End::Done),
        (0..2_000_u64).prop_map(move |delay_ms| End::Fail {
            delay_ms,
            error: error()
        }),
        (order(), option::of(0..3_u32)).prop_map(|(order, priority)| End::Release {
            delay_ms: 0,
            order,
            priority: priority.map(Priority)
        }),
        (0..5_u32).prop_map(|seconds| End::Extend(Seconds(seconds))),
        Just(End::Dead { error: error() }),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    let set = (queue(), policy()).prop_map(|(tube, policy)| SetQueue {
        tube,
        version: None,
        policy,
        salt: 3,
        notes: Bytes::new(),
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
    let pull = pull.prop_map(|(tube, max, wait, lease, request, only, runs)| Pull {
        runs,
        only,
        worker: (max > 1).then(|| WorkerInfo::at(Protocol::Http, max.to_string())),
        tube,
        max,
        bytes_max: 12,
        timeout: Some(Seconds(3)),
        wait: wait.map(Seconds),
        lease,
        request,
    });
    let settle = (queue(), vec((job(), 0..4_u32, end()), 1..3)).prop_map(|(tube, items)| Settle {
        tube,
        items: items
            .into_iter()
            .map(|(job, attempt, end)| Settling {
                job,
                attempt,
                end,
                response: None,
            })
            .collect(),
    });
    let action = prop_oneof![
        any::<bool>().prop_map(|held| Action::Delete { held }),
        Just(Action::Retry),
        Just(Action::Redrive),
        queue().prop_map(Action::Move),
    ];
    let act = (queue(), vec(job(), 1..4), action).prop_map(|(tube, jobs, action)| Act {
        tube,
        jobs,
        phase: None,
        before: Before {
            job: u64::MAX,
            sequence: u64::MAX,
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
    let drop = (queue(), option::of(option::of(0..4_u64))).prop_map(|(tube, purge)| DropQueue {
        tube,
        version: None,
        purge: purge.map(|arrivals| Purge { arrivals }),
    });
    let plain = prop_oneof![
        (queue(), 0..2_u32).prop_map(|(tube, delay)| super::super::story::put(
            tube.as_str(),
            1,
            delay,
            2,
            "body"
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
        (queue(), 0..3_u32).prop_map(|(tube, delay)| Command::PauseTube {
            tube,
            delay: Seconds(delay)
        }),
        Just(Command::EndWait),
        (1..12_u64, 0..3_usize).prop_map(|(job, kind)| {
            let job = JobId(job);
            let commands = [
                Command::Touch { job },
                Command::Delete { job },
                Command::ReserveJob { job },
            ];
            Command::Claim(Box::new(commands[kind].clone()))
        }),
        Just(Command::Identify(WorkerInfo::at(
            Protocol::Beanstalk,
            "::1".to_owned()
        ))),
        (any::<bool>(), 0..3_u64).prop_map(|(lost, seconds)| Command::CloseSession {
            unseen: Unseen::default(),
            lost,
            keep_ms: seconds * 1_000,
        }),
    ];
    prop_oneof![
        2 => set.prop_map(|set| Command::SetQueue(Box::new(set))),
        1 => drop.prop_map(|drop| Command::DropQueue(Box::new(drop))),
        5 => send().prop_map(|send| Command::Send(Box::new(send))),
        4 => pull.prop_map(|pull| Command::Pull(Box::new(pull))),
        4 => settle.prop_map(|settle| Command::Settle(Box::new(settle))),
        2 => act.prop_map(|act| Command::Act(Box::new(act))),
        1 => document.prop_map(|document| Command::ReplaceDocument(Box::new(document))),
        12 => plain,
    ]
}

proptest! {
    #[test]
    fn every_message_is_accounted_for_whatever_happens(
        steps in vec((0..1_500_u64, 0..4_usize, 0..14_u32, command()), 1..120),
        upgrade_at in prop_oneof![Just(0), 0..120_usize],
        steps_at_level_3 in prop_oneof![Just(0), 0..120_usize],
    ) {
        let (mut story, ann) = cluster_at(2);
        let mut people = vec![ann, story.person(), story.person()];
        people.push(story.person_at(super::super::story::origin(2, 1)));
        story.queue(ann, "a", twice());
        let mut now = 0;
        for (step, (ms, who, whim, command)) in steps.into_iter().enumerate() {
            for (level, at) in [(3, upgrade_at), (4, upgrade_at + steps_at_level_3)] {
                if step == at {
                    // A restore raises the level in the image instead.
                    let restored = Machine::load(story.machine.rows().map(|mut row| {
                        if let Row::Meta(meta) = &mut row {
                            meta.raise_level(level);
                        }
                        row
                    }));
                    prop_assert_eq!(restored.unwrap().check(), Ok(()));
                    story.set(Setting::FeatureLevel(level));
                }
            }
            now += ms;
            story.at_ms(now);
            let far = super::super::story::origin(2, 1);
            match whim {
                0 => story.leader(LeaderCommand::SuspendOrigin(far)),
                1 | 2 => story.leader(LeaderCommand::ResumeOrigin(far)),
                3 => {
                    let took = LeaderCommand::TakeBack { origin: far, after: Timestamp(now.saturating_sub(500)) };
                    story.apply(Content::Leader(vec![took]));
                }
                4 => story.leader(LeaderCommand::RecordFault),
                5..9 => story.leader(LeaderCommand::ConfirmHealth(Timestamp(now))),
                9 => story.set(Setting::JobsMax(10 + ms / 10)),
                10 => story.set(Setting::ArchiveBytesMax(ms.saturating_sub(200))),
                11 => story.leader(LeaderCommand::RecordQueueFault(name("a"))),
                _ => {}
            }
            // `says` asserts the machine's own check after every entry.
            story.says(people[who], command);
        }
    }
}

proptest! {
    #[test]
    fn every_delivery_is_recorded_once_however_it_ends(
        steps in vec((0..1_500_u64, 0..3_usize, 0..10_u32, command()), 1..120),
    ) {
        let (mut story, ann) = cluster();
        let people = [ann, story.person(), story.person()];
        let history = Some(Seconds(86_400));
        for queue in ["a", "b", "c"] {
            story.queue(ann, queue, Policy { history, ..twice() });
        }
        let (mut now, mut recorded) = (0, std::collections::BTreeSet::new());
        for (ms, who, whim, mut command) in steps {
            match &mut command {
                Command::DropQueue(_) => continue,
                Command::SetQueue(set) => set.policy.history = history,
                _ => {}
            }
            now += ms;
            story.at_ms(now);
            match whim {
                0 => story.leader(LeaderCommand::RecordFault),
                1 => {
                    let after = Timestamp(now.saturating_sub(2_000));
                    story.apply(Content::Leader(vec![LeaderCommand::TakeBack { origin: ann.origin, after }]));
                }
                2..4 => story.leader(LeaderCommand::ConfirmHealth(Timestamp(now))),
                _ => drop(story.says(people[who], command)),
            }
            for record in story.records() {
                let attempt = record.attempt.map(|attempt| (record.job, attempt.number));
                prop_assert!(attempt.is_none_or(|attempt| recorded.insert(attempt)));
            }
            let delivered: u64 = ["a", "b", "c"].map(|queue| story.totals(queue).delivered).iter().sum();
            prop_assert_eq!(recorded.len() as u64 + story.machine.server().reserved, delivered);
        }
    }
}

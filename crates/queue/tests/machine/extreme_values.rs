//! A property test with extreme numbers, such as 0 and `u64::MAX`. The state machine must not panic
//! or break its invariants.

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::select};
use trellis_queue::{
    Batch, BatchItem, Command, Entry, EntryContent, Feature, LeaderCommand, Machine,
    UnconfirmedJobs, UndeliveredJobs,
};
use trellis_types::{
    ConnectionId, Epoch, IncarnationId, JobId, NodeId, Priority, Seconds, SessionId, Timestamp,
    TubeName,
};

use crate::random;

fn extreme_u64() -> impl Strategy<Value = u64> {
    prop_oneof![4 => 0..4_u64, 1 => select(vec![1 << 44, u64::MAX - 1, u64::MAX]), 1 => any::<u64>()]
}

fn seconds() -> impl Strategy<Value = Seconds> {
    prop_oneof![0..3_u32, Just(u32::MAX), any::<u32>()].prop_map(Seconds)
}

fn incarnation() -> impl Strategy<Value = IncarnationId> {
    (extreme_u64(), extreme_u64()).prop_map(|(node, epoch)| IncarnationId {
        node: NodeId(node),
        epoch: Epoch(epoch),
    })
}

fn tube() -> impl Strategy<Value = TubeName> {
    select(random::tubes())
}

fn command() -> impl Strategy<Value = Command> {
    let job = || extreme_u64().prop_map(JobId);
    prop_oneof![
        (tube(), any::<u32>(), seconds(), seconds()).prop_map(|(tube, priority, delay, ttr)| {
            let (priority, body) = (Priority(priority), Bytes::from_static(b"soup"));
            Command::Put {
                tube,
                priority,
                delay,
                ttr,
                body,
            }
        }),
        (vec(tube(), 0..3), proptest::option::of(seconds()))
            .prop_map(|(tubes, timeout)| Command::Reserve { tubes, timeout }),
        job().prop_map(|job| Command::ReserveJob { job }),
        (job(), any::<u32>(), seconds()).prop_map(|(job, priority, delay)| {
            Command::Release {
                job,
                priority: Priority(priority),
                delay,
            }
        }),
        job().prop_map(|job| Command::Bury {
            job,
            priority: Priority(u32::MAX)
        }),
        job().prop_map(|job| Command::Touch { job }),
        job().prop_map(|job| Command::Delete { job }),
        job().prop_map(|job| Command::KickJob { job }),
        (tube(), any::<u32>(), any::<bool>()).prop_map(|(tube, bound, delayed)| {
            Command::KickChunk {
                tube,
                bound,
                delayed,
            }
        }),
        (tube(), any::<u32>()).prop_map(|(tube, bound)| Command::Kick { tube, bound }),
        (tube(), seconds()).prop_map(|(tube, delay)| Command::PauseTube {
            lasting: false,
            tube,
            delay
        }),
        (
            any::<Option<u64>>(),
            vec(any::<u64>().prop_map(JobId), 0..3),
            any::<bool>(),
            extreme_u64(),
            unconfirmed()
        )
            .prop_map(|(from_sequence, jobs, lost, keep_ms, unconfirmed)| {
                Command::CloseSession {
                    undelivered: UndeliveredJobs {
                        from_sequence,
                        jobs,
                    },
                    lost,
                    keep_ms,
                    unconfirmed,
                }
            }),
        job().prop_map(|job| Command::Claim(Box::new(Command::Touch { job }))),
        Just(Command::Claim(Box::new(Command::CancelReserve))),
        Just(Command::CancelReserve),
    ]
}

fn unconfirmed() -> impl Strategy<Value = Option<UnconfirmedJobs>> {
    let jobs =
        (extreme_u64(), extreme_u64()).prop_map(|(from_sequence, keep_ms)| UnconfirmedJobs {
            from_sequence,
            keep_ms,
        });
    proptest::option::of(jobs)
}

fn content() -> impl Strategy<Value = EntryContent> {
    let item = (extreme_u64(), command()).prop_map(|(connection, command)| BatchItem {
        connection: ConnectionId(connection),
        command,
    });
    let seq = prop_oneof![9 => Just(None), 1 => extreme_u64().prop_map(Some)];
    let batch = (incarnation(), seq, vec(item, 0..6)).prop_map(|(incarnation, seq, items)| {
        // 0 is a placeholder, which the test replaces with the next valid sequence number.
        Batch {
            incarnation,
            seq: seq.unwrap_or(0),
            items,
        }
    });
    let leader_command = prop_oneof![
        3 => incarnation().prop_map(LeaderCommand::OpenIncarnation),
        1 => incarnation().prop_map(LeaderCommand::SuspendIncarnation),
        1 => incarnation().prop_map(LeaderCommand::ResumeIncarnation),
        1 => (incarnation(), extreme_u64()).prop_map(|(incarnation, lag_ms)| LeaderCommand::SetLag { incarnation, lag_ms }),
        1 => incarnation().prop_map(LeaderCommand::ExpireIncarnation),
        1 => (incarnation(), extreme_u64(), unconfirmed()).prop_map(|(incarnation, until, unconfirmed)| LeaderCommand::OrphanReservations { incarnation, until: Timestamp(until), unconfirmed }),
        1 => Just(LeaderCommand::EndOutage),
        1 => Just(LeaderCommand::Set(trellis_queue::Setting::FeatureLevel(trellis_queue::FEATURE_LEVEL))),
        1 => (100..=u64::MAX).prop_map(|node| LeaderCommand::RetireNode(NodeId(node))),
    ];
    prop_oneof![
        3 => vec(batch, 1..3).prop_map(EntryContent::Batches),
        1 => vec(leader_command, 1..3).prop_map(EntryContent::Leader),
    ]
}

proptest! {
    #[test]
    fn extreme_values_keep_the_invariants(
        level in random::level(),
        script in vec((extreme_u64(), content()), 1..40),
    ) {
        let mut machine = Machine::new();
        machine.apply(&random::raise_level(level));
        machine.apply(&random::open_incarnations());
        for (timestamp, mut content) in script {
            if let EntryContent::Batches(batches) = &mut content {
                for batch in batches.iter_mut().filter(|batch| batch.seq == 0) {
                    // Make most batches valid, so that their commands are executed.
                    if let Some(view) = machine.incarnations().find(|view| view.open.is_some()) {
                        batch.incarnation = view.open.unwrap_or(batch.incarnation);
                        batch.seq = view.last_seq.saturating_add(1);
                    }
                }
            }
            if let EntryContent::Leader(commands) = &mut content
                && !machine.has(Feature::ReservedIncarnation)
            {
                let reserved = LeaderCommand::OpenIncarnation(SessionId::ORPHAN.incarnation);
                commands.retain(|command| *command != reserved);
            }
            machine.apply(&Entry { timestamp: Timestamp(timestamp), content });
            prop_assert_eq!(machine.check(), Ok(()));
            for row in machine.rows() {
                prop_assert_eq!(machine.row(row.key()), Some(row));
            }
            let _ = (machine.next_due(), machine.server());
        }
    }
}

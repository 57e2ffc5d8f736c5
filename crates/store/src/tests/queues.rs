//! Tests that the rows of managed queues survive a restart, and that those of short-lived messages
//! are not written.

use trellis_queue::{
    Command, EntryContent, LeaderCommand, Setting,
    managed::{
        BulkCommand, BulkOperation, Dedup, DedupMode, Disposition, Message, PerKeyPolicy, Policy,
        PullCommand, QueuePosition, SendCommand, SetQueue, SettleCommand, Settlement,
    },
};
use trellis_types::{JobId, Priority, Seconds, TubeName};

use super::replica::*;
use super::*;

fn mail() -> TubeName {
    TubeName::parse(b"mail").unwrap()
}

fn send(key: &str) -> Command {
    Command::Send(Box::new(SendCommand {
        tube: mail(),
        idempotency_key: None,
        messages: vec![Message {
            body: "hello".into(),
            priority: Priority(0),
            delay_ms: 0,
            position: QueuePosition::Default,
            key: Some(key.to_owned()),
            labels: vec![("kind".to_owned(), "welcome".to_owned())],
            dedup: Some(Dedup {
                hash: [key.len() as u64, 1],
                mode: DedupMode::UntilDone,
                window_ms: 0,
            }),
            imported: None,
            trailer_bytes: 0,
            keeps_key_order: false,
            is_copy: false,
            resolves: None,
            ttr: None,
        }],
    }))
}

fn pull(messages_max: u32) -> Command {
    Command::Pull(Box::new(PullCommand {
        tube: mail(),
        messages_max,
        bytes_max: 1_000,
        timeout: None,
        wait: Some(Seconds(0)),
        lease: true,
        idempotency_key: None,
        provisional_after: None,
        only_message: None,
        consecutive: false,
        worker: None,
    }))
}

fn settle(job: u64, disposition: Disposition) -> Command {
    Command::Settle(Box::new(SettleCommand {
        tube: mail(),
        items: vec![Settlement {
            response: None,
            job: JobId(job),
            attempt: 1,
            disposition,
        }],
        receipt_handles: false,
    }))
}

/// Returns a node with a queue whose message groups are ordered and served fairly.
fn replica_with_queue(dir: &TestDir) -> Replica {
    let mut node = Replica::new(dir);
    node.apply(&trellis_queue::Entry {
        timestamp: Timestamp(2),
        content: EntryContent::Leader(vec![LeaderCommand::Set(Setting::FeatureLevel(2))]),
    });
    let policy = Policy {
        per_key: PerKeyPolicy {
            ordered: true,
            fair: true,
            ..PerKeyPolicy::default()
        },
        ..Policy::default()
    };
    node.apply_commands(vec![Command::SetQueue(Box::new(SetQueue {
        tube: mail(),
        version: None,
        policy,
        salt: 3,
        queues_max: None,
        annotations: "{}".into(),
    }))]);
    node
}

#[test]
fn a_queue_and_its_message_attributes_survive_a_restart() {
    let dir = TestDir::new();
    let mut node = replica_with_queue(&dir);
    node.apply_commands(vec![send("a"), send("a"), send("bb"), send("ccc")]);
    node.write_all();
    let fail = Disposition::Fail {
        delay_ms: 0,
        error: "no such address".to_owned(),
    };
    node.apply_commands(vec![pull(2), settle(1, fail)]);
    node.write_all();
    let digest = node.machine.digest();
    drop(node);
    let node = Replica::load(dir.open());
    assert_eq!(node.machine.digest(), digest);
    assert_eq!(node.machine.check(), Ok(()));
}

#[test]
fn deleted_messages_stay_deleted_after_a_restart() {
    let dir = TestDir::new();
    let mut node = replica_with_queue(&dir);
    node.apply_commands(vec![send("a"), send("bb"), send("ccc"), pull(1)]);
    node.write_all();
    let delete_all = BulkCommand {
        tube: mail(),
        jobs: (1..9).map(JobId).collect(),
        phase: None,
        cutoff: node.machine.cutoff(),
        action: BulkOperation::Delete {
            include_in_flight: true,
        },
    };
    node.apply_commands(vec![Command::Bulk(Box::new(delete_all))]);
    node.write_all();
    let digest = node.machine.digest();
    drop(node);
    let node = Replica::load(dir.open());
    assert_eq!(node.machine.digest(), digest);
    assert_eq!(node.machine.server().job_bytes, 0);
}

#[test]
fn rows_of_short_lived_messages_are_not_written() {
    let dir = TestDir::with(|options| {
        options.state.window_duration = Duration::from_secs(3600);
    });
    let mut node = replica_with_queue(&dir);
    node.write_all();
    let before = node.store.state.metrics().rows.get();
    for job in 1..=50 {
        node.apply_commands(vec![send("a"), pull(1), settle(job, Disposition::Ack)]);
    }
    node.write_all();
    let rows = node.store.state.metrics().rows.get() - before;
    // The limit allows for the meta row, the incarnation, the tube and its counters. The
    // deduplication record adds a deletion, because the store does not track whether it was
    // written.
    assert!(rows <= 8, "{rows} rows");
}

//! What only managed queues have comes back from the disk, and what was short-lived never gets there.

use trellis_queue::{
    Command, Content, LeaderCommand, Setting,
    managed::{
        Act, Action, Dedup, DedupMode, End, Message, Order, PerKey, Policy, Pull, Send, SetQueue,
        Settle, Settling,
    },
};
use trellis_types::{JobId, Priority, Seconds, TubeName};

use super::replica::*;
use super::*;

fn mail() -> TubeName {
    TubeName::parse(b"mail").unwrap()
}

fn send(key: &str) -> Command {
    Command::Send(Box::new(Send {
        tube: mail(),
        request: None,
        messages: vec![Message {
            body: "hello".into(),
            priority: Priority(0),
            delay_ms: 0,
            order: Order::Own,
            key: Some(key.to_owned()),
            labels: vec![("kind".to_owned(), "welcome".to_owned())],
            dedup: Some(Dedup {
                hash: [key.len() as u64, 1],
                mode: DedupMode::UntilDone,
                window_ms: 0,
            }),
            imported: None,
            trailer_bytes: 0,
            in_turn: false,
            ttr: None,
        }],
    }))
}

fn pull(max: u32) -> Command {
    Command::Pull(Box::new(Pull {
        tube: mail(),
        max,
        bytes_max: 1_000,
        timeout: None,
        wait: Some(Seconds(0)),
        lease: true,
        request: None,
        only: None,
        runs: false,
        worker: None,
    }))
}

fn settle(job: u64, end: End) -> Command {
    Command::Settle(Box::new(Settle {
        tube: mail(),
        items: vec![Settling {
            response: None,
            job: JobId(job),
            attempt: 1,
            end,
        }],
    }))
}

/// With a queue in which keys are in order and take turns.
fn with_a_queue(folder: &Folder) -> Replica {
    let mut node = Replica::new(folder);
    node.apply(&trellis_queue::Entry {
        at: Timestamp(2),
        content: Content::Leader(vec![LeaderCommand::Set(Setting::FeatureLevel(2))]),
    });
    let policy = Policy {
        per_key: PerKey {
            concurrency: None,
            ordered: true,
            fair: true,
        },
        ..Policy::default()
    };
    node.tell(vec![Command::SetQueue(Box::new(SetQueue {
        tube: mail(),
        version: None,
        policy,
        salt: 3,
        notes: "{}".into(),
    }))]);
    node
}

#[test]
fn a_queue_and_all_that_is_special_about_its_messages_come_back() {
    let folder = Folder::new();
    let mut node = with_a_queue(&folder);
    node.tell(vec![send("a"), send("a"), send("bb"), send("ccc")]);
    node.settle();
    let fail = End::Fail {
        delay_ms: 0,
        error: "no such address".to_owned(),
    };
    node.tell(vec![pull(2), settle(1, fail)]);
    node.settle();
    let digest = node.machine.digest();
    drop(node);
    let node = Replica::load(folder.open());
    assert_eq!(node.machine.digest(), digest);
    assert_eq!(node.machine.check(), Ok(()));
}

#[test]
fn what_goes_from_a_queue_is_gone_after_a_restart_too() {
    let folder = Folder::new();
    let mut node = with_a_queue(&folder);
    node.tell(vec![send("a"), send("bb"), send("ccc"), pull(1)]);
    node.settle();
    let all = Act {
        tube: mail(),
        jobs: (1..9).map(JobId).collect(),
        phase: None,
        before: node.machine.before(),
        action: Action::Delete { held: true },
    };
    node.tell(vec![Command::Act(Box::new(all))]);
    node.settle();
    let digest = node.machine.digest();
    drop(node);
    let node = Replica::load(folder.open());
    assert_eq!(node.machine.digest(), digest);
    assert_eq!(node.machine.server().job_bytes, 0);
}

#[test]
fn what_was_special_about_a_short_life_never_touches_the_disk() {
    let folder = Folder::with(|options| {
        options.state.window = Duration::from_secs(3600);
    });
    let mut node = with_a_queue(&folder);
    node.settle();
    let before = node.opened.state.metrics().rows.get();
    for job in 1..=50 {
        node.tell(vec![send("a"), pull(1), settle(job, End::Done)]);
    }
    node.settle();
    let rows = node.opened.state.metrics().rows.get() - before;
    // Meta, origin, tube and counters; each memo is deleted by name, for nobody knows what the disk has.
    assert!(rows <= 8, "{rows} rows");
}

//! Managed queues on three nodes, for doors whose clients have no connection.

#[path = "support/cluster.rs"]
mod cluster;

use bytes::Bytes;
use cluster::{Cluster, RESERVE, eventually, tube};
use trellis_node::{Answer, Core, Delivered, Unanswered};
use trellis_queue::{
    Command, LeaderCommand, Setting,
    managed::{
        End, Message, Order, Policy, Pull, Request, Send, Sent, SetQueue, Settle, Settled,
        Settling, Told,
    },
};
use trellis_types::{Priority, Seconds};
use trellis_wire::beanstalk;

/// With a queue `mail` that forgives one failure, at once.
async fn with_a_queue() -> Cluster {
    let cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let level = LeaderCommand::Set(Setting::FeatureLevel(2));
    let raised = cluster.node(leader).core.propose(vec![level]).await;
    raised.expect("it leads");
    let policy = Policy {
        max_retries: Some(1),
        retry_delay: Seconds(0),
        ..Policy::default()
    };
    let set = SetQueue {
        tube: tube("mail"),
        version: None,
        policy,
        salt: 1,
        notes: Bytes::new(),
    };
    let set = Command::SetQueue(Box::new(set));
    let told = cluster.node(1).core.ask(set).await.expect("a majority");
    assert!(matches!(told, Answer::Told(told) if matches!(*told, Told::Set { .. })));
    cluster
}

fn send(body: &'static str) -> Command {
    let message = Message {
        body: Bytes::from_static(body.as_bytes()),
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
    Command::Send(Box::new(Send {
        tube: tube("mail"),
        request: None,
        messages: vec![message],
    }))
}

fn pull(wait: u32, request: Option<u64>) -> Command {
    Command::Pull(Box::new(Pull {
        tube: tube("mail"),
        max: 10,
        bytes_max: 1_000,
        timeout: None,
        wait: Some(Seconds(wait)),
        lease: true,
        request: request.map(|name| Request {
            hash: [name, name],
            scoped: None,
            fingerprint: 0,
        }),
        only: None,
        runs: false,
        worker: None,
    }))
}

async fn sends(core: &Core, body: &'static str) {
    let Ok(Answer::Told(told)) = core.ask(send(body)).await else {
        panic!("not sent")
    };
    assert!(matches!(&*told, Told::Sent(sent) if matches!(sent[..], [Sent::New(_)])));
}

async fn pulls(core: &Core, wait: u32, request: Option<u64>) -> Vec<Delivered> {
    match core.ask(pull(wait, request)).await {
        Ok(Answer::Pulled(pulled)) => pulled,
        other => panic!("not pulled: {other:?}"),
    }
}

async fn settles(core: &Core, delivered: &Delivered, end: End) -> Settled {
    let item = Settling {
        response: None,
        job: delivered.message.job,
        attempt: delivered.message.attempt,
        end,
    };
    let settle = Settle {
        tube: tube("mail"),
        items: vec![item],
    };
    match core.ask(Command::Settle(Box::new(settle))).await {
        Ok(Answer::Told(told)) => match *told {
            Told::Settled(settled) => settled[0],
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_sent_pulled_and_settled_on_three_different_nodes() {
    let mut cluster = with_a_queue().await;
    let core = |id: u64| cluster.node(id).core.clone();
    let (first, second, third) = (core(1), core(2), core(3));
    let waits = tokio::spawn(async move { pulls(&second, 20, None).await });
    eventually("wait", || match cluster.look(1, |m| m.server().waiting) {
        1 => Ok(()),
        count => Err(format!("{count} wait")),
    })
    .await;
    sends(&first, "hello").await;
    let pulled = waits.await.expect("it ends");
    assert_eq!(pulled[0].body.read().expect("it is there"), "hello");
    assert_eq!(settles(&third, &pulled[0], End::Done).await, Settled::Done);
    assert!(pulls(&first, 0, None).await.is_empty());
    cluster.agree().await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_outlives_the_node_it_was_given_on_and_a_repeated_pull_finds_it() {
    let mut cluster = with_a_queue().await;
    let dies = cluster.leader().await;
    let stays = cluster.follower().await;
    sends(&cluster.node(dies).core, "hello").await;
    let first = pulls(&cluster.node(dies).core, 0, Some(7)).await;
    cluster.kill(dies).await;
    cluster.leader_other_than(dies).await;
    let core = cluster.node(stays).core.clone();
    let again = pulls(&core, 0, Some(7)).await;
    assert_eq!(again.len(), 1);
    assert!(again[0].replayed);
    assert_eq!(again[0].message.attempt, first[0].message.attempt);
    assert_eq!(settles(&core, &first[0], End::Done).await, Settled::Done);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_goes_away_while_he_waits_takes_no_message_along() {
    let mut cluster = with_a_queue().await;
    let core = cluster.node(2).core.clone();
    for _ in 0..20 {
        let asking = core.clone();
        let waits = tokio::spawn(async move { pulls(&asking, 20, None).await });
        eventually("wait", || match cluster.look(1, |m| m.server().waiting) {
            1 => Ok(()),
            count => Err(format!("{count} wait")),
        })
        .await;
        // At the same moment as the message comes.
        let sent = sends(&cluster.node(1).core, "hello");
        waits.abort();
        sent.await;
        let pulled = pulls(&core, 20, None).await;
        assert_eq!(pulled.len(), 1, "nobody else may have it");
        assert_eq!(pulled[0].message.failures, 0);
        settles(&core, &pulled[0], End::Done).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_worker_and_a_leasing_one_share_a_queue() {
    let mut cluster = with_a_queue().await;
    let core = cluster.node(1).core.clone();
    let bob = cluster.client(2);
    bob.asks(beanstalk::Request::Watch(tube("mail"))).await;
    sends(&core, "hello").await;
    assert_eq!(bob.asks(RESERVE).await, "reserved 1 hello");
    assert!(pulls(&core, 0, None).await.is_empty());
    // His connection breaks: that is a failure, the first of two.
    drop(bob);
    let pulled = pulls(&core, 20, None).await;
    assert_eq!(pulled[0].message.failures, 1);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_one_is_told_that_nothing_was_done_or_that_nobody_knows() {
    let mut cluster = with_a_queue().await;
    let core = cluster.node(1).core.clone();
    cluster.freeze();
    let told = core.ask(send("hello")).await;
    let told = told.expect_err("nobody could take it");
    assert!(
        matches!(told, Unanswered::NoMajority | Unanswered::Unknown),
        "{told:?}"
    );
    cluster.end().await;
}

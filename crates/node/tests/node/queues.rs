//! Tests of managed queues on three nodes, through the interface for callers without a connection.

use std::time::Duration;

use bytes::Bytes;
use trellis_harness::{
    client::{RESERVE, tube},
    data_planes::{Cluster, eventually},
};
use trellis_node::{DataPlane, DeliveredMessage, SessionReply, SubmitError};
use trellis_queue::{
    Command, LeaderCommand, Setting,
    managed::{
        Disposition, IdempotencyKey, ManagedReply, Message, Policy, PullCommand, SendCommand,
        SendOutcome, SetQueue, SettleCommand, SettleOutcome, Settlement,
    },
};
use trellis_types::{Priority, Seconds};
use trellis_wire::beanstalk;

async fn cluster_with_queue() -> Cluster {
    with_queue(Cluster::new(3).await).await
}

/// Creates a queue `mail` that retries a failed message once, without a delay.
async fn with_queue(cluster: Cluster) -> Cluster {
    let leader = cluster.leader().await;
    let level = LeaderCommand::Set(Setting::FeatureLevel(trellis_queue::FEATURE_LEVEL));
    let raised = cluster.node(leader).data_plane.propose(vec![level]).await;
    raised.expect("the node is the leader");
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
        queues_max: None,
        annotations: Bytes::new(),
    };
    let set = Command::SetQueue(Box::new(set));
    let reply = cluster
        .node(1)
        .data_plane
        .submit(set)
        .await
        .expect("a majority");
    assert!(
        matches!(reply, SessionReply::Managed(reply) if matches!(*reply, ManagedReply::QueueSet { .. }))
    );
    cluster
}

fn send(body: &'static str) -> Command {
    let message = Message::new(Bytes::from_static(body.as_bytes()), Priority(0), 0);
    Command::Send(Box::new(SendCommand {
        tube: tube("mail"),
        idempotency_key: None,
        messages: vec![message],
    }))
}

fn pull(wait: u32, key: Option<u64>) -> Command {
    Command::Pull(Box::new(PullCommand {
        tube: tube("mail"),
        messages_max: 10,
        bytes_max: 1_000,
        timeout: None,
        wait: Some(Seconds(wait)),
        lease: true,
        idempotency_key: key.map(|name| IdempotencyKey {
            hash: [name, name],
            scoped_hash: None,
            fingerprint: 0,
        }),
        provisional_after: None,
        only_message: None,
        consecutive: false,
        worker: None,
    }))
}

async fn send_message(data_plane: &DataPlane, body: &'static str) {
    let Ok(SessionReply::Managed(reply)) = data_plane.submit(send(body)).await else {
        panic!("not sent")
    };
    assert!(
        matches!(&*reply, ManagedReply::Sent(sent) if matches!(sent[..], [SendOutcome::New(_)]))
    );
}

async fn pull_messages(
    data_plane: &DataPlane,
    wait: u32,
    key: Option<u64>,
) -> Vec<DeliveredMessage> {
    match data_plane.submit(pull(wait, key)).await {
        Ok(SessionReply::Pulled(pulled)) => pulled,
        other => panic!("not pulled: {other:?}"),
    }
}

async fn wait_for_one_waiter(cluster: &Cluster) {
    eventually("wait", || {
        match cluster.with_machine(1, |machine| machine.server().waiting) {
            1 => Ok(()),
            count => Err(format!("{count} wait")),
        }
    })
    .await;
}

async fn settle_message(
    data_plane: &DataPlane,
    delivered: &DeliveredMessage,
    disposition: Disposition,
) -> SettleOutcome {
    let item = Settlement {
        response: None,
        job: delivered.message.job,
        attempt: delivered.message.attempt,
        disposition,
    };
    let settle = SettleCommand {
        tube: tube("mail"),
        items: vec![item],
        receipt_handles: false,
    };
    match data_plane.submit(Command::Settle(Box::new(settle))).await {
        Ok(SessionReply::Managed(reply)) => match *reply {
            ManagedReply::Settled(settled) => settled[0],
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_is_sent_pulled_and_settled_on_three_different_nodes() {
    let mut cluster = cluster_with_queue().await;
    let data_plane = |id: u64| cluster.node(id).data_plane.clone();
    let (first, second, third) = (data_plane(1), data_plane(2), data_plane(3));
    let blocked_pull = tokio::spawn(async move { pull_messages(&second, 20, None).await });
    wait_for_one_waiter(&cluster).await;
    send_message(&first, "hello").await;
    let pulled = blocked_pull.await.expect("the pull task finishes");
    assert_eq!(
        pulled[0].body.read().expect("the body is readable"),
        "hello"
    );
    assert_eq!(
        settle_message(&third, &pulled[0], Disposition::Ack).await,
        SettleOutcome::Applied
    );
    assert!(pull_messages(&first, 0, None).await.is_empty());
    cluster.wait_for_convergence().await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_message_lease_outlives_its_node_and_a_repeated_pull_returns_it() {
    let mut cluster = cluster_with_queue().await;
    let dead_node = cluster.leader().await;
    let live_node = cluster.follower().await;
    send_message(&cluster.node(dead_node).data_plane, "hello").await;
    let first = pull_messages(&cluster.node(dead_node).data_plane, 0, Some(7)).await;
    cluster.kill(dead_node).await;
    cluster.leader_other_than(dead_node).await;
    let data_plane = cluster.node(live_node).data_plane.clone();
    let repeated = pull_messages(&data_plane, 0, Some(7)).await;
    assert_eq!(repeated.len(), 1);
    assert!(repeated[0].replayed);
    assert_eq!(repeated[0].message.attempt, first[0].message.attempt);
    assert_eq!(
        settle_message(&data_plane, &first[0], Disposition::Ack).await,
        SettleOutcome::Applied
    );
    cluster.shutdown().await;
}

/// This test runs on several threads, so that the cancellation races with the send.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_canceled_pull_takes_no_message() {
    let mut cluster = with_queue(Cluster::on_threads(3).await).await;
    let data_plane = cluster.node(2).data_plane.clone();
    for _ in 0..20 {
        let puller = data_plane.clone();
        let blocked_pull = tokio::spawn(async move { pull_messages(&puller, 20, None).await });
        wait_for_one_waiter(&cluster).await;
        // Cancel the pull at about the time when the message arrives.
        let sent = send_message(&cluster.node(1).data_plane, "hello");
        blocked_pull.abort();
        sent.await;
        let pulled = pull_messages(&data_plane, 20, None).await;
        assert_eq!(
            pulled.len(),
            1,
            "the canceled pull must not keep the message"
        );
        assert_eq!(pulled[0].message.failures, 0);
        settle_message(&data_plane, &pulled[0], Disposition::Ack).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_answers_a_blocked_pull_and_hides_no_message() {
    let mut cluster = cluster_with_queue().await;
    let (first, second) = (
        cluster.node(1).data_plane.clone(),
        cluster.node(2).data_plane.clone(),
    );
    let puller = second.clone();
    let blocked_pull = tokio::spawn(async move { puller.submit(pull(20, None)).await });
    wait_for_one_waiter(&cluster).await;
    tokio::join!(
        send_message(&first, "hello"),
        second.close_sessions(Duration::from_secs(20))
    );
    let received = match blocked_pull.await.expect("the pull task finishes") {
        Ok(SessionReply::Pulled(pulled)) => pulled.len(),
        Ok(_) => 0,
        Err(error) => panic!("the pull may have taken the message: {error:?}"),
    };
    assert_eq!(received + pull_messages(&first, 0, None).await.len(), 1);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_beanstalkd_worker_and_a_leasing_pull_share_a_queue() {
    let mut cluster = cluster_with_queue().await;
    let data_plane = cluster.node(1).data_plane.clone();
    let worker = cluster.client(2);
    worker.call(beanstalk::Request::Watch(tube("mail"))).await;
    send_message(&data_plane, "hello").await;
    assert_eq!(worker.call(RESERVE).await, "reserved 1 hello");
    assert!(pull_messages(&data_plane, 0, None).await.is_empty());
    // Dropping the connection counts as the first failure.
    drop(worker);
    let pulled = pull_messages(&data_plane, 20, None).await;
    assert_eq!(pulled[0].message.failures, 1);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_a_command_fails_or_has_an_unknown_outcome() {
    let mut cluster = cluster_with_queue().await;
    let data_plane = cluster.node(1).data_plane.clone();
    cluster.isolate_all();
    let result = data_plane.submit(send("hello")).await;
    let result = result.expect_err("there is no majority");
    assert!(
        matches!(
            result,
            SubmitError::NoMajority | SubmitError::OutcomeUnknown
        ),
        "{result:?}"
    );
    cluster.shutdown().await;
}

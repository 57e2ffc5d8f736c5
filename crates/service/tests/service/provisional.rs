//! Tests that a pull confirms its leases before it responds, in its own group and in another one. A
//! request that is no longer polled stands for a node that has stopped.

use std::{pin::Pin, time::Duration};

use futures::poll;
use serde_json::json;
use trellis_api::{
    Code, Operation, Problem, RawRequest,
    delivery::PulledMessages,
    fields::parse_id,
    parse_response,
    routes::{PullMessages, PutQueue, SendMessages},
};
use trellis_queue::managed::{MessageView, Phase};
use trellis_service::Caller;
use trellis_types::{JobId, SessionId};

use crate::fixture::{Group, body, name};

/// A long poll that has been given a message, and has not noticed yet.
struct ServedPull<'a> {
    owner: &'a Group,
    job: JobId,
    request: RawRequest,
    response: Pin<Box<dyn Future<Output = Result<PulledMessages, Problem>> + 'a>>,
}

impl<'a> ServedPull<'a> {
    /// Sends the pull to `front`, for the queue `far` of `owner`.
    fn new(front: &'a Group, owner: &'a Group, idempotency_key: Option<&str>) -> Self {
        let queue = name("far");
        let settings = body(json!({"max_retries": 0}));
        owner
            .call(PutQueue::request(queue.clone(), settings))
            .expect("a queue");
        let options = body(json!({"timeout_s": 3_600, "wait_s": 20}));
        let mut request = PullMessages::request(queue.clone(), options).encode();
        if let Some(key) = idempotency_key {
            let key = key.parse().expect("a header");
            request.headers.insert("idempotency-key", key);
        }
        let raw = request.clone();
        let mut response = Box::pin(async move {
            parse_response(&front.service.call_raw(&Caller::node(), &raw).await)
        });
        let is_waiting = async || {
            let (view, _) = owner.service.local().queue(&queue).await.expect("a read");
            view.is_some_and(|view| view.waiting == 1)
        };
        front.run(async {
            while !is_waiting().await {
                assert!(poll!(&mut response).is_pending());
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        let sent = owner.call(SendMessages::request(queue, body(json!({"body": 1}))));
        let sent = serde_json::to_value(sent.expect("sent")).expect("JSON");
        let id = sent["messages"][0]["id"].as_str().expect("an ID");
        let pull = Self {
            owner,
            job: parse_id("id", id).expect("an ID"),
            request,
            response,
        };
        assert_eq!(pull.message().holder, Some(SessionId::PROVISIONAL));
        pull
    }

    fn message(&self) -> MessageView {
        message(self.owner, self.job)
    }
}

fn message(owner: &Group, job: JobId) -> MessageView {
    let local = owner.service.local();
    let view = local.read_local(|replica| replica.machine.message(job));
    view.expect("a read").expect("the message exists")
}

/// Runs `check` for a pull in the node's own group, and for one that is forwarded.
fn in_both_groups(check: impl Fn(&Group, &Group)) {
    let group = Group::start();
    check(&group, &group);
    let [near, far] = Group::pair();
    check(&near, &far);
}

#[test]
fn a_lease_is_confirmed_before_its_client_receives_it() {
    in_both_groups(|front, owner| {
        let mut pull = ServedPull::new(front, owner, None);
        let pulled = front.run(&mut pull.response).expect("pulled");
        assert!(pulled.messages[0].lease_ends_in_ms > Some(3_500_000));
        assert_eq!(pull.message().holder, Some(SessionId::default()));
    });
}

#[test]
fn the_message_of_a_stopped_node_returns_and_is_not_delivered_late() {
    in_both_groups(|front, owner| {
        let mut pull = ServedPull::new(front, owner, None);
        owner.wait("the return", || pull.message().phase == Phase::Ready);
        assert_eq!(pull.message().failures, 0);
        match front.run(&mut pull.response) {
            Ok(pulled) => assert!(pulled.messages.is_empty()),
            Err(problem) => assert_eq!(problem.code(), Code::NotServing),
        }
        assert_eq!(pull.message().phase, Phase::Ready);
    });
}

#[test]
fn a_replay_confirms_the_leases_of_a_stopped_node() {
    in_both_groups(|front, owner| {
        let pull = ServedPull::new(front, owner, Some("key"));
        let replay = front.call_raw(&Caller::node(), &pull.request);
        let replay: PulledMessages = parse_response(&replay).expect("pulled");
        assert!(replay.replayed && replay.messages.len() == 1);
        assert_eq!(pull.message().holder, Some(SessionId::default()));
    });
}

#[test]
fn a_client_that_leaves_during_the_confirmation_takes_no_message() {
    let group = Group::start();
    let mut pull = ServedPull::new(&group, &group, None);
    let is_confirmed = |job| message(&group, job).holder == Some(SessionId::default());
    // Once the pull's reply has arrived, one poll submits the confirmation.
    group.run(group.service.local().catch_up()).expect("a read");
    group.begin(&mut pull.response);
    group.wait("the confirmation", || is_confirmed(pull.job));
    let job = pull.job;
    group.run(async { drop(pull) });
    group.wait("the release", || message(&group, job).phase == Phase::Ready);
}

//! Authorization and routing.

use serde_json::json;
use trellis_api::{
    Code, Operation, Scope,
    delivery::SettleStatus,
    routes::{ListQueues, PullMessages, ROUTES, SendMessages, SettleMessages, ShowQueue},
    tokens::Access,
};
use trellis_service::{Caller, Capacity, check_owner};

use crate::fixture::{Group, body, raw};

#[test]
fn a_queue_of_another_group_is_usable_only_with_permission() {
    let [near, far] = Group::pair();
    let queue = near.create_queue("far");
    let (producer, consumer) = (near.caller(&["produce:far"]), near.caller(&["consume:far"]));

    let send = SendMessages::request(queue.clone(), body(json!({"body": {"n": 1}})));
    assert_eq!(
        near.call_as(&consumer, send.clone())
            .expect_err("no permission")
            .code(),
        Code::NotAllowed
    );
    near.call_as(&producer, send).expect("sent");
    let show = || {
        far.call(ShowQueue::request(queue.clone(), ()))
            .expect("the queue")
    };
    assert_eq!(show().ready, 1);

    let pull = PullMessages::request(queue.clone(), body(json!({})));
    assert_eq!(
        near.call_as(&producer, pull.clone())
            .expect_err("no permission")
            .code(),
        Code::NotAllowed
    );
    let message = near
        .call_as(&consumer, pull)
        .expect("pulled")
        .messages
        .remove(0);
    assert_eq!(message.body.expect("JSON").get(), r#"{"n":1}"#);

    let lease = message.lease_id.expect("a lease");
    let settle = SettleMessages::request(queue.clone(), body(json!({"ack": [lease]})));
    assert_eq!(
        near.call_as(&producer, settle.clone())
            .expect_err("no permission")
            .code(),
        Code::NotAllowed
    );
    assert_eq!(
        near.call_as(&consumer, settle).expect("settled").results[&lease].status,
        SettleStatus::Done
    );
    assert_eq!((show().ready, show().in_flight), (0, 0));
}

#[test]
fn every_route_is_authorized_before_it_is_parsed() {
    let group = Group::start();
    let anonymous = group.caller(&[]);
    let other_queue = group.caller(&["admin:other"]);
    let reader = group.caller(&["read"]);
    for (id, route) in ROUTES {
        let status = |caller| {
            group
                .call_raw(caller, &raw(route, "q", "not JSON"))
                .status()
        };
        assert_eq!(status(&anonymous), 401, "{id:?}");
        assert_eq!(
            status(&other_queue) == 403,
            route.scope != Scope::AnyQueue,
            "{id:?}"
        );
        assert_eq!(
            status(&reader) == 403,
            route.access != Access::Read,
            "{id:?}"
        );
        assert!(
            route.method.is_safe() || route.access != Access::Read,
            "{id:?} changes something"
        );
    }
}

#[test]
fn lists_merge_all_groups_within_the_permissions_of_the_token() {
    let groups = Group::pair();
    for queue in ["far", "far-private", "near", "near-private"] {
        groups[0].create_queue(queue);
    }
    for group in &groups {
        let caller = group.caller(&["read:far", "read:near"]);
        let list = group
            .call_as(&caller, ListQueues::request((), ()))
            .expect("a list");
        let names: Vec<_> = list.queues.iter().map(|queue| &queue.name).collect();
        assert_eq!(names, ["far", "near"]);
        assert_eq!(list.totals.queues, 2);
    }
}

#[test]
fn a_frontend_that_cannot_forward_learns_the_owning_group() {
    let [near, far] = Group::pair();
    let queue = near.create_queue("far");
    assert_eq!(check_owner(far.service.local(), &queue), Ok(()));
    let error = check_owner(near.service.local(), &queue).expect_err("another group");
    assert!(error.contains("shard 1"), "{error}");
}

#[test]
fn one_client_cannot_hold_all_connections() {
    let group = Group::start();
    let (first, second) = (group.caller(&["consume:a"]), group.caller(&["consume:b"]));
    let open = || group.service.authorize_worker(&first).ok();
    let all = Capacity::default().connections;
    let permits: Vec<_> = std::iter::from_fn(open).take(all).collect();
    assert!((all / 2..all).contains(&permits.len()), "{}", permits.len());
    assert!(group.service.authorize_worker(&second).is_ok());
    drop(permits);
    assert!(open().is_some());
}

#[test]
fn a_read_is_routed_if_the_node_learns_of_other_groups_meanwhile() {
    let groups = [Group::start(), Group::start()];
    let (caller, request) = (Caller::node(), raw(&ShowQueue::ROUTE, "far", ""));
    let mut read = Box::pin(groups[0].service.call_raw(&caller, &request));
    groups[0].begin(&mut read);
    Group::join(&groups);
    groups[1].create_queue("far");
    assert_eq!(groups[0].run(read).status(), 200);
}

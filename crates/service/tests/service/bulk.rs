//! Bulk actions on messages that change before or between the requests.

use serde_json::json;
use trellis_api::{
    Operation,
    routes::{ActOnMessages, SelectMessages, SendMessages},
};

use crate::{
    fixture::{Group, body},
    json::call,
};

#[test]
fn a_move_includes_a_message_that_becomes_due_between_its_requests() {
    let group = Group::start();
    let (from, to) = (group.create_queue("from"), group.create_queue("to"));
    let send = |json| {
        group
            .call(SendMessages::request(from.clone(), body(json)))
            .expect("sent");
    };
    for _ in 0..101 {
        send(json!({"messages": vec![json!({"body": "ready"}); 100]}));
    }
    // Once due, this message sorts before the ready ones, at a position that the first request has
    // already passed.
    send(json!({"body": "delayed", "delay_s": 3, "priority": 0}));
    let everything = SelectMessages::request(from.clone(), body(json!({"all": true})));
    let mut selection = group.call(everything).expect("a selection").selection;
    let view = |queue| {
        let read = group.run(async {
            group
                .service
                .local()
                .queue(queue)
                .await
                .map(|reply| reply.0)
        });
        read.expect("a read").expect("the queue")
    };
    loop {
        let action = body(json!({"action": "move", "to": "to", "selection": selection}));
        let progress = group
            .call(ActOnMessages::request(from.clone(), action))
            .expect("moved");
        if progress.left == 0 {
            break;
        }
        selection = progress.selection.expect("a selection");
        group.wait("the end of the delay", || view(&from).delayed == 0);
    }
    let (source, target) = (view(&from), view(&to));
    assert_eq!(source.ready + source.delayed, 0);
    assert_eq!(target.ready + target.delayed, 10_101);
}

#[test]
fn deleting_dead_letters_by_id_spares_one_that_was_retried() {
    for settings in [json!({}), json!({"dead_letter_queue": "dead"})] {
        let group = Group::start();
        group.create_queue("dead");
        call(&group, "PUT queues/q", &settings);
        for _ in 0..2 {
            call(&group, "POST queues/q/messages", &json!({"body": 1}));
            let pulled = call(&group, "POST queues/q/pull", &json!({}));
            let rejection = json!({"dead": [{"lease_id": pulled["messages"][0]["lease_id"]}]});
            call(&group, "POST queues/q/settle", &rejection);
        }
        let act = |action| call(&group, "POST queues/q/actions", &action);
        assert_eq!(act(json!({"action": "retry", "ids": ["1"]}))["done"], 1);
        let progress = act(json!({"action": "delete", "ids": ["1", "2"], "state": "dead"}));
        assert_eq!(progress["done"], 1);
        let skipped = json!([{"reason": "other_state", "count": 1, "ids": ["msg_1"]}]);
        assert_eq!(progress["skipped"], skipped);
        assert_eq!(call(&group, "GET queues/q", &json!(null))["ready"], 1);
        let refusal = act(json!({"action": "retry", "all": true, "state": "dead"}));
        assert_eq!(refusal["field"], "state");
    }
}

//! Bulk actions on messages that change before or between the requests.

use serde_json::{Value, json};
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

/// Creates the queue `q`, in which the keys `a` and `b` and the messages without a key each have
/// one message in flight, one dead, two delayed and three ready.
fn fill_every_state(group: &Group, settings: &Value) {
    group.create_queue("dead");
    call(group, "PUT queues/q", settings);
    for key in [json!({"key": "a"}), json!({"key": "b"}), json!({})] {
        let send = |priority: u32, delay_s: u32| {
            let mut message = key.clone();
            message["body"] = json!(1);
            message["priority"] = json!(priority);
            message["delay_s"] = json!(delay_s);
            call(group, "POST queues/q/messages", &message);
        };
        send(0, 0);
        send(0, 0);
        let pulled = call(
            group,
            "POST queues/q/pull",
            &json!({"max": 2, "timeout_s": 600}),
        );
        let rejection = json!({"dead": [{"lease_id": pulled["messages"][0]["lease_id"]}]});
        call(group, "POST queues/q/settle", &rejection);
        for delay_s in [600, 600, 0, 0, 0] {
            send(9, delay_s);
        }
    }
}

#[test]
fn a_selection_has_the_same_counts_from_counters_an_index_and_a_search() {
    for (settings, buried) in [(json!({}), 1), (json!({"dead_letter_queue": "dead"}), 0)] {
        let group = Group::start();
        fill_every_state(&group, &settings);
        for (state, count, buried) in [
            (json!({}), 5 + buried, buried),
            (json!({"state": "ready"}), 3, 0),
            (json!({"state": "delayed"}), 2, 0),
            (json!({"state": "in_flight"}), 1, 0),
            (json!({"state": "dead"}), 1, buried),
        ] {
            for (filter, keys) in [
                (json!({}), 3),
                (json!({"older_s": 0}), 3),
                (json!({"key": "a"}), 1),
                (json!({"key": "b"}), 1),
                (json!({"key": "absent"}), 0),
            ] {
                let mut request = state.clone();
                request["filter"] = filter;
                request["all"] = json!(true);
                let found = call(&group, "POST queues/q/selections", &request);
                assert_eq!(found["count"], count * keys, "{request}: {found}");
                assert_eq!(found["buried"], buried * keys, "{request}: {found}");
                let sample = found["sample"].as_array().expect("a sample");
                assert_eq!(sample.len(), 5.min(count * keys), "{request}: {found}");
            }
        }
    }
}

#[test]
fn the_messages_of_a_key_are_listed_and_deleted_without_the_others() {
    let group = Group::start();
    fill_every_state(&group, &json!({}));
    let mut path = "GET queues/q/messages?key=a&limit=2".to_owned();
    let first = call(&group, &path, &Value::Null);
    path += &format!("&cursor={}", first["next"].as_str().expect("a cursor"));
    let last = call(&group, &path, &Value::Null);
    assert_eq!([&first["examined"], &last["examined"]], [2, 1]);
    assert_eq!(last["messages"][0]["key"], "a");
    assert_eq!(last["next"], Value::Null);

    let selected = call(
        &group,
        "POST queues/q/selections",
        &json!({"filter": {"key": "a"}}),
    );
    let action = json!({"action": "delete", "selection": selected["selection"]});
    assert_eq!(call(&group, "POST queues/q/actions", &action)["done"], 6);
    let queue = call(&group, "GET queues/q", &Value::Null);
    let counts = ["ready", "delayed", "in_flight", "buried"].map(|state| &queue[state]);
    assert_eq!(counts, [6, 4, 3, 2]);
}

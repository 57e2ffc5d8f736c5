//! Bulk actions that take several requests.

use serde_json::json;
use trellis_api::{
    Operation,
    routes::{ActOnMessages, SelectMessages, SendMessages},
};

use crate::fixture::{Group, body};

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

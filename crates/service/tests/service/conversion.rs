//! The conversion of tubes by workers.

use futures::future::{join, join_all};
use serde_json::json;
use trellis_api::{
    Code, Operation as _, Request,
    conversion::ConversionQuery,
    routes::{ConvertTube, DeleteQueue, PutJob, PutQueue, ShowQueue},
};
use trellis_queue::managed::{Policy, SetQueue};
use trellis_types::limits::{CONVERSION_CLIENT_QUEUES_MAX, CONVERSION_SHARD_QUEUES_MAX};

use crate::fixture::{Group, body, name};

fn convert(tube: &str) -> Request<ConvertTube> {
    ConvertTube::request(name(tube), ())
}

fn dry_run(tube: &str) -> Request<ConvertTube> {
    convert(tube).with_query(ConversionQuery { dry_run: true })
}

/// Creates queues until the group has `total`.
fn fill(group: &Group, prefix: &str, total: u64) {
    let local = group.service.local();
    let count = local.read_local(|replica| replica.machine.queue_count());
    let numbers: Vec<_> = (count.expect("a count")..total).collect();
    for numbers in numbers.chunks(100) {
        let commands = numbers.iter().map(|number| {
            local.execute(SetQueue {
                tube: name(&format!("{prefix}{number}")),
                version: None,
                policy: Policy::default(),
                salt: 0,
                queues_max: None,
                annotations: Default::default(),
            })
        });
        for result in group.run(join_all(commands)) {
            result.expect("a queue");
        }
    }
}

#[test]
fn a_conversion_needs_its_own_permission_in_every_shard() {
    let groups = Group::pair();
    for (group, tube) in groups.iter().zip(["far", "near"]) {
        let consumer = group.caller(&["consume", "produce", "read", "convert:other"]);
        let refused = group.call_as(&consumer, convert(tube));
        assert_eq!(refused.expect_err("a refusal").code(), Code::NotAllowed);

        let put = PutJob::request(name(tube), body(json!({"body_base64": ""})));
        group.call(put).expect("a job");
        let worker = group.caller(&["convert"]);
        let results = [dry_run(tube), convert(tube), convert(tube), dry_run(tube)]
            .map(|request| group.call_as(&worker, request).expect("a result").converted);
        assert_eq!(results, [true, true, false, false]);
        let queue = group
            .call(ShowQueue::request(name(tube), ()))
            .expect("a queue");
        assert_eq!((queue.managed, queue.ready), (true, 1));

        let refused = group.call_as(&worker, PutQueue::request(name(tube), body(json!({}))));
        assert_eq!(refused.expect_err("a refusal").code(), Code::NotAllowed);
    }
}

#[test]
fn a_conversion_objects_to_a_queue_that_drops_jobs_or_keeps_no_failures() {
    let group = Group::start();
    let worker = group.caller(&["convert"]);
    for request in [dry_run("new"), convert("new"), convert("new")] {
        let result = group.call_as(&worker, request).expect("a result");
        assert_eq!(result.objection, None);
    }
    // The settings, whether they drop jobs, and whether they lack history.
    let cases = [
        (json!({"exhausted": "drop"}), true, true),
        (json!({"history_s": 60, "exhausted": "drop"}), true, false),
        (json!({"max_retries": null}), false, true),
        (json!({"history_s": 60, "exhausted": "bury"}), false, false),
        (
            json!({"history_s": 60, "dead_letter_queue": "new"}),
            false,
            false,
        ),
        (
            json!({"history_s": 60, "max_retries": null, "retry_delay_s": 30}),
            false,
            false,
        ),
    ];
    for (number, (settings, drops, lacks_history)) in cases.into_iter().enumerate() {
        let queue = format!("q{number}");
        let put = PutQueue::request(name(&queue), body(settings));
        group.call(put).expect("a queue");
        for request in [dry_run(&queue), convert(&queue)] {
            let result = group.call_as(&worker, request).expect("a result");
            assert_eq!(
                result.objection.is_some(),
                drops || lacks_history,
                "{queue}"
            );
            let text = result.objection.unwrap_or_default();
            assert_eq!(text.contains("--max-retries unlimited"), drops, "{text}");
            assert_eq!(text.contains("--history"), lacks_history, "{text}");
        }
    }
}

#[test]
fn a_conversion_never_replaces_the_settings_of_a_concurrent_request() {
    let group = Group::start();
    let caller = group.caller(&["admin:q*"]);
    for round in 0..20 {
        let tube = format!("q{round}");
        let put = PutQueue::request(name(&tube), body(json!({"max_retries": 7})));
        let (created, converted) = group.run(join(
            group.service.call(&caller, put),
            group.service.call(&caller, convert(&tube)),
        ));
        created.expect("a queue");
        converted.expect("a result");
        let queue = group
            .call(ShowQueue::request(name(&tube), ()))
            .expect("a queue");
        assert_eq!(queue.settings.expect("settings").max_retries, Some(7));
    }
}

#[test]
fn concurrent_conversions_stop_at_the_limits_and_leave_room_for_others() {
    let group = Group::start();
    // The first team reaches its own limit, and the second that of the shard.
    for (team, filler, limit) in [
        ("shop", "shop", CONVERSION_CLIENT_QUEUES_MAX),
        ("pay", "other", CONVERSION_SHARD_QUEUES_MAX),
    ] {
        fill(&group, filler, limit - 3);
        let worker = group.caller(&[&format!("convert:{team}*")]);
        let requests = (0..10).map(|number| {
            group
                .service
                .call(&worker, convert(&format!("{team}-{number}")))
        });
        let results = group.run(join_all(requests));
        let problems: Vec<_> = results.into_iter().filter_map(Result::err).collect();
        assert_eq!(problems.len(), 7, "{problems:?}");
        for problem in problems {
            assert_eq!(problem.code(), Code::ConversionLimit);
            assert!(problem.detail().contains(&limit.to_string()), "{problem}");
        }
    }
    assert!(!group.call(convert("shop0")).expect("a result").converted);
    let by_operator = group.create_queue("by-operator");

    for queue in [by_operator, name("shop0")] {
        group
            .call(DeleteQueue::request(queue, ()))
            .expect("a deletion");
    }
    let result = group.call_as(&group.caller(&["convert:shop*"]), convert("shop-new"));
    assert!(result.expect("a result").converted);
}

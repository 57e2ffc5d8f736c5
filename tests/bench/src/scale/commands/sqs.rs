//! The most expensive form of each SQS action.

use anyhow::{Context, bail, ensure};
use serde_json::{Map, Value, json};

use super::caller::Caller;
use super::data::Data::{Backlog, Empty, Shared, SplitBacklog};
use super::entry::{Entry, NoJobs, on};
use super::routes::refill;
use crate::api::Refusal;
use crate::scale::payload;

/// The source file that lists the server's SQS actions. It is read as text, because depending on
/// its crate would link most of the server.
const ACTIONS_SOURCE: &str = include_str!("../../../../../crates/sqs/src/action.rs");
const BATCH_MESSAGES: usize = 10;
/// The number of large bodies that fit into the largest SQS message.
const BODIES_PER_MESSAGE: usize = 17;
const TAGS_MAX: usize = 50;

pub(super) fn entries() -> anyhow::Result<Vec<(String, Entry)>> {
    let table = ACTIONS_SOURCE
        .split_once("\nactions! {")
        .and_then(|(_, rest)| rest.split_once('}'));
    let (actions, _) = table.context("can't find the table of SQS actions")?;
    actions
        .split_whitespace()
        .map(|action| Ok((format!("sqs:{action}"), entry(action)?)))
        .collect()
}

fn entry(action: &str) -> anyhow::Result<Entry> {
    Ok(match action {
        "AddPermission" => on(Shared, |c| expect_unsupported(c, "AddPermission")),
        "RemovePermission" => on(Shared, |c| expect_unsupported(c, "RemovePermission")),
        "CreateQueue" => on(Empty, |c| {
            let name = format!("{}-new", c.queue());
            c.api
                .sqs("CreateQueue", &json!({"QueueName": name, "tags": tags()}))?;
            c.api
                .sqs("DeleteQueue", &json!({"QueueUrl": name}))
                .map(drop)
        }),
        "DeleteQueue" => on(SplitBacklog, |c| delete_jobs(c, "DeleteQueue")),
        "PurgeQueue" => on(SplitBacklog, |c| delete_jobs(c, "PurgeQueue")),
        "GetQueueUrl" => on(Shared, |c| {
            c.api
                .sqs("GetQueueUrl", &json!({"QueueName": c.queue().as_str()}))
                .map(drop)
        }),
        "GetQueueAttributes" => on(Shared, |c| {
            c.sqs("GetQueueAttributes", json!({"AttributeNames": ["All"]}))
                .map(drop)
        }),
        "SetQueueAttributes" => on(SplitBacklog, |c| {
            let attributes = json!({"MessageRetentionPeriod": (3_600 + c.round).to_string()});
            c.sqs("SetQueueAttributes", json!({"Attributes": attributes}))
                .map(drop)
        }),
        "ListQueueTags" => on(Empty, |c| {
            if c.round == 0 {
                c.sqs("TagQueue", json!({"Tags": tags()}))?;
            }
            c.sqs("ListQueueTags", json!({})).map(drop)
        }),
        "TagQueue" | "UntagQueue" => on(Empty, |c| {
            let tags = tags();
            c.sqs("TagQueue", json!({"Tags": tags}))?;
            c.sqs(
                "UntagQueue",
                json!({"TagKeys": Vec::from_iter(tags.keys())}),
            )
            .map(drop)
        }),
        "ListQueues" => on(Shared, |c| c.api.sqs("ListQueues", &json!({})).map(drop)),
        "ListDeadLetterSourceQueues" => on(Shared, |c| {
            c.sqs("ListDeadLetterSourceQueues", json!({})).map(drop)
        }),
        "SendMessage" => on(Empty, |c| {
            let body = format!("[{}]", vec![payload::large(); BODIES_PER_MESSAGE].join(","));
            c.sqs("SendMessage", json!({"MessageBody": body})).map(drop)
        }),
        "SendMessageBatch" => on(Empty, |c| {
            let message = json!({"MessageBody": payload::large()});
            send_batch(c, "SendMessageBatch", vec![message; BATCH_MESSAGES])
        }),
        "DeleteMessage" => on(Backlog, |c| send_each(c, "DeleteMessage", receive(c)?)),
        "DeleteMessageBatch" => on(Backlog, |c| {
            send_batch(c, "DeleteMessageBatch", receive(c)?)
        }),
        "ChangeMessageVisibility" => on(Backlog, |c| {
            send_each(c, "ChangeMessageVisibility", visible_at_once(receive(c)?))
        }),
        "ReceiveMessage" | "ChangeMessageVisibilityBatch" => on(Backlog, |c| {
            send_batch(
                c,
                "ChangeMessageVisibilityBatch",
                visible_at_once(receive(c)?),
            )
        }),
        "StartMessageMoveTask" => on(SplitBacklog, |c| match start_move(c, None) {
            Err(error) if is_refusal(&error, "already has a running") => bail!(NoJobs),
            result => result.map(drop),
        }),
        // The lowest rate keeps the task running until it is canceled.
        "CancelMessageMoveTask" => on(SplitBacklog, |c| {
            c.api
                .sqs("CancelMessageMoveTask", &start_move(c, Some(1))?)
                .map(drop)
        }),
        "ListMessageMoveTasks" => on(SplitBacklog, |c| {
            if c.round == 0 {
                start_move(c, None)?;
            }
            let request = json!({"SourceArn": arn(c.queue().as_str()), "MaxResults": 10});
            c.api.sqs("ListMessageMoveTasks", &request).map(drop)
        }),
        "GetCallerIdentity" => on(Shared, |c| {
            c.api
                .aws_query("Action=GetCallerIdentity&Version=2011-06-15")
                .map(drop)
        }),
        _ => bail!("the SQS action {action} has no entry"),
    })
}

fn is_refusal(error: &anyhow::Error, reason: &str) -> bool {
    error
        .downcast_ref::<Refusal>()
        .is_some_and(|refusal| refusal.text.contains(reason))
}

/// Sends `action`, an SQS action on access policies, and expects `UnsupportedOperation`. Trellis
/// has no such policies, so the only cost to measure is that of parsing a large request.
fn expect_unsupported(caller: &Caller, action: &str) -> anyhow::Result<()> {
    match caller.sqs(action, json!({"Label": payload::large()})) {
        Err(error) if is_refusal(&error, "UnsupportedOperation") => Ok(()),
        Err(error) => Err(error),
        Ok(_) => bail!("{action} is supported now, and needs a real entry"),
    }
}

fn delete_jobs(caller: &Caller, action: &str) -> anyhow::Result<()> {
    refill(caller)?;
    caller.sqs(action, json!({})).map(drop)
}

fn tags() -> Map<String, Value> {
    (0..TAGS_MAX)
        .map(|index| (format!("{index:0128}"), "x".repeat(256).into()))
        .collect()
}

/// Receives a full batch, and returns an object with the receipt handle of each message.
fn receive(caller: &Caller) -> anyhow::Result<Vec<Value>> {
    let request = json!({"MaxNumberOfMessages": BATCH_MESSAGES, "AttributeNames": ["All"]});
    let response = caller.sqs("ReceiveMessage", request)?;
    let messages = response["Messages"].as_array().into_iter().flatten();
    let handles: Vec<_> = messages
        .map(|message| json!({"ReceiptHandle": message["ReceiptHandle"]}))
        .collect();
    ensure!(!handles.is_empty(), NoJobs);
    Ok(handles)
}

fn visible_at_once(mut handles: Vec<Value>) -> Vec<Value> {
    for handle in &mut handles {
        handle["VisibilityTimeout"] = 0.into();
    }
    handles
}

fn send_each(caller: &Caller, action: &str, items: Vec<Value>) -> anyhow::Result<()> {
    items
        .into_iter()
        .try_for_each(|item| caller.sqs(action, item).map(drop))
}

fn send_batch(caller: &Caller, action: &str, mut items: Vec<Value>) -> anyhow::Result<()> {
    for (index, item) in items.iter_mut().enumerate() {
        item["Id"] = index.to_string().into();
    }
    let response = caller.sqs(action, json!({"Entries": items}))?;
    let failure = &response["Failed"][0];
    ensure!(failure.is_null(), "{action}: {failure}");
    Ok(())
}

fn arn(queue: &str) -> String {
    format!("arn:aws:sqs:us-east-1:000000000000:{queue}")
}

/// Starts to move the caller's backlog, and returns an object with the task's handle.
fn start_move(caller: &Caller, per_second: Option<u32>) -> anyhow::Result<Value> {
    let (source, target) = (
        caller.queue().to_string(),
        format!("{}-target", caller.queue()),
    );
    if caller.round == 0 {
        // SQS moves messages only out of a dead-letter queue, so make `source` one.
        caller.send(
            "PUT",
            &format!("queues/{target}"),
            json!({"dead_letter_queue": source}),
        )?;
    }
    let request = json!({
        "SourceArn": arn(&source),
        "DestinationArn": arn(&target),
        "MaxNumberOfMessagesPerSecond": per_second,
    });
    caller.api.sqs("StartMessageMoveTask", &request)
}

//! An SQS client with a FIFO queue and a dead-letter queue.
//!
//! It covers the state that only SQS creates: metadata stored after a body (*trailers*,
//! design 16.8), several messages of one group in flight, delays that preserve a group's order,
//! deduplication that outlasts dead-lettering, move tasks, and receipt handles that outlast their
//! delivery.
//!
//! A request that timed out may still arrive later, so the checks allow for a receive whose
//! response no client sees.

use std::{collections::BTreeSet, time::Duration};

use serde_json::{Value, json};
use tokio::time::sleep;
use trellis_checker::history::managed::Event;
use trellis_types::{Seconds, TubeName};
use trellis_wire::beanstalk::{self, Reply};

use super::{
    Environment,
    context::{REQUEST_TIMEOUT, ScenarioContext},
    http::Request,
};
use crate::recording::connection::Connection;

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The number of messages in the ordering check. The even and the odd ones form two message groups.
const ORDERED_MESSAGES: u64 = 6;
/// The number of the message that becomes a dead letter.
const POISON_MESSAGE: u64 = ORDERED_MESSAGES;
const RECEIVE_COUNT_MAX: u64 = 2;

struct Client<'a, P> {
    context: &'a ScenarioContext<P>,
    queue: String,
    dead_letter_queue: String,
}

/// Runs in every fourth scenario. An error describes a response that the protocol does not allow.
pub(super) async fn run<P: Environment>(context: &ScenarioContext<P>) -> Result<(), String> {
    if context.number % 4 != 1 {
        return Ok(());
    }
    let name = |suffix| format!("{}-{suffix}.fifo", context.scenario.queue.replace('.', "-"));
    let client = Client {
        context,
        queue: name("sqs"),
        dead_letter_queue: name("sqs-dead"),
    };
    context.record(Event::UnplannedSends {
        messages: ORDERED_MESSAGES + 2,
    });
    client.send_ordered().await?;
    client.receive_ordered().await?;
    client.redrive().await?;
    client.reserve_poison().await?;
    let standard_queue = client.queue.replace(".fifo", "");
    client.settle_late(&standard_queue).await?;
    for queue in [&client.dead_letter_queue, &client.queue, &standard_queue] {
        client
            .call(
                "DeleteQueue",
                json!({"QueueUrl": queue}),
                "QueueDoesNotExist",
            )
            .await?;
    }
    Ok(())
}

fn arn(queue: &str) -> String {
    format!("arn:aws:sqs:us-east-1:000000000000:{queue}")
}

fn number(value: &Value) -> Option<u64> {
    value.as_str()?.parse().ok()
}

impl<P: Environment> Client<'_, P> {
    /// Retries a request until it gets a definite response other than throttling. Fails unless that
    /// is a success or has one of the error types in `allowed_errors`, which are separated by
    /// spaces.
    async fn call(
        &self,
        action: &str,
        payload: Value,
        allowed_errors: &str,
    ) -> Result<Value, String> {
        loop {
            let response = self
                .context
                .send_retrying(&Request::sqs(action).json(&payload))
                .await;
            match response.body["__type"]
                .as_str()
                .and_then(|error_type| error_type.split_once('#'))
            {
                // The cluster is temporarily short of memory.
                Some((_, "RequestThrottled")) => sleep(POLL_INTERVAL).await,
                Some((_, kind)) if allowed_errors.split(' ').any(|allowed| allowed == kind) => {
                    return Ok(response.body);
                }
                _ if response.status == 200 => return Ok(response.body),
                _ => return Err(format!("{action} {payload} was refused: {}", response.body)),
            }
        }
    }

    async fn set_attribute(&self, name: &str, value: String) -> Result<(), String> {
        let payload = json!({"QueueUrl": self.queue, "Attributes": {name: value}});
        self.call("SetQueueAttributes", payload, "").await.map(drop)
    }

    async fn set_max_receive_count(&self, max: u64) -> Result<(), String> {
        let policy =
            json!({"deadLetterTargetArn": arn(&self.dead_letter_queue), "maxReceiveCount": max});
        self.set_attribute("RedrivePolicy", policy.to_string())
            .await
    }

    async fn backlog(&self, queue: &str) -> Result<u64, String> {
        let names = ["", "NotVisible", "Delayed"]
            .map(|state| format!("ApproximateNumberOfMessages{state}"));
        let found = self
            .call(
                "GetQueueAttributes",
                json!({"QueueUrl": queue, "AttributeNames": names}),
                "",
            )
            .await?;
        let counts = names.iter().map(|name| number(&found["Attributes"][name]));
        counts
            .sum::<Option<u64>>()
            .ok_or_else(|| format!("invalid counts: {found}"))
    }

    /// Sends the message with this number and returns its `SequenceNumber`.
    async fn send(&self, message: u64) -> Result<Value, String> {
        let payload = json!({
            "QueueUrl": self.queue,
            "MessageBody": message.to_string(),
            "MessageGroupId": (message % 2).to_string(),
            "MessageDeduplicationId": message.to_string(),
            "MessageAttributes": {"copy": {"DataType": "Number", "StringValue": message.to_string()}},
        });
        Ok(self.call("SendMessage", payload, "").await?["SequenceNumber"].take())
    }

    async fn check_duplicate(&self, message: u64, first: &Value) -> Result<(), String> {
        match self.send(message).await? {
            second if second.is_string() && second == *first => Ok(()),
            second => Err(format!(
                "SQS message {message} was sent as {first} and again as {second}"
            )),
        }
    }

    /// Creates both queues and sends each ordered message twice, to check deduplication. The first
    /// message of each group is delayed, and the others are not.
    async fn send_ordered(&self) -> Result<(), String> {
        for queue in [&self.dead_letter_queue, &self.queue] {
            let attributes =
                json!({"FifoQueue": "true", "DelaySeconds": "2", "VisibilityTimeout": "2"});
            self.call(
                "CreateQueue",
                json!({"QueueName": queue, "Attributes": attributes}),
                "",
            )
            .await?;
        }
        for message in 0..ORDERED_MESSAGES {
            if message == 2 {
                self.set_attribute("DelaySeconds", 0.to_string()).await?;
            }
            self.check_duplicate(message, &self.send(message).await?)
                .await?;
        }
        Ok(())
    }

    /// Calls `ReceiveMessage`, verifies the attributes of the messages, and returns each with its
    /// number.
    async fn receive(&self, visibility: u32) -> Result<Vec<(u64, Value)>, String> {
        let payload = json!({
            "QueueUrl": self.queue,
            "MaxNumberOfMessages": 2 + self.context.number % 3,
            "VisibilityTimeout": visibility,
            "WaitTimeSeconds": 1,
            "AttributeNames": ["All"],
            "MessageAttributeNames": ["All"],
        });
        let response = self.call("ReceiveMessage", payload, "").await?;
        let check = |message: &Value| {
            let copies = [
                &message["MessageAttributes"]["copy"]["StringValue"],
                &message["Attributes"]["MessageDeduplicationId"],
            ];
            let is_intact = copies == [&message["Body"]; 2]
                && message["Attributes"]["ApproximateFirstReceiveTimestamp"].is_string();
            let found = number(&message["Body"]).filter(|_| is_intact);
            Ok((
                found.ok_or_else(|| format!("an SQS message is damaged: {message}"))?,
                message.clone(),
            ))
        };
        response["Messages"]
            .as_array()
            .into_iter()
            .flatten()
            .map(check)
            .collect()
    }

    async fn receive_ordered(&self) -> Result<(), String> {
        let mut received = BTreeSet::new();
        while self.backlog(&self.queue).await? > 0 {
            let mut entries = Vec::new();
            for (number, message) in self.receive(2).await? {
                if number >= 2 && !received.contains(&(number - 2)) {
                    return Err(format!(
                        "SQS message {number} overtook an earlier one; received so far: {received:?}"
                    ));
                }
                received.insert(number);
                entries.push(
                    json!({"Id": number.to_string(), "ReceiptHandle": message["ReceiptHandle"]}),
                );
            }
            // An entry fails if the cluster was restored meanwhile. Its message is then delivered
            // again.
            if !entries.is_empty() {
                self.call(
                    "DeleteMessageBatch",
                    json!({"QueueUrl": self.queue, "Entries": entries}),
                    "",
                )
                .await?;
            }
        }
        match received.len() as u64 {
            ORDERED_MESSAGES => Ok(()),
            _ => Err(format!("SQS messages were lost; received: {received:?}")),
        }
    }

    /// Receives a message until it becomes a dead letter, and moves it back with a move task.
    async fn redrive(&self) -> Result<(), String> {
        self.set_max_receive_count(RECEIVE_COUNT_MAX).await?;
        let sequence_number = self.send(POISON_MESSAGE).await?;
        while self.backlog(&self.dead_letter_queue).await? == 0 {
            for (found, message) in self.receive(0).await? {
                let count = number(&message["Attributes"]["ApproximateReceiveCount"]);
                if found != POISON_MESSAGE || count.is_none_or(|count| count > RECEIVE_COUNT_MAX) {
                    return Err(format!(
                        "an SQS message was deleted or should be dead: {message}"
                    ));
                }
            }
        }
        self.check_duplicate(POISON_MESSAGE, &sequence_number)
            .await?;
        self.set_max_receive_count(1_000).await?;
        let source = json!({"SourceArn": arn(&self.dead_letter_queue)});
        // An earlier attempt of this request may have started the task. Releases differ in the
        // error for that.
        self.call(
            "StartMessageMoveTask",
            source.clone(),
            "InvalidParameterValueException UnsupportedOperation",
        )
        .await?;
        loop {
            let tasks = self
                .call("ListMessageMoveTasks", source.clone(), "")
                .await?;
            match tasks["Results"][0]["Status"].as_str() {
                Some("RUNNING") => sleep(POLL_INTERVAL).await,
                Some("COMPLETED") => break,
                _ => return Err(format!("a move task did not complete: {tasks}")),
            }
        }
        match (
            self.backlog(&self.dead_letter_queue).await?,
            self.backlog(&self.queue).await?,
        ) {
            (0, 1) => Ok(()),
            (dead, live) => Err(format!(
                "a completed move task left {dead} dead letters and {live} messages"
            )),
        }
    }

    /// Acts as a worker that is slower than the visibility timeout of a standard queue. Its oldest
    /// handle must still delete the message.
    async fn settle_late(&self, queue: &str) -> Result<(), String> {
        self.call("CreateQueue", json!({"QueueName": queue}), "")
            .await?;
        // A retried SQS send could store a second message, so this one has an idempotency key.
        let send = Request::queue("POST", queue, "/messages").json(&json!({"body": "slow"}));
        let send = send.header("idempotency-key", &self.context.name("slow"));
        self.context.expect_ok(send, &[]).await?;
        let receive = json!({"QueueUrl": queue, "VisibilityTimeout": 1, "WaitTimeSeconds": 2});
        let mut handles = Vec::new();
        while handles.len() < 3 {
            let mut response = self.call("ReceiveMessage", receive.clone(), "").await?;
            let Some(message) = response.pointer_mut("/Messages/0") else {
                continue;
            };
            handles.push(message["ReceiptHandle"].take());
            sleep(Duration::from_millis(1_500)).await;
            let change =
                json!({"QueueUrl": queue, "ReceiptHandle": handles[0], "VisibilityTimeout": 1});
            // A restore invalidates receipt handles.
            let response = self
                .call("ChangeMessageVisibility", change, "ReceiptHandleIsInvalid")
                .await?;
            if response["__type"].is_string() {
                handles.clear();
            }
        }
        let delete = json!({"QueueUrl": queue, "ReceiptHandle": handles[0]});
        let response = self
            .call("DeleteMessage", delete, "ReceiptHandleIsInvalid")
            .await?;
        if response["__type"].is_string() || self.backlog(queue).await? == 0 {
            Ok(())
        } else {
            Err(format!(
                "the late receipt handle {} did not delete its message",
                handles[0]
            ))
        }
    }

    /// Checks that a beanstalkd worker gets the body of the redriven message without its trailer.
    async fn reserve_poison(&self) -> Result<(), String> {
        let reserve = async || {
            let mut connection =
                Connection::open(&self.context.shared.environment, self.context.next_node())
                    .await
                    .ok()?;
            connection
                .watch(
                    &[TubeName::parse(self.queue.as_bytes()).ok()?],
                    REQUEST_TIMEOUT,
                )
                .await
                .ok()?;
            match connection
                .request(
                    beanstalk::Request::ReserveWithTimeout(Seconds(1)),
                    REQUEST_TIMEOUT,
                )
                .await
            {
                Ok(Reply::Reserved { body, .. }) => Some(body),
                _ => None,
            }
        };
        loop {
            match reserve().await {
                Some(body) if body == POISON_MESSAGE.to_string() => return Ok(()),
                Some(body) => {
                    return Err(format!(
                        "a beanstalkd worker got the SQS message as {body:?}"
                    ));
                }
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

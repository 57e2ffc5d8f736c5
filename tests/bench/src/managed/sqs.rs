//! Measures cycles of send, receive and delete, through the SQS protocol or the HTTP API.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use ureq::Agent;

use super::options::WorkloadArgs;
use crate::drive::{self, Protocol, SQS_BATCH_MAX};
use crate::measurement::report_failures;
use crate::plan::{Load, Mix, Plan};
use crate::servers::{Server, WorkDir};

const CONNECTIONS: usize = 64;
const QUEUE: &str = "cycles";
const TIMEOUT: Duration = Duration::from_secs(30);
/// The batch sizes of ElasticMQ's warm-up. They alternate, so that the JVM optimizes its code for
/// both.
const WARM_UP_BATCHES: [usize; 6] = [1, SQS_BATCH_MAX, 1, SQS_BATCH_MAX, 1, SQS_BATCH_MAX];

pub(super) fn load(args: &WorkloadArgs, protocol: Protocol, batch: usize) -> Load {
    Load {
        protocol,
        batch,
        tube: Some(QUEUE.to_owned()),
        ..args.comparison.load(Mix::Cycle, CONNECTIONS, 1)
    }
}

/// Runs `load` and returns the messages per second. With SQS, it then checks that the queue is
/// empty and deletes it.
pub(super) fn measure_cycles(targets: &[String], load: &Load) -> anyhow::Result<f64> {
    let result = drive::run(&Plan::new(targets, load, &[])?)?;
    ensure!(report_failures(&result), "operations failed");
    if load.protocol == Protocol::Sqs {
        delete_empty_queue(&targets[0])?;
    }
    Ok(result.per_second)
}

/// Starts ElasticMQ and warms it up, because the JVM is slow until it has compiled the hot code.
pub(super) fn start_warm_elasticmq(
    jars: &Path,
    args: &WorkloadArgs,
    work_dir: &WorkDir,
) -> anyhow::Result<Server> {
    let server = Server::elasticmq(jars, &work_dir.launcher("elasticmq")?)?;
    for batch in WARM_UP_BATCHES {
        let load = Load {
            warm_up: 0.0,
            seconds: args.jvm_warm_up / WARM_UP_BATCHES.len() as f64,
            ..load(args, Protocol::Sqs, batch)
        };
        let rate = measure_cycles(&server.targets, &load)?;
        eprintln!("ElasticMQ warm-up, batches of {batch}: {rate:.0}/s");
    }
    Ok(server)
}

/// Checks that the queue is empty, because `DeleteMessage` can report success without deleting
/// anything. Then deletes the queue, so that a reused server keeps nothing from this run.
fn delete_empty_queue(address: &str) -> anyhow::Result<()> {
    let config = Agent::config_builder()
        .proxy(None)
        .timeout_global(Some(TIMEOUT));
    let agent: Agent = config.build().into();
    let call = |action: &str, body: Value| -> anyhow::Result<Value> {
        let mut response = agent
            .post(format!("http://{address}/"))
            .header("x-amz-target", format!("AmazonSQS.{action}"))
            .content_type("application/x-amz-json-1.0")
            .send(body.to_string())?;
        let text = response.body_mut().read_to_string()?;
        Ok(serde_json::from_str(&text).unwrap_or_default())
    };
    let url = &call("GetQueueUrl", json!({"QueueName": QUEUE}))?["QueueUrl"];
    let names = [
        "ApproximateNumberOfMessages",
        "ApproximateNumberOfMessagesNotVisible",
    ];
    let request = json!({"QueueUrl": url, "AttributeNames": names});
    let counts = &call("GetQueueAttributes", request)?["Attributes"];
    ensure!(
        names.iter().all(|name| counts[name] == "0"),
        "messages remain after the run: {counts}"
    );
    call("DeleteQueue", json!({"QueueUrl": url})).map(drop)
}

//! Webhook consumers and their secrets.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trellis_api::{
    Code, Operation as _,
    consumer::{Consumer, ConsumerKind, NewConsumer, Rotation},
    queues::QueueSummary,
    routes::{DeleteConsumer, PutConsumer, RotateSecret, ShowQueue},
};
use trellis_types::shell_word;

use super::args::WebhooksCommand;
use crate::{
    args::CommonArgs,
    client::{Client, ClientError, invalid_response, queue_name},
    exit::{Exit, Failure},
    output::{
        check_secret_printed, consumer::delivery_problem, format_duration, one_line, print,
        table::align_columns,
    },
    queues::{all_queues, read_concurrently},
};

/// Runs a subcommand of `trellis webhooks`.
pub fn webhooks(command: WebhooksCommand) -> Result<(), Failure> {
    match command {
        WebhooksCommand::Set {
            queue,
            url,
            concurrency,
            outage_grace,
            secret,
            headers,
            no_headers,
            id_prefix,
            common,
        } => {
            let mut text = format!("messages of {queue} are sent to {url}\n");
            let has_secret = secret.is_some();
            let consumer = NewConsumer {
                kind: ConsumerKind::Url,
                url: Some(url),
                concurrency,
                secret,
                outage_grace_s: outage_grace,
                headers: (no_headers || !headers.is_empty())
                    .then(|| parse_headers(&headers))
                    .transpose()?,
                id_prefix,
            };
            let response = common
                .connect()?
                .call(&PutConsumer::request(queue_name(&queue)?, consumer))
                .map_err(with_header_flags)?;
            common.print(&response, |consumer| {
                if !has_secret {
                    text += &format_secret(consumer.secret.as_deref(), &queue);
                }
                match consumer.outage_grace_s {
                    Some(0) => text + "every failed delivery costs a retry\n",
                    Some(grace) => format!(
                        "{text}an outage of the receiver costs no retries for up to {}\n",
                        format_duration(grace.into())
                    ),
                    None => text,
                }
            })?;
            if !has_secret && response.parse()?.secret.is_some() {
                check_secret_printed()?;
            }
            Ok(())
        }
        WebhooksCommand::List { common } => list(&common),
        WebhooksCommand::Remove { queue, common } => {
            common
                .connect()?
                .call(&DeleteConsumer::request(queue_name(&queue)?, ()))?;
            common.print_done(&format!(
                "removed the webhook of {queue}; workers can pull its messages"
            ));
            Ok(())
        }
        WebhooksCommand::RotateSecret {
            queue,
            overlap,
            common,
        } => {
            let request =
                RotateSecret::request(queue_name(&queue)?, Rotation { overlap_s: overlap });
            common.print(&common.connect()?.call(&request)?, |consumer| {
                format_secret(consumer.secret.as_deref(), &queue) + &format_overlap(overlap, &queue)
            })?;
            check_secret_printed()
        }
    }
}

/// Names the flags that allow a change of origin, if the cluster has refused one.
fn with_header_flags(mut error: ClientError) -> ClientError {
    if error.has_code(Code::Contradiction) && error.field() == Some("url") {
        error.failure.message += "; add --header or --no-headers";
    }
    error
}

/// Parses `NAME:VALUE` arguments. Errors do not repeat a value, which may be a credential.
fn parse_headers(arguments: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let mut headers = BTreeMap::new();
    for argument in arguments {
        let invalid =
            |reason: &str| Failure::new(Exit::Usage, format!("invalid --header: {reason}"));
        let (name, value) = argument
            .split_once(':')
            .ok_or_else(|| invalid("expected NAME:VALUE"))?;
        let name = name.trim().to_ascii_lowercase();
        if headers
            .insert(name.clone(), value.trim().to_owned())
            .is_some()
        {
            return Err(invalid(&format!("{name:?} is given twice")));
        }
    }
    Ok(headers)
}

fn list(common: &CommonArgs) -> Result<(), Failure> {
    let client = common.connect()?;
    let mut queues = all_queues(&client, "")?;
    queues.retain(|queue| queue.consumer_kind == Some(ConsumerKind::Url));
    let consumers = read_concurrently(&queues, |queue| read_webhook(&client, queue))?;
    let webhooks: Vec<_> = queues
        .into_iter()
        .zip(consumers)
        .filter_map(|(queue, consumer)| Some((queue, consumer?)))
        .collect();
    if common.json {
        let webhooks: Vec<_> = webhooks.into_iter().map(|(_, consumer)| consumer).collect();
        let report = client.with_silent_groups(json!({ "webhooks": webhooks }));
        print(&format!("{report:#}\n"));
        return Ok(());
    }
    let mut rows = vec![["queue", "url", "ready", "state"].map(str::to_owned)];
    for (queue, consumer) in webhooks {
        let consumer: Consumer = serde_json::from_value(consumer).map_err(invalid_response)?;
        let state = match queue.pause_left_s {
            0 => delivery_problem(&consumer).unwrap_or_else(|| "ok".to_owned()),
            _ => "paused".to_owned(),
        };
        rows.push([
            queue.name,
            one_line(&consumer.url),
            queue.ready.to_string(),
            state,
        ]);
    }
    print(&align_columns(&rows));
    Ok(())
}

/// The consumer stays untyped, so that `--json` keeps the fields of later releases.
fn read_webhook(client: &Client, queue: &QueueSummary) -> Result<Option<Value>, Failure> {
    let mut details: Value = match client.call(&ShowQueue::request(queue_name(&queue.name)?, ())) {
        Err(error) if error.has_code(Code::QueueNotFound) => return Ok(None),
        result => result?.parse_as()?,
    };
    let consumer = details.get_mut("consumer");
    let Some(consumer) = consumer.filter(|consumer| consumer["kind"] == "url") else {
        return Ok(None);
    };
    consumer["queue"] = queue.name.as_str().into();
    Ok(Some(consumer.take()))
}

/// Formats a new signing secret. The server returns it only once, so without one the text explains
/// how to rotate it.
pub(super) fn format_secret(secret: Option<&str>, queue: &str) -> String {
    match secret {
        Some(secret) => format!("signed with {secret} (save this secret; it is not shown again)\n"),
        None => format!(
            "the signing secret is unchanged; if it is lost, create a new one with `trellis webhooks rotate-secret \
             {}`\n",
            shell_word(queue)
        ),
    }
}

/// Says how long the old secret keeps signing, which matters after a leak.
fn format_overlap(overlap: Option<u32>, queue: &str) -> String {
    let time = match overlap {
        Some(0) => return "the old secret no longer signs webhooks\n".to_owned(),
        Some(seconds) => format_duration(seconds.into()),
        None => "one day".to_owned(),
    };
    format!(
        "the old secret also signs webhooks of {queue} for {time}; if it has leaked, remove it from the receiver now, or \
         rotate again with --overlap 0\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_a_new_secret_or_how_to_rotate_the_old_one() {
        let new = format_secret(Some("whsec_1"), "hooks");
        assert!(new.contains("whsec_1"), "{new}");
        let old = format_secret(None, "schedule/wishes");
        assert!(old.contains("rotate-secret schedule/wishes"), "{old}");
    }
}

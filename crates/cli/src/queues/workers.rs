//! The command `trellis queues workers`.

use std::{collections::BTreeSet, iter::once};

use serde_json::json;
use trellis_api::{
    Operation as _,
    routes::ListWorkers,
    workers::{
        ActiveWorker, LISTED_PER_WORKER_MAX, LISTED_WORKERS_MAX, Protocol, Worker, WorkerQuery,
        Workers,
    },
};
use trellis_types::{QueuePattern, TubeName};

use super::patterns::{Scope, print_each};
use crate::{
    args::CommonArgs,
    client::Client,
    exit::Failure,
    output::{format_milliseconds, one_line, table::align_columns, value_text},
};

/// The maximum number of message IDs in a worker's row.
const MESSAGES_SHOWN: usize = 3;

pub(super) fn list(queue: Option<String>, limit: u32, common: &CommonArgs) -> Result<(), Failure> {
    let limit = Some(limit as usize);
    let client = common.connect()?;
    let read =
        |queue| client.call(&ListWorkers::request((), ()).with_query(WorkerQuery { queue, limit }));
    let nothing = "no worker holds, awaits or polls for a message";
    let Some(pattern) = queue.filter(|pattern| pattern != "*") else {
        return common.print(&read(None)?, |found| {
            format_workers(&found).unwrap_or_else(|| format!("{nothing}\n"))
        });
    };
    let read_queue = |queue: &TubeName| {
        let response = read(Some(queue.to_string()))?;
        let is_named = queue.as_str() == pattern;
        if is_named
            && response.parse()?.workers.is_empty()
            && client.queue(queue.as_str())?.is_none()
        {
            return Err(client.no_queue(queue.as_str()));
        }
        Ok(response)
    };
    let served = match QueuePattern::new(&pattern) {
        QueuePattern::Prefix(_) => find_served_queues(&client)?,
        QueuePattern::Exact(_) => None,
    };
    print_each(
        &client,
        &pattern,
        served.as_ref().map_or(Scope::All, Scope::Among),
        common,
        read_queue,
        |_, found| format_workers(&found),
        nothing,
    )
}

/// Returns the queues that have workers, or `None` if one response cannot name them all.
fn find_served_queues(client: &Client) -> Result<Option<BTreeSet<String>>, Failure> {
    let query = WorkerQuery {
        queue: None,
        limit: Some(LISTED_WORKERS_MAX),
    };
    let request = ListWorkers::request((), ()).with_query(query);
    let Workers { workers, more, .. } = client.call(&request)?.parse()?;
    let may_have_others = |worker: &ActiveWorker| worker.queues.len() >= LISTED_PER_WORKER_MAX;
    if more || workers.iter().any(may_have_others) {
        return Ok(None);
    }
    let queues = workers.into_iter().flat_map(|worker| worker.queues);
    Ok(Some(queues.collect()))
}

fn format_workers(found: &Workers) -> Option<String> {
    if found.workers.is_empty() && !found.more {
        return None;
    }
    let header = [
        "address",
        "name",
        "token",
        "protocol",
        "queues",
        "waiting",
        "polling",
        "in flight",
        "holds",
    ];
    let rows = once(header.map(str::to_owned)).chain(found.workers.iter().map(row));
    let more = if found.more {
        "the list is incomplete: name a queue, raise --limit, or check `trellis status`\n"
    } else {
        ""
    };
    let advice = if found.workers.iter().any(|worker| worker.disconnected) {
        "if a disconnected worker has gone, `trellis queues release QUEUE` returns its jobs now; a job that still runs would then run twice\n"
    } else {
        ""
    };
    Some(align_columns(&rows.collect::<Vec<_>>()) + advice + more)
}

fn row(active: &ActiveWorker) -> [String; 9] {
    let or_dash = |text: &str| {
        if text.is_empty() {
            "-".to_owned()
        } else {
            one_line(text)
        }
    };
    let messages = active.messages.iter().take(MESSAGES_SHOWN);
    let messages = messages.map(|message| {
        let held = format!(
            "{} for {}",
            message.id,
            format_milliseconds(message.running_ms)
        );
        match message.returns_in_ms {
            Some(ms) => format!(
                "{held} (disconnected, returns in {})",
                format_milliseconds(ms)
            ),
            None => held,
        }
    });
    let rest = (active.in_flight > MESSAGES_SHOWN as u64).then(|| "…".to_owned());
    [
        or_dash(&active.worker.address),
        or_dash(&active.worker.name),
        or_dash(&active.worker.token),
        value_text(&json!(active.worker.protocol)),
        active.queues.join(","),
        active.waiting.to_string(),
        active.polling.to_string(),
        active.in_flight.to_string(),
        or_dash(&messages.chain(rest).collect::<Vec<_>>().join(", ")),
    ]
}

/// Describes a worker, as in `mailer-1 at 10.0.0.5, token mail`.
pub(super) fn describe_worker(worker: &Worker) -> String {
    let address = match (worker.protocol, worker.address.as_str()) {
        (Protocol::Webhook, host) => format!("webhook {host}"),
        (_, "") => "an unknown address".to_owned(),
        (_, address) => address.to_owned(),
    };
    let mut text = match worker.name.as_str() {
        "" => address,
        name => format!("{name} at {address}"),
    };
    if !worker.token.is_empty() {
        text += &format!(", token {}", worker.token);
    }
    one_line(&text)
}

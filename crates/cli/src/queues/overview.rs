//! `trellis queues list`, `stats`, `pause` and `resume`.

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use trellis_api::{
    Operation as _,
    queues::{Pause, Queue, QueueQuery, QueueSummary},
    routes::{ListQueues, PauseQueue, ResumeQueue, ShowStats},
    stats::Stats,
    status::QueueStatus,
};

use super::settings::{format_settings, retry_summary};
use crate::{
    args::{ApiArgs, CommonArgs},
    client::{Client, queue_name},
    exit::{Exit, Failure},
    output::{
        consumer::describe_consumer,
        format_duration, format_milliseconds, one_line, print,
        table::{QueueRow, queue_table},
    },
};

/// Reads all pages of the queues and tubes whose names start with `prefix`.
pub(crate) fn all_queues(client: &Client, prefix: &str) -> Result<Vec<QueueSummary>, Failure> {
    read_pages(client, prefix)
}

fn read_pages<T: DeserializeOwned>(client: &Client, prefix: &str) -> Result<Vec<T>, Failure> {
    #[derive(Deserialize)]
    struct Page<T> {
        queues: Vec<T>,
        next: Option<String>,
    }
    let (mut queues, mut next) = (Vec::new(), Some(String::new()));
    while let Some(cursor) = next {
        let query = QueueQuery {
            prefix: prefix.to_owned(),
            cursor,
            ..QueueQuery::default()
        };
        let page: Page<T> = client
            .call(&ListQueues::request((), ()).with_query(query))?
            .parse_as()?;
        queues.extend(page.queues);
        next = page.next;
    }
    Ok(queues)
}

/// The existing tubes and queues that match `PREFIX*`, or the given name if it is not a pattern.
fn expand_pattern(client: &Client, pattern: &str) -> Result<Vec<String>, Failure> {
    let Some(prefix) = pattern.strip_suffix('*') else {
        return Ok(vec![pattern.to_owned()]);
    };
    let queues = all_queues(client, prefix)?;
    if queues.is_empty() {
        let reason = format!("no tube or queue name starts with {prefix:?}");
        return Err(Failure::new(Exit::Failed, reason));
    }
    Ok(queues.into_iter().map(|queue| queue.name).collect())
}

/// The number of messages in all states.
pub fn backlog(queue: &Queue) -> u64 {
    queue.ready + queue.delayed + queue.in_flight + queue.buried
}

/// Runs `trellis queues list`.
pub(super) fn list(prefix: &str, common: &CommonArgs) -> Result<(), Failure> {
    let client = common.connect()?;
    if common.json {
        // The queues stay untyped, to keep the fields of later releases.
        let mut queues: Vec<Value> = read_pages(&client, prefix)?;
        queues.retain(|queue| queue["managed"] == true);
        print(&format!("{:#}\n", json!({ "queues": queues })));
        return Ok(());
    }
    let mut queues = all_queues(&client, prefix)?;
    queues.retain(|queue| queue.managed);
    queues.sort_by_key(|queue| {
        !queue
            .status
            .as_ref()
            .is_some_and(|status| status.needs_attention)
    });
    let rows = queues.iter().map(|queue| QueueRow {
        name: &queue.name,
        counts: [
            queue.ready,
            queue.in_flight,
            queue.delayed,
            queue.buried,
            queue.waiting,
        ],
        oldest_age_s: queue.oldest_age_s,
        note: list_note(queue),
    });
    print(&queue_table("queue", &rows.collect::<Vec<_>>()));
    Ok(())
}

/// The status, with its explanation if it needs attention, and the number of dead letters.
fn list_note(queue: &QueueSummary) -> String {
    let status = match &queue.status {
        Some(status) if status.needs_attention => format_status(status),
        Some(status) => status_name(status),
        None if queue.pause_left_s > 0 => "paused".to_owned(),
        None => String::new(),
    };
    match queue.dead {
        0 => status,
        dead => format!("{status} ({dead} dead)"),
    }
}

fn status_name(status: &QueueStatus) -> String {
    status.code.name().replace('_', " ")
}

fn format_status(status: &QueueStatus) -> String {
    format!("{}: {}", status_name(status), one_line(&status.detail))
}

/// Runs `trellis queues stats`.
pub(super) fn stats(queue: &str, common: &CommonArgs) -> Result<(), Failure> {
    let response = common
        .connect()?
        .call(&ShowStats::request(queue_name(queue)?, ()))?;
    common.print(&response, format_stats)
}

fn format_stats(stats: Stats) -> String {
    let queue = &stats.queue;
    let mut text = match &queue.settings {
        Some(settings) => retry_summary(settings),
        None => "plain tube: convert it to a managed queue with `trellis queues set`".to_owned(),
    };
    text += &format!(
        "\nnow: ready {}, delayed {}, in flight {}, buried {}, bytes {}",
        queue.ready, queue.delayed, queue.in_flight, queue.buried, queue.bytes
    );
    if let Some(age) = queue.oldest_age_s {
        text += &format!(", oldest age {age} s");
    }
    text += &format!(", waiting {}", queue.waiting);
    // The status normally describes a pause, but earlier releases send no status.
    if queue.status.is_none() && queue.pause_left_s > 0 {
        text += &format!(", pause left {} s", queue.pause_left_s);
    }
    text += "\n";
    if let Some(status) = &queue.status {
        text += &format!("status: {}\n", format_status(status));
    }
    if queue.dead > 0 {
        text += &format!(
            "dead letters: {} (see `trellis queues causes`)\n",
            queue.dead
        );
    }
    text.extend(queue.consumer.as_ref().map(describe_consumer));
    if let Some(rates) = stats.per_minute {
        let rates = [
            ("sent", rates.sent),
            ("delivered", rates.delivered),
            ("done", rates.done),
            ("failed", rates.failed),
            ("died", rates.died),
        ];
        let rates = rates.map(|(name, rate)| format!("{name} {}", json!(rate)));
        text += &format!("per minute: {}\n", rates.join(", "));
    }
    for (name, times) in [("wait", stats.wait), ("run", stats.run)] {
        text.extend(times.map(|times| {
            let (p50, p95) = (
                format_milliseconds(times.p50_ms),
                format_milliseconds(times.p95_ms),
            );
            format!(
                "{name} time: p50 {p50}, p95 {p95} ({} in the last 5 to 10 minutes)\n",
                times.count
            )
        }));
    }
    if let Some(totals) = stats.totals {
        let totals = [
            ("sent", totals.sent),
            ("delivered", totals.delivered),
            ("done", totals.done),
            ("failed", totals.failed),
            ("died", totals.died),
            ("dropped", totals.dropped),
            ("expired", totals.expired),
            ("deleted", totals.deleted),
            ("moved in", totals.moved_in),
            ("moved out", totals.moved_out),
            ("duplicates", totals.duplicates),
            ("operations", totals.operations),
        ];
        let totals = totals.map(|(name, count)| format!("{name} {count}"));
        text += &format!("since creation: {}\n", totals.join(", "));
    }
    text.extend(queue.settings.as_ref().map(format_settings));
    text
}

/// Runs `trellis queues pause`.
pub(super) fn pause(pattern: &str, for_s: Option<u32>, args: &ApiArgs) -> Result<(), Failure> {
    let client = args.connect()?;
    let end = match for_s {
        Some(seconds) => format!("for {}", format_duration(seconds.into())),
        None => "until `trellis queues resume`".to_owned(),
    };
    for queue in expand_pattern(&client, pattern)? {
        client.call(&PauseQueue::request(queue_name(&queue)?, Pause { for_s }))?;
        print(&format!(
            "{queue} is paused {end}; messages can still be sent\n"
        ));
    }
    Ok(())
}

/// Runs `trellis queues resume`.
pub(super) fn resume(pattern: &str, args: &ApiArgs) -> Result<(), Failure> {
    let client = args.connect()?;
    for queue in expand_pattern(&client, pattern)? {
        client.call(&ResumeQueue::request(queue_name(&queue)?, ()))?;
        print(&format!("{queue} is resumed\n"));
    }
    Ok(())
}

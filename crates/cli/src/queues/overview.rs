//! `trellis queues list`, `stats`, `pause` and `resume`.

use serde_json::json;
use trellis_api::{
    Operation as _,
    queues::{Pause, Queue, QueueQuery, QueueSummary},
    routes::{ListQueues, PauseQueue, ResumeQueue, ShowStats},
    stats::Stats,
};

use super::settings::{format_settings, retry_summary};
use crate::{
    args::{ApiArgs, CommonArgs},
    client::{Client, queue_name},
    exit::Failure,
    output::{
        duration, print,
        table::{QueueRow, queue_table},
    },
};

/// Reads all pages of the queues and tubes whose names start with `prefix`.
pub(super) fn all_queues(client: &Client, prefix: &str) -> Result<Vec<QueueSummary>, Failure> {
    let (mut queues, mut next) = (Vec::new(), Some(String::new()));
    while let Some(cursor) = next {
        let query = QueueQuery {
            prefix: prefix.to_owned(),
            cursor,
            ..QueueQuery::default()
        };
        let page = client
            .call(&ListQueues::request((), ()).with_query(query))?
            .parse()?;
        queues.extend(page.queues);
        next = page.next;
    }
    Ok(queues)
}

/// The number of messages in all states.
pub fn backlog(queue: &Queue) -> u64 {
    queue.ready + queue.delayed + queue.in_flight + queue.buried
}

/// `trellis queues list`
pub(super) fn list(prefix: &str, common: &CommonArgs) -> Result<(), Failure> {
    let mut queues = all_queues(&common.connect()?, prefix)?;
    queues.retain(|queue| queue.managed);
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
        is_paused: queue.pause_left_s > 0,
    });
    print(&match common.json {
        true => format!("{:#}\n", json!({ "queues": queues })),
        false => queue_table("queue", &rows.collect::<Vec<_>>()),
    });
    Ok(())
}

/// `trellis queues stats`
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
    text += &format!(
        ", waiting {}, pause left {} s\n",
        queue.waiting, queue.pause_left_s
    );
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

/// `trellis queues pause`
pub(super) fn pause(queue: &str, for_s: Option<u32>, args: &ApiArgs) -> Result<(), Failure> {
    args.connect()?
        .call(&PauseQueue::request(queue_name(queue)?, Pause { for_s }))?;
    let end = match for_s {
        Some(seconds) => format!("for {}", duration(seconds.into())),
        None => "until `trellis queues resume`".to_owned(),
    };
    print(&format!(
        "{queue} is paused {end}; messages can still be sent\n"
    ));
    Ok(())
}

/// `trellis queues resume`
pub(super) fn resume(queue: &str, args: &ApiArgs) -> Result<(), Failure> {
    args.connect()?
        .call(&ResumeQueue::request(queue_name(queue)?, ()))?;
    print(&format!("{queue} is resumed\n"));
    Ok(())
}

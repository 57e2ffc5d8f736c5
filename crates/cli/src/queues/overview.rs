//! `trellis queues list`, `stats`, `pause` and `resume`.

use serde_json::{Value, json};
use trellis_api::{
    Operation as _,
    queues::{Pause, Queue, QueueSummary},
    routes::{PauseQueue, ResumeQueue, ShowStats},
    stats::Stats,
};

use super::{
    patterns::{Scope, all_queues, change_each, expand_pattern, print_each, read_pages},
    settings::{format_settings, retry_summary},
};
use crate::{
    args::{ApiArgs, CommonArgs},
    client::queue_name,
    exit::Failure,
    output::{
        consumer::describe_consumer,
        format_duration, format_milliseconds, notice, one_line, print,
        table::{format_status, format_worker_count, queue_table},
    },
};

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
        let needs_attention = |queue: &Value| queue["status"]["needs_attention"] == true;
        queues.retain(|queue| queue["managed"] == true || needs_attention(queue));
        queues.sort_by_key(|queue| !needs_attention(queue));
        let report = client.with_silent_groups(json!({ "queues": queues }));
        print(&format!("{report:#}\n"));
        return Ok(());
    }
    let mut queues = all_queues(&client, prefix)?;
    let needs_attention = |queue: &QueueSummary| {
        queue
            .status
            .as_ref()
            .is_some_and(|status| status.needs_attention)
    };
    queues.retain(|queue| queue.managed || needs_attention(queue));
    queues.sort_by_key(|queue| !needs_attention(queue));
    print(&queue_table("queue", &queues));
    if queues.iter().any(|queue| !queue.managed) {
        notice("the list includes plain tubes that need attention; `trellis tubes list` shows all");
    }
    Ok(())
}

/// Runs `trellis queues stats`.
pub(super) fn stats(queue: &str, common: &CommonArgs) -> Result<(), Failure> {
    let client = common.connect()?;
    print_each(
        &client,
        queue,
        Scope::All,
        common,
        |queue| client.call(&ShowStats::request(queue.clone(), ())),
        |_, stats| Some(format_stats(stats)),
        "no matching queues",
    )
}

fn format_stats(stats: Stats) -> String {
    let queue = &stats.queue;
    let ready = queue.ready.saturating_sub(queue.ready_dead_letters);
    let mut text = match &queue.settings {
        Some(settings) => retry_summary(settings),
        None => "plain tube: `trellis tubes convert` adds history and counters, without changing delivery".to_owned(),
    };
    text += &format!(
        "\nnow: ready {}, delayed {}, in flight {}, dead {}, bytes {}",
        ready, queue.delayed, queue.in_flight, queue.dead, queue.bytes
    );
    if let Some(age) = queue.oldest_age_s.filter(|_| ready > 0) {
        text += &format!(", longest wait {}", format_duration(age));
    }
    let workers = format_worker_count(queue.workers, queue.workers_found);
    text += &format!(", workers {workers}, waiting {}", queue.waiting);
    text += "\n";
    if let Some(status) = &queue.status {
        text += &format!("status: {}\n", format_status(status));
    }
    if let Some(group) = stats.group {
        text += &format!("shard: {group}\n");
    }
    if stats.unmatched > 0 {
        text += &format!(
            "messages in which from_body found nothing: {}\n",
            stats.unmatched
        );
    }
    if let Some(failure) = &queue.last_failure {
        let line = format!(
            "last failure: {}, {} ago: {}",
            failure.message_id,
            format_duration(failure.age_s),
            one_line(&failure.error)
        );
        text += line.trim_end_matches([':', ' ']);
        text += "\n";
    }
    let dead = queue.dead + queue.ready_dead_letters;
    if dead > 0 {
        text += &format!("dead letters: {dead} (see `trellis queues causes`)\n");
    }
    if queue.failed_jobs > 0 {
        text += &format!(
            "unresolved failed jobs: {} (see `trellis queues failed`)\n",
            queue.failed_jobs
        );
    }
    if queue.expired_failed_jobs > 0 {
        text += &format!("expired failed jobs: {}\n", queue.expired_failed_jobs);
    }
    text.extend(queue.consumer.as_ref().map(describe_consumer));
    if let Some(rates) = stats.per_minute {
        let deleted_with_error = rates.given_up + rates.retried_as_copy;
        let rates = [
            ("sent", rates.sent),
            ("delivered", rates.delivered),
            ("done", rates.done - deleted_with_error),
            ("failed jobs", rates.given_up),
            (
                "failed attempts",
                rates.failed - rates.postponed + deleted_with_error,
            ),
            ("postponed", rates.postponed),
            ("died", rates.died),
        ];
        // A failure report can be counted in a later period than the deletion of its job, so the
        // subtractions above can give a negative rate.
        let rounded = |rate: f64| (rate.max(0.0) * 100.0).round() / 100.0;
        let rates = rates.map(|(name, rate)| format!("{name} {}", json!(rounded(rate))));
        text += &format!(
            "per minute: {} (over the last 5 minutes)\n",
            rates.join(", ")
        );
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
            ("done", totals.succeeded()),
            ("failed jobs", totals.given_up),
            ("failed attempts", totals.failed_attempts()),
            ("postponed", totals.postponed),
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

    if let Some(left) = queue.settings_pending {
        text += &format!("applying new settings: about {left} messages and keys left\n");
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
    let queues = expand_pattern(&client, pattern)?;
    change_each(&queues, String::as_str, |queue| {
        client.call(&PauseQueue::request(queue_name(queue)?, Pause { for_s }))?;
        print(&format!("{queue} is paused {end}; only deliveries stop\n"));
        Ok(())
    })?;
    client.require_all_shards()
}

/// Runs `trellis queues resume`.
pub(super) fn resume(pattern: &str, args: &ApiArgs) -> Result<(), Failure> {
    let client = args.connect()?;
    let queues = expand_pattern(&client, pattern)?;
    change_each(&queues, String::as_str, |queue| {
        client.call(&ResumeQueue::request(queue_name(queue)?, ()))?;
        print(&format!("{queue} is resumed\n"));
        Ok(())
    })?;
    client.require_all_shards()
}

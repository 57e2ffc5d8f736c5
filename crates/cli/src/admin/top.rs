//! `trellis top` and `trellis tubes list`.

use std::{
    fmt::Write as _,
    io::{IsTerminal as _, stdout},
    thread,
    time::{Duration, Instant},
};

use serde::Deserialize as _;
use trellis_api::queues::Queues;
use trellis_types::GroupId;

use super::status::{StatusSummary, format_readiness, member_table};
use crate::{
    args::{AdminArgs, EitherPortArgs},
    exit::Failure,
    output::{
        check_printed, failed_job_count, notice, print, print_stderr, table::queue_table,
        unreachable_groups_warning,
    },
};

/// The sort order of tubes.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum TubeOrder {
    /// Most ready jobs first.
    Backlog,
    /// Oldest ready job first.
    Oldest,
    /// By name.
    Name,
}

const TUBES_SHOWN: usize = 15;

/// Moves the cursor to the top left. Clearing the screen for each refresh would flicker on a slow
/// connection.
const HOME: &str = "\x1b[H";
const CLEAR_LINE_END: &str = "\x1b[K\n";
const CLEAR_BELOW: &str = "\x1b[J";
const CLEAR_SCREEN: &str = "\x1b[2J";

/// Shows the nodes, the rate of puts and the tubes with the largest backlog. On a terminal, it
/// refreshes until interrupted.
pub fn top(admin: &AdminArgs, interval_s: u64) -> Result<(), Failure> {
    let node = admin.connect()?;
    let is_terminal = stdout().is_terminal();
    let mut previous: Option<(Instant, u64)> = None;
    loop {
        let path = format!("/v1/queues?sort=backlog&limit={TUBES_SHOWN}");
        let status: StatusSummary = node.get("/v1/status")?.parse()?;
        let page: Queues = node.get(&path)?.parse()?;
        let sent = page.totals.sent;
        let now = Instant::now();
        let rate = previous.map(|(at, count)| {
            sent.saturating_sub(count) as f64 / now.duration_since(at).as_secs_f64()
        });
        let screen = format_screen(&status, &page, rate);
        if !is_terminal {
            print(&screen);
            return Ok(());
        }
        let clear = if previous.is_none() { CLEAR_SCREEN } else { "" };
        let lines = screen.replace('\n', CLEAR_LINE_END);
        print(&format!("{clear}{HOME}{lines}{CLEAR_BELOW}"));
        check_printed()?;
        previous = Some((now, sent));
        thread::sleep(Duration::from_secs(interval_s));
    }
}

/// Prints up to 100 tubes. The admin port and the API serve the same list.
pub fn tubes(
    endpoint: &EitherPortArgs,
    sort: TubeOrder,
    prefix: &str,
    as_json: bool,
) -> Result<(), Failure> {
    let order = match sort {
        TubeOrder::Backlog => "backlog",
        TubeOrder::Oldest => "oldest",
        TubeOrder::Name => "name",
    };
    // No other character of a valid tube name needs escaping.
    let prefix = prefix.replace('+', "%2B").replace(';', "%3B");
    let path = format!("/v1/queues?sort={order}&prefix={prefix}");
    let response = match endpoint.connect_to_api() {
        Some(client) => client?.get_from_api(&path)?,
        None => {
            let node = endpoint.connect_to_admin()?;
            let response = node.get(&path)?;
            // Unlike the API, the admin port answers without a majority.
            let status = node.get("/v1/status").and_then(|status| status.parse());
            match status {
                Ok(StatusSummary { not_ready, .. }) if not_ready.is_empty() => {}
                Ok(StatusSummary { not_ready, .. }) => notice(&format!(
                    "these counts may be outdated, because the node is not ready: {}",
                    not_ready.join("; ")
                )),
                Err(failure) => notice(&format!(
                    "these counts may be outdated, because the node's status is unknown: {}",
                    failure.message
                )),
            }
            response
        }
    };
    if as_json {
        let page = response.into_result()?;
        let silent: Vec<GroupId> = Vec::deserialize(&page["silent_groups"]).unwrap_or_default();
        print_stderr(&unreachable_groups_warning(&silent).unwrap_or_default());
        print(&format!("{page:#}\n"));
    } else {
        print(&tube_table(&response.parse()?));
    }
    Ok(())
}

fn format_screen(status: &StatusSummary, page: &Queues, rate: Option<f64>) -> String {
    let totals = &page.totals;
    let mut text = format_readiness(status);
    // Writing to a string cannot fail.
    let _ = writeln!(
        text,
        "leader {}; {} ready, {} in flight, {} delayed, {} buried, {} recorded; {} workers or webhook senders waiting; {} puts/s\n",
        status.leader.as_deref().unwrap_or("none"),
        totals.ready.saturating_sub(totals.ready_dead_letters),
        totals.in_flight,
        totals.delayed,
        totals.buried,
        failed_job_count(totals.failed_jobs),
        totals.waiting,
        rate.map_or_else(|| "-".to_owned(), |rate| format!("{rate:.0}")),
    );
    text.push_str(&member_table(&status.members));
    text.push('\n');
    text.push_str(&tube_table(page));
    text
}

fn tube_table(page: &Queues) -> String {
    let mut text = queue_table("tube", &page.queues);
    let (shown, total) = (page.queues.len() as u64, page.totals.queues);
    if total > shown {
        let _ = writeln!(text, "{shown} of {total} tubes");
    }
    text + &unreachable_groups_warning(&page.silent_groups).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use trellis_api::queues::{QueueSummary, QueueTotals};

    use super::*;

    fn empty_page() -> Queues {
        Queues {
            totals: QueueTotals::default(),
            series: None,
            queues: Vec::new(),
            next: None,
            silent_groups: Vec::new(),
        }
    }

    #[test]
    fn a_truncated_table_shows_the_total() {
        let queue = QueueSummary {
            name: "mail".to_owned(),
            ready: 3,
            oldest_age_s: Some(7_300),
            pause_left_s: 5,
            ..QueueSummary::default()
        };
        let mut page = empty_page();
        page.totals.queues = 7;
        page.queues.push(queue);
        let text = tube_table(&page);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].starts_with("mail"), "{text}");
        assert!(lines[1].ends_with("2h  paused"), "{text}");
        assert_eq!(lines[2], "1 of 7 tubes");
    }

    #[test]
    fn the_waiting_count_is_not_attributed_to_workers_alone() {
        let mut page = empty_page();
        page.totals.waiting = 22;
        let text = format_screen(&StatusSummary::default(), &page, None);
        assert!(text.contains("22 workers or webhook senders"), "{text}");
    }
}

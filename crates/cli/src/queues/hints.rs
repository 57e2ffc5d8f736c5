//! Hints that suggest the command that the user probably meant. If a request for a hint's data
//! fails, the error is ignored.

use std::collections::BTreeSet;

use trellis_api::{Operation as _, routes::ListNames};

use super::patterns::{all_queues, expand_pattern};
use crate::{
    client::{Client, queue_name},
    output::{failed_job_count, notice, shell_word},
};

/// The most queues that are scanned for similar names, and the most names that are suggested.
const SCANNED_QUEUES_MAX: usize = 10;
const SUGGESTIONS_MAX: usize = 5;

/// If the queues of `pattern` have failed jobs, suggests running `command` for them. This is called
/// after a command for dead letters, which does not cover failed jobs.
pub(super) fn mention_failed_jobs(client: &Client, pattern: &str, command: &str, flags: &str) {
    let count: u64 = match pattern.strip_suffix('*') {
        Some(prefix) => all_queues(client, prefix)
            .iter()
            .flatten()
            .map(|queue| queue.failed_jobs)
            .sum(),
        None => client
            .queue(pattern)
            .ok()
            .flatten()
            .map_or(0, |queue| queue.failed_jobs),
    };
    if count > 0 {
        let (jobs, queue) = (failed_job_count(count), shell_word(pattern));
        notice(&format!(
            "this does not cover the {jobs} of {queue}: use `trellis queues {command} {queue}{flags}`"
        ));
    }
}

/// Reports the expired failed jobs of the queues of `pattern`, which no search can find.
pub(super) fn mention_expired_jobs(client: &Client, pattern: &str) {
    let count: u64 = match pattern.strip_suffix('*') {
        Some(prefix) => all_queues(client, prefix)
            .iter()
            .flatten()
            .map(|queue| queue.expired_failed_jobs)
            .sum(),
        None => client
            .queue(pattern)
            .ok()
            .flatten()
            .map_or(0, |queue| queue.expired_failed_jobs),
    };
    if count > 0 {
        let jobs = failed_job_count(count);
        let queue = shell_word(pattern);
        notice(&format!(
            "{jobs} of {queue} expired from history and cannot be listed: check your framework, \
             and then run `trellis queues dismiss {queue} --expired`"
        ));
    }
}

/// Suggests job names that resemble `typed`, the value of `--name`, after a command has matched
/// nothing. Prints nothing if the flag was not given or a job has that name. `is_name_for` is the
/// command's rule for comparing `typed` with a name.
pub(super) fn suggest_names(
    client: &Client,
    pattern: &str,
    typed: Option<&str>,
    is_name_for: fn(&str, &str) -> bool,
) {
    let Some(typed) = typed else {
        return;
    };
    let read = |queue: &String| {
        client
            .call(&ListNames::request(queue_name(queue).ok()?, ()))
            .ok()?
            .parse()
            .ok()
    };
    let queues = expand_pattern(client, pattern).unwrap_or_default();
    let names: BTreeSet<_> = queues
        .iter()
        .take(SCANNED_QUEUES_MAX)
        .filter_map(read)
        .flat_map(|found| found.names)
        .map(|job| job.name)
        .collect();
    if names.iter().any(|name| is_name_for(typed, name)) {
        return;
    }
    let simplify = |name: &str| name.replace('\\', "").to_lowercase();
    let similar: Vec<_> = names
        .iter()
        .filter(|name| simplify(name).contains(&simplify(typed)))
        .take(SUGGESTIONS_MAX)
        .map(|name| shell_word(name))
        .collect();
    if similar.is_empty() {
        notice("nothing matches this name: see `trellis queues names`");
    } else {
        notice(&format!(
            "nothing matches; did you mean --name {}?",
            similar.join(" or ")
        ));
    }
}

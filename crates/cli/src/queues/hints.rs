//! Hints that suggest the command that the user probably meant. If a request for a hint's data
//! fails, the error is ignored.

use std::collections::BTreeSet;

use trellis_api::{Operation as _, routes::ListNames};
use trellis_types::{QueuePattern, shell_word};

use super::patterns::{all_queues, expand_pattern};
use crate::{
    client::{Client, queue_name},
    output::{failed_job_count, notice},
};

/// The most queues that are scanned for similar names, and the most names that are suggested.
const SCANNED_QUEUES_MAX: usize = 10;
const SUGGESTIONS_MAX: usize = 5;

/// The failures of one queue, or of all that match a pattern.
#[derive(Default)]
struct FailureCounts {
    failed_jobs: u64,
    expired_jobs: u64,
    /// Buried messages, and those in dead-letter queues. Early releases report only the former.
    dead_letters: u64,
    /// The queues that hold dead letters which `dead_letters` does not cover, because their source
    /// is outside the pattern or was deleted.
    holders: Vec<String>,
}

impl FailureCounts {
    fn read(client: &Client, pattern: &str) -> Self {
        let mut counts = Self::default();
        if let QueuePattern::Prefix(prefix) = QueuePattern::new(pattern) {
            let (mut held, mut sent_away) = (0, 0);
            for queue in all_queues(client, prefix).iter().flatten() {
                held += queue.ready_dead_letters;
                sent_away += queue.dead.saturating_sub(queue.buried);
                if queue.ready_dead_letters > 0 {
                    counts.holders.push(queue.name.clone());
                }
                counts.failed_jobs += queue.failed_jobs;
                counts.expired_jobs += queue.expired_failed_jobs;
                counts.dead_letters += queue.dead;
            }
            if held <= sent_away {
                counts.holders.clear();
            }
        } else if let Ok(Some(queue)) = client.queue(pattern) {
            counts.failed_jobs = queue.failed_jobs;
            counts.expired_jobs = queue.expired_failed_jobs;
            counts.dead_letters = queue.dead;
            counts
                .holders
                .extend((queue.ready_dead_letters > 0).then_some(queue.name));
        }
        counts
    }
}

/// If the queues of `pattern` have failed jobs, suggests running `command` for them. This is called
/// after a command for dead letters, which does not cover failed jobs.
pub(super) fn mention_failed_jobs(client: &Client, pattern: &str, command: &str, flags: &str) {
    let count = FailureCounts::read(client, pattern).failed_jobs;
    if count > 0 {
        let (jobs, queue) = (failed_job_count(count), shell_word(pattern));
        notice(&format!(
            "this does not cover the {jobs} of {queue}: use `trellis queues {command} {queue}{flags}`"
        ));
    }
}

/// Names the queues of `pattern` that hold dead letters whose source is outside the pattern or was
/// deleted. An action on the state `dead` does not cover those, because they are ready there.
pub(super) fn mention_held_dead_letters(client: &Client, pattern: &str) {
    for holder in FailureCounts::read(client, pattern)
        .holders
        .iter()
        .take(SUGGESTIONS_MAX)
    {
        notice(&format!(
            "this does not cover the messages in {holder} that died in other queues; `trellis queues redrive {}` returns them",
            shell_word(holder)
        ));
    }
}

/// Reports the failures of the queues of `pattern` that a list of failed jobs leaves out.
pub(super) fn mention_other_failures(client: &Client, pattern: &str) {
    let counts = FailureCounts::read(client, pattern);
    let queue = shell_word(pattern);
    if counts.dead_letters > 0 {
        let jobs = match counts.dead_letters {
            1 => "1 dead letter or buried job".to_owned(),
            count => format!("{count} dead letters or buried jobs"),
        };
        notice(&format!(
            "this does not cover the {jobs} of {queue}: use `trellis queues dead-letters {queue}`"
        ));
    }
    for holder in counts.holders.iter().take(SUGGESTIONS_MAX) {
        notice(&format!(
            "{holder} holds messages that died in other queues: use `trellis queues dead-letters {}`",
            shell_word(holder)
        ));
    }
    if counts.expired_jobs > 0 {
        let jobs = failed_job_count(counts.expired_jobs);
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
        .map(shell_word)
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

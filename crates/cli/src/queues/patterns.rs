//! Queue patterns such as `mail.*`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use trellis_api::{
    Code, Operation as _,
    queues::{QueueQuery, QueueSummary},
    routes::ListQueues,
};
use trellis_types::{QueuePattern, TubeName};

use super::concurrent::read_concurrently;
use crate::{
    args::CommonArgs,
    client::{Client, ClientError, Response, queue_name},
    exit::{Exit, Failure},
    output::print,
};

/// Reads all pages of the queues and tubes whose names start with `prefix`.
pub(crate) fn all_queues(client: &Client, prefix: &str) -> Result<Vec<QueueSummary>, Failure> {
    read_pages(client, prefix)
}

pub(super) fn read_pages<T: DeserializeOwned>(
    client: &Client,
    prefix: &str,
) -> Result<Vec<T>, Failure> {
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
pub(super) fn expand_pattern(client: &Client, pattern: &str) -> Result<Vec<String>, Failure> {
    let QueuePattern::Prefix(prefix) = QueuePattern::new(pattern) else {
        return Ok(vec![pattern.to_owned()]);
    };
    let queues = all_queues(client, prefix)?;
    if queues.is_empty() {
        return Err(no_match(client, prefix));
    }
    Ok(queues.into_iter().map(|queue| queue.name).collect())
}

/// The queues among the matches of a pattern that hold dead letters of other queues. Such a dead
/// letter belongs to its source if that matches too, and otherwise to its holder.
#[derive(Default)]
pub(super) struct Holders {
    prefix: String,
    names: BTreeSet<String>,
}

impl Holders {
    pub(super) fn among(prefix: &str, queues: &[QueueSummary]) -> Self {
        let holders = queues.iter().filter(|queue| queue.held_dead_letters > 0);
        Self {
            prefix: prefix.to_owned(),
            names: holders.map(|queue| queue.name.clone()).collect(),
        }
    }

    /// Finds none if `pattern` is a single name.
    pub(super) fn read(client: &Client, pattern: &str) -> Result<Self, Failure> {
        match QueuePattern::new(pattern) {
            QueuePattern::Prefix(prefix) => Ok(Self::among(prefix, &all_queues(client, prefix)?)),
            QueuePattern::Exact(_) => Ok(Self::default()),
        }
    }

    /// Returns the value of the filter `except_sources` for `queue`, or `None` unless it is a
    /// holder.
    pub(super) fn except_sources(&self, queue: &str) -> Option<String> {
        self.names.contains(queue).then(|| self.prefix.clone())
    }
}

/// Returns the error for a pattern that matches no queue. If a shard did not respond, the error
/// reports that instead, because the shard may have matching queues.
pub(super) fn no_match(client: &Client, prefix: &str) -> Failure {
    let reason = format!("no tube or queue name starts with {prefix:?}");
    client
        .require_all_shards()
        .err()
        .unwrap_or_else(|| Failure::new(Exit::Failed, reason))
}

/// Calls `change` for each target, and stops at the first error. If the targets belong to several
/// queues, the error lists the queues that were not completely processed.
pub(super) fn change_each<T>(
    targets: &[T],
    queue_of: impl Fn(&T) -> &str,
    mut change: impl FnMut(&T) -> Result<(), Failure>,
) -> Result<(), Failure> {
    for (index, target) in targets.iter().enumerate() {
        change(target).map_err(|mut failure| {
            if targets
                .iter()
                .any(|other| queue_of(other) != queue_of(target))
            {
                let mut left: Vec<_> = targets[index..].iter().map(&queue_of).collect();
                left.dedup();
                failure.message += &format!("; not finished: {}", left.join(", "));
            }
            failure
        })?;
    }
    Ok(())
}

/// Which of the queues that match a pattern a command has to ask. Each costs a request, and a
/// cluster may have thousands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope<'a> {
    All,
    Among(&'a BTreeSet<String>),
    /// Those that have messages, or dead letters in other queues.
    Live,
    LiveOrFinished,
    Keys,
    Delayed,
    InFlight,
    DeadLetters,
    History,
    FailedJobs,
}

impl Scope<'_> {
    pub(super) fn includes(self, queue: &QueueSummary) -> bool {
        let pending = queue.ready + queue.delayed + queue.in_flight;
        let dead = queue.dead + queue.buried;
        match self {
            Self::All => true,
            Self::Among(names) => names.contains(&queue.name),
            Self::Live => pending + dead > 0,
            Self::LiveOrFinished => Self::Live.includes(queue) || Self::History.includes(queue),
            Self::Keys => queue.managed && Self::Live.includes(queue),
            Self::Delayed => queue.delayed > 0,
            Self::InFlight => queue.in_flight > 0,
            // A queue may hold the dead letters of others in any state.
            Self::DeadLetters => dead > 0 || (queue.managed && pending > 0),
            Self::History => queue.keeps_history.unwrap_or(queue.managed),
            Self::FailedJobs => {
                let is_counted = queue.counts_all_failed_jobs == Some(true)
                    || queue.keeps_history == Some(false);
                !is_counted || queue.failed_jobs + queue.expired_failed_jobs > 0
            }
        }
    }
}

/// Returns the queues in `scope` that match a pattern, or the given name if it is not a pattern.
fn queues_in_scope(client: &Client, pattern: &str, scope: Scope) -> Result<Vec<TubeName>, Failure> {
    let QueuePattern::Prefix(prefix) = QueuePattern::new(pattern) else {
        return Ok(vec![queue_name(pattern)?]);
    };
    all_queues(client, prefix)?
        .iter()
        .filter(|queue| scope.includes(queue))
        .map(|queue| queue_name(&queue.name))
        .collect()
}

/// Returns `None` if a match of a pattern no longer exists. A plain tube disappears when it becomes
/// empty.
fn unless_gone<T>(
    result: Result<T, ClientError>,
    queue: &TubeName,
    pattern: &str,
) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if error.has_code(Code::QueueNotFound) && queue.as_str() != pattern => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the result of `read` for one queue, or for each in `scope` that matches a pattern.
pub(super) fn read_each<T>(
    client: &Client,
    pattern: &str,
    scope: Scope,
    mut read: impl FnMut(&TubeName) -> Result<T, ClientError>,
) -> Result<Vec<(TubeName, T)>, Failure> {
    let mut results = Vec::new();
    for queue in queues_in_scope(client, pattern, scope)? {
        if let Some(result) = unless_gone(read(&queue), &queue, pattern)? {
            results.push((queue, result));
        }
    }
    Ok(results)
}

/// Prints a report on one queue, or a section for each queue that matches a pattern. `format`
/// returns `None` for a queue with nothing to report. If no queue has anything to report, the text
/// in `nothing` is printed.
pub(super) fn print_each<T: DeserializeOwned + Send>(
    client: &Client,
    pattern: &str,
    scope: Scope,
    common: &CommonArgs,
    read: impl Fn(&TubeName) -> Result<Response<T>, ClientError> + Sync,
    format: impl Fn(&TubeName, T) -> Option<String>,
    nothing: &str,
) -> Result<(), Failure> {
    let queues = queues_in_scope(client, pattern, scope)?;
    print_listed(client, pattern, queues, common, read, format, nothing)
}

/// Like [`print_each`], for a caller that has already listed the `queues` that match.
pub(super) fn print_listed<T: DeserializeOwned + Send>(
    client: &Client,
    pattern: &str,
    queues: Vec<TubeName>,
    common: &CommonArgs,
    read: impl Fn(&TubeName) -> Result<Response<T>, ClientError> + Sync,
    format: impl Fn(&TubeName, T) -> Option<String>,
    nothing: &str,
) -> Result<(), Failure> {
    let (mut text, mut all) = (String::new(), BTreeMap::new());
    let responses = read_concurrently(&queues, |queue| unless_gone(read(queue), queue, pattern))?;
    for (queue, response) in queues.into_iter().zip(responses) {
        let Some(response) = response else {
            continue;
        };
        if queue.as_str() == pattern {
            return common.print(&response, |found| {
                format(&queue, found).unwrap_or_else(|| format!("{nothing}\n"))
            });
        }
        if let Some(section) = format(&queue, response.parse()?) {
            text += &format!("in {queue}:\n{section}\n");
            all.insert(queue.to_string(), response.parse_as::<Value>()?);
        }
    }
    print(&match common.json {
        true => format!("{}\n", client.with_silent_groups(json!({ "queues": all }))),
        false if all.is_empty() => format!("{nothing}\n"),
        false => text,
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_asked_for_failed_jobs_unless_it_is_known_to_have_none() {
        for (keeps_history, counts_all_failed_jobs, is_asked) in [
            (None, None, true),
            (Some(true), None, true),
            (Some(true), Some(false), true),
            (Some(true), Some(true), false),
            (Some(false), None, false),
        ] {
            let queue = QueueSummary {
                keeps_history,
                counts_all_failed_jobs,
                ..QueueSummary::default()
            };
            assert_eq!(Scope::FailedJobs.includes(&queue), is_asked, "{queue:?}");
        }
    }

    #[test]
    fn a_plain_tube_is_asked_only_about_the_states_that_it_has() {
        let tube = QueueSummary {
            ready: 1,
            keeps_history: Some(false),
            ..QueueSummary::default()
        };
        for scope in [
            Scope::Keys,
            Scope::Delayed,
            Scope::DeadLetters,
            Scope::History,
        ] {
            assert!(!scope.includes(&tube), "{scope:?}");
        }
        let buried = QueueSummary {
            buried: 1,
            ..tube.clone()
        };
        let holder = QueueSummary {
            managed: true,
            ..tube
        };
        assert!(Scope::DeadLetters.includes(&buried) && Scope::DeadLetters.includes(&holder));
    }

    #[test]
    fn a_change_that_stops_names_the_queues_that_are_left() {
        let error = |queues: &[&str]| {
            let change = |queue: &&str| match *queue {
                "b" => Err(Failure::new(Exit::Failed, "refused")),
                _ => Ok(()),
            };
            change_each(queues, |queue| queue, change)
                .expect_err("a failure")
                .message
        };
        assert_eq!(error(&["a", "b", "b", "c"]), "refused; not finished: b, c");
        assert_eq!(error(&["b", "b"]), "refused");
    }
}

//! `trellis queues search`, in one queue or in several.

use std::collections::{BTreeMap, HashSet};

use serde::Serialize;
use trellis_api::{
    Code, Operation as _,
    fields::{is_job_reference, is_uuid, parse_id},
    history::{Coverage, SearchQuery, SearchResults},
    job::is_name_for,
    messages::{Message, MessageState},
    routes::SearchMessages,
};
use trellis_types::{GroupId, QueuePattern, shell_word};

use super::{
    args::{PageArgs, SearchArgs},
    dead_letter_stage::Stage,
    hints::{mention_other_failures, suggest_names},
    pages::Extent,
    patterns::{Holders, Scope, all_queues},
    saving::{complete_bodies, encoding_for, require_complete},
    tables::{failed_job_table, message_table},
};
use crate::{
    args::CommonArgs,
    client::{Client, ClientError, queue_name},
    exit::{Exit, Failure},
    output::{message_count, print},
};

/// The most queues without history that the output names.
const NAMED_QUEUES_MAX: usize = 10;

/// The results of a search in several queues. Its cursor is a queue's name, a colon and that
/// queue's cursor.
#[derive(Default, Serialize)]
pub(super) struct CombinedResults {
    pub(super) messages: Vec<Message>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next: Option<String>,
    examined: usize,
    without_body: usize,
    /// The coverage of each queue that was searched.
    histories: BTreeMap<String, Coverage>,
    /// The shards that did not respond, whose queues were not searched.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    silent_groups: Vec<GroupId>,
}

/// Runs `trellis queues search`.
pub(super) fn search(args: &SearchArgs) -> Result<(), Failure> {
    let mut query = args.conditions.query(args.state.as_deref())?;
    let mut name = args.queue.as_deref().unwrap_or("*");
    let mut job = args.id.as_deref().or(args.job.as_deref());
    if job.is_none() && names_job(name, &args.common)? {
        (name, job) = ("*", Some(name));
    }
    if let Some(job) = job {
        restrict_to_job(&mut query, job)?;
    }
    print_results(name, query, &args.page, &args.common)
}

/// Whether the argument `name` refers to a job rather than a queue. If it looks like a job ID but a
/// queue has that name, it refers to the queue.
pub(super) fn names_job(name: &str, common: &CommonArgs) -> Result<bool, Failure> {
    if !is_job_reference(name) {
        return Ok(false);
    }
    match common.connect()?.queue(name) {
        Err(error) if error.has_code(Code::NotAllowed) => Ok(true),
        found => Ok(found?.is_none()),
    }
}

/// Restricts a search to an ID, or to the jobs that contain a UUID.
pub(super) fn restrict_to_job(query: &mut SearchQuery, job: &str) -> Result<(), ClientError> {
    match parse_id("id", job) {
        Err(_) if is_uuid(job) && query.list.filter.text.is_none() => {
            query.list.filter.text = Some(job.to_owned())
        }
        id => query.ids = [id?].into(),
    }
    Ok(())
}

/// Returns the matching messages of one queue or of a pattern, each with its queue.
pub(super) fn find(
    client: &Client,
    pattern: &str,
    query: SearchQuery,
    extent: Extent,
) -> Result<CombinedResults, Failure> {
    if let QueuePattern::Prefix(prefix) = QueuePattern::new(pattern) {
        return search_queues(client, prefix, query, extent);
    }
    let SearchResults {
        mut messages, next, ..
    } = search_queue(client, pattern, query, extent)?;
    for message in &mut messages {
        message.queue = Some(pattern.to_owned());
    }
    Ok(CombinedResults {
        messages,
        next,
        ..CombinedResults::default()
    })
}

/// Calls `visit` for each match on every page of a search. Returns how far back the history is
/// complete, and how many messages a text filter skipped because their bodies were not kept.
pub(super) fn for_each_match(
    client: &Client,
    queue: &str,
    mut query: SearchQuery,
    mut visit: impl FnMut(Message),
) -> Result<(Coverage, usize), ClientError> {
    let mut without_body = 0;
    loop {
        let page = read_page(client, queue, &query)?;
        page.messages.into_iter().for_each(&mut visit);
        without_body += page.without_body;
        query.list.cursor = page.next;
        if query.list.cursor.is_none() {
            return Ok((page.history, without_body));
        }
    }
}

/// Returns which period the queue's history covers.
pub(super) fn read_coverage(client: &Client, queue: &str) -> Result<Coverage, ClientError> {
    let mut query = SearchQuery::default();
    query.list.limit = Some(1);
    Ok(read_page(client, queue, &query)?.history)
}

pub(super) fn read_page(
    client: &Client,
    queue: &str,
    query: &SearchQuery,
) -> Result<SearchResults, ClientError> {
    let request = SearchMessages::request(queue_name(queue)?, ()).with_query(query.clone());
    Ok(client.call(&request)?.parse()?)
}

/// Searches the queue `name`, or those that match it if it is a pattern.
pub(super) fn print_results(
    name: &str,
    mut query: SearchQuery,
    page: &PageArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let (client, extent) = (common.connect()?, Extent::of(page));
    query.list.cursor.clone_from(&page.cursor);
    query.list.encoding = encoding_for(common);
    let is_live_only = query.list.state.is_some();
    let lists_failed_jobs = query.only_unresolved;
    let table_of = if lists_failed_jobs {
        failed_job_table
    } else {
        message_table
    };
    let job_name = query.list.filter.name.clone();
    let (json, text, messages) = match QueuePattern::new(name) {
        QueuePattern::Exact(_) => {
            let mut found = search_queue(&client, name, query, extent)?;
            if common.json {
                complete_bodies(&mut found.messages)?;
            }
            let table = (!found.messages.is_empty()).then(|| table_of(&found.messages));
            let coverage = format!("{}\n", found.history.summary);
            let text = format_results(
                table,
                found.examined,
                found.without_body,
                &coverage,
                found.next.as_deref(),
            );
            (serde_json::to_string(&found), text, found.messages)
        }
        QueuePattern::Prefix(prefix) => {
            let mut found = search_queues(&client, prefix, query, extent)?;
            if common.json {
                complete_bodies(&mut found.messages)?;
            }
            let tables = found
                .messages
                .chunk_by(|a, b| a.queue == b.queue)
                .map(|messages| {
                    let queue = messages[0].queue.as_deref().unwrap_or_default();
                    format!("in {queue}:\n{}\n", table_of(messages))
                });
            let tables = (!found.messages.is_empty()).then(|| tables.collect());
            let coverage = if is_live_only {
                String::new()
            } else {
                format_coverage(&found.histories)
            };
            let text = format_results(
                tables,
                found.examined,
                found.without_body,
                &coverage,
                found.next.as_deref(),
            );
            (serde_json::to_string(&found), text, found.messages)
        }
    };
    // The results are serialized directly, because a `Value` would round long numbers in a body.
    if common.json {
        print(&(json.unwrap_or_default() + "\n"));
        return require_complete(&client, extent, &messages);
    }
    print(&text);
    if lists_failed_jobs {
        mention_other_failures(&client, name);
    }
    if messages.is_empty() {
        suggest_names(&client, name, job_name.as_deref(), is_name_for);
    }
    Ok(())
}

/// Follows the server's pages to the end of `extent`.
fn search_queue(
    client: &Client,
    queue: &str,
    mut query: SearchQuery,
    extent: Extent,
) -> Result<SearchResults, ClientError> {
    let (mut messages, mut examined, mut without_body) = (Vec::new(), 0, 0);
    query.list.limit = extent.page_size();
    loop {
        let mut page = read_page(client, queue, &query)?;
        messages.append(&mut page.messages);
        examined += page.examined;
        without_body += page.without_body;
        let Some(rest) = extent.after(messages.len()).filter(|_| page.next.is_some()) else {
            return Ok(SearchResults {
                messages,
                examined,
                without_body,
                ..page
            });
        };
        (query.list.cursor, query.list.limit) = (page.next, rest.page_size());
    }
}

/// Searches the queues and tubes with this prefix, in order of name.
fn search_queues(
    client: &Client,
    prefix: &str,
    mut query: SearchQuery,
    extent: Extent,
) -> Result<CombinedResults, Failure> {
    let cursor = query.list.cursor.take().unwrap_or_else(|| ":".to_owned());
    let (first, position) = cursor.split_once(':').ok_or_else(|| {
        Failure::new(
            Exit::Usage,
            format!("invalid cursor {cursor:?} for a search of several queues"),
        )
    })?;
    let mut queues = all_queues(client, prefix)?;
    let lists_dead = query.list.state == Some(MessageState::Dead);
    let mut holders = Holders::default();
    if lists_dead {
        holders = Holders::among(prefix, &queues);
        queues.retain(|queue| queue.dead + queue.buried + queue.held_dead_letters > 0);
    }
    let (first_stage, position) = Stage::split(position);
    queues.sort_by(|one, other| one.name.cmp(&other.name));
    let (mut results, mut live) = (CombinedResults::default(), HashSet::new());
    let stages = queues.iter().flat_map(|queue| {
        let count = if lists_dead && queue.held_dead_letters > 0 {
            Stage::ALL.len()
        } else {
            1
        };
        Stage::ALL
            .into_iter()
            .take(count)
            .map(move |stage| (queue, stage))
    });
    let start = (first, first_stage);
    let scope = if query.only_unresolved {
        Scope::FailedJobs
    } else if query.list.state.is_some() {
        Scope::Live
    } else {
        Scope::LiveOrFinished
    };
    for (queue, stage) in stages.filter(|(queue, stage)| (queue.name.as_str(), *stage) >= start) {
        let name = queue.name.clone();
        if !scope.includes(queue) {
            let history =
                (queue.history.clone()).unwrap_or_else(|| Coverage::without_history(&name));
            results.histories.insert(name, history);
            continue;
        }
        let Some(rest) = extent.after(results.messages.len()) else {
            results.next = Some(format!("{name}:{}", stage.prefix()));
            break;
        };
        let is_resumed = (name.as_str(), stage) == start;
        query.list.cursor = if is_resumed { position.clone() } else { None };
        if lists_dead {
            query.list.state = Some(stage.state());
            query.list.filter.except_sources = holders.except_sources(&name);
        }
        let found = match search_queue(client, &name, query.clone(), rest) {
            // A plain tube disappears when it becomes empty.
            Err(error) if error.has_code(Code::QueueNotFound) => continue,
            found => found?,
        };
        for message in found.messages {
            // A search of all states finds a dead letter through both its source queue and its
            // dead-letter queue.
            if stage.includes(&message)
                && (message.finished.is_some() || live.insert(message.id.clone()))
            {
                let queue = Some(name.clone());
                results.messages.push(Message { queue, ..message });
            }
        }
        results.examined += found.examined;
        results.without_body += found.without_body;
        results.next = found
            .next
            .map(|next| format!("{name}:{}{next}", stage.prefix()));
        results.histories.insert(name, found.history);
        if results.next.is_some() {
            break;
        }
    }
    results.silent_groups = client.silent_groups();
    Ok(results)
}

fn format_results(
    table: Option<String>,
    examined: usize,
    without_body: usize,
    coverage: &str,
    next: Option<&str>,
) -> String {
    let mut text = table.unwrap_or_else(|| match next {
        None => "no matching messages\n".to_owned(),
        Some(_) => format!("no matching messages among the first {examined}\n"),
    });
    if without_body > 0 {
        let count = message_count(without_body as u64);
        text += &format!("{count} could not be searched, because the body was not kept\n");
    }
    text += coverage;
    // The cursor of several queues contains a name, which may have characters that a shell
    // interprets.
    text.extend(next.map(|next| format!("next page: --cursor {}\n", shell_word(next))));
    text
}

/// Says which finished messages a search of several queues cannot have found.
fn format_coverage(histories: &BTreeMap<String, Coverage>) -> String {
    let mut text = format!("queues searched: {}\n", histories.len());
    let since = histories
        .values()
        .filter_map(|history| history.complete_since.as_ref());
    if let Some(since) = since.max() {
        text += &format!("in those that keep history, it is complete since {since} or earlier\n");
    }
    let missing: Vec<&str> = (histories.iter())
        .filter(|(_, history)| history.suspended || history.complete_since.is_none())
        .map(|(name, _)| name.as_str())
        .collect();
    if !missing.is_empty() {
        let (named, others) = missing.split_at(missing.len().min(NAMED_QUEUES_MAX));
        text += &format!("finished messages are not kept in {}", named.join(", "));
        text += &match others.len() {
            0 => "\n".to_owned(),
            count => format!(" and {count} more\n"),
        };
    }
    text
}

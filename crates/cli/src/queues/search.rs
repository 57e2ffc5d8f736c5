//! `trellis queues search`, in one queue or in several.

use std::{
    collections::{BTreeMap, HashSet},
    time::{Duration, Instant},
};

use serde::Serialize;
use trellis_api::{
    Code, Operation as _,
    fields::parse_id,
    history::{Coverage, SearchQuery, SearchResults},
    messages::Message,
    routes::SearchMessages,
};

use super::{args::SearchArgs, messages::message_table, overview::all_queues};
use crate::{
    client::{Client, ClientError, queue_name},
    exit::{Exit, Failure},
    output::{message_count, print},
};

/// After this time, a search prints the results so far and a cursor.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// The most queues without history that the output names.
const NAMED_QUEUES_MAX: usize = 10;

/// The results of a search in several queues. Its cursor is a queue's name, a colon and that
/// queue's cursor.
#[derive(Default, Serialize)]
struct CombinedResults {
    messages: Vec<Message>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    examined: usize,
    without_body: usize,
    /// The coverage of each queue that was searched.
    histories: BTreeMap<String, Coverage>,
}

/// Runs `trellis queues search`.
pub(super) fn search(args: &SearchArgs) -> Result<(), Failure> {
    let client = args.common.connect()?;
    let id = args.id.as_deref().map(|id| parse_id("id", id)).transpose();
    let mut query = args.conditions.query(args.state.as_deref())?;
    query.id = id.map_err(ClientError::from)?;
    query.list.cursor.clone_from(&args.page.cursor);
    let (limit, deadline) = (args.page.limit as usize, Instant::now() + SEARCH_TIMEOUT);
    let name = args.queue.as_deref().unwrap_or("*");
    let (json, text) = match name.strip_suffix('*') {
        None => {
            let found = search_queue(&client, name, query, limit, deadline)?;
            let table = (!found.messages.is_empty()).then(|| message_table(&found.messages));
            let coverage = format!("{}\n", found.history.summary);
            let text = format_results(
                table,
                found.examined,
                found.without_body,
                &coverage,
                found.next.as_deref(),
            );
            (serde_json::to_string(&found), text)
        }
        Some(prefix) => {
            let found = search_queues(&client, prefix, query, limit, deadline)?;
            let tables = found
                .messages
                .chunk_by(|a, b| a.queue == b.queue)
                .map(|messages| {
                    let queue = messages[0].queue.as_deref().unwrap_or_default();
                    format!("in {queue}:\n{}\n", message_table(messages))
                });
            let tables = (!found.messages.is_empty()).then(|| tables.collect());
            let coverage = format_coverage(&found.histories);
            let text = format_results(
                tables,
                found.examined,
                found.without_body,
                &coverage,
                found.next.as_deref(),
            );
            (serde_json::to_string(&found), text)
        }
    };
    // The results are serialized directly, because a `Value` would round long numbers in a body.
    print(&if args.common.json {
        json.unwrap_or_default() + "\n"
    } else {
        text
    });
    Ok(())
}

/// Follows the server's pages until it has `limit` messages or the time is up.
fn search_queue(
    client: &Client,
    queue: &str,
    mut query: SearchQuery,
    limit: usize,
    deadline: Instant,
) -> Result<SearchResults, ClientError> {
    let (mut messages, mut examined, mut without_body) = (Vec::new(), 0, 0);
    loop {
        query.list.limit = Some(limit - messages.len());
        let request = SearchMessages::request(queue_name(queue)?, ()).with_query(query.clone());
        let mut page = client.call(&request)?.parse()?;
        messages.append(&mut page.messages);
        examined += page.examined;
        without_body += page.without_body;
        if page.next.is_none() || messages.len() >= limit || Instant::now() >= deadline {
            return Ok(SearchResults {
                messages,
                examined,
                without_body,
                ..page
            });
        }
        query.list.cursor = page.next;
    }
}

/// Searches the queues and tubes with this prefix, in order of name.
fn search_queues(
    client: &Client,
    prefix: &str,
    mut query: SearchQuery,
    limit: usize,
    deadline: Instant,
) -> Result<CombinedResults, Failure> {
    let cursor = query.list.cursor.take().unwrap_or_else(|| ":".to_owned());
    let (first, position) = cursor.split_once(':').ok_or_else(|| {
        Failure::new(
            Exit::Usage,
            format!("invalid cursor {cursor:?} for a search of several queues"),
        )
    })?;
    let mut names: Vec<String> = all_queues(client, prefix)?
        .into_iter()
        .map(|queue| queue.name)
        .collect();
    names.sort();
    let (mut results, mut live) = (CombinedResults::default(), HashSet::new());
    for name in names.into_iter().filter(|name| name.as_str() >= first) {
        let remaining = limit - results.messages.len();
        if remaining == 0 || Instant::now() >= deadline {
            results.next = Some(format!("{name}:"));
            break;
        }
        query.list.cursor = (name == first && !position.is_empty()).then(|| position.to_owned());
        let found = match search_queue(client, &name, query.clone(), remaining, deadline) {
            // A plain tube disappears when it becomes empty.
            Err(error) if error.has_code(Code::QueueNotFound) => continue,
            found => found?,
        };
        for message in found.messages {
            // A dead letter is found through both its source queue and its dead-letter queue.
            if message.finished.is_some() || live.insert(message.id.clone()) {
                let queue = Some(name.clone());
                results.messages.push(Message { queue, ..message });
            }
        }
        results.examined += found.examined;
        results.without_body += found.without_body;
        results.next = found.next.map(|next| format!("{name}:{next}"));
        results.histories.insert(name, found.history);
        if results.next.is_some() {
            break;
        }
    }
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
    text.extend(next.map(|next| {
        if next.contains(':') {
            format!("next page: --cursor '{next}'\n")
        } else {
            format!("next page: --cursor {next}\n")
        }
    }));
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

//! Turns the forms in which a user names a job (`7`, `msg_7` or a UUID) into message IDs.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use trellis_api::{
    fields::{is_uuid, parse_id},
    history::{SEARCHED_IDS_MAX, SearchQuery, UUIDS_MAX},
    job::framework_id_of,
    messages::Message,
};
use trellis_types::{JobId, QueuePattern, TubeName};

use super::{
    pages::Extent,
    saving::add_long_bodies,
    search::{find, restrict_to_job},
};
use crate::{
    client::{Client, queue_name},
    exit::{Exit, Failure},
};

/// The maximum number of jobs that a search for a UUID returns. A UUID that occurs in more jobs
/// probably identifies a tenant or a batch, and not a job.
const CANDIDATES_MAX: usize = 1_000;

/// The messages that have an ID, or that contain a UUID.
#[derive(Clone)]
struct Candidates {
    messages: Vec<Message>,
    /// Whether there are no others.
    is_complete: bool,
}

/// Resolves `jobs`, which are IDs or UUIDs, to message IDs. Also returns their queue, because
/// `pattern` may match several. Fails if the jobs are found in different queues.
pub(super) fn locate(
    client: &Client,
    pattern: &str,
    jobs: &[String],
) -> Result<(TubeName, Vec<String>), Failure> {
    // Laravel users may type `all`, which selects every job in `artisan queue:retry`.
    if jobs.iter().any(|job| job == "all") {
        return Err(Failure::new(
            Exit::Failed,
            "name no job to select all of them, and add `--state failed` for failed jobs",
        ));
    }
    let by_uuid = find_uuids(client, pattern, jobs)?;
    let is_pattern = QueuePattern::new(pattern).is_prefix();
    let by_id = if is_pattern {
        find_ids(client, pattern, jobs)?
    } else {
        BTreeMap::new()
    };
    let (mut queue, mut ids) = (None, Vec::new());
    for job in jobs {
        let candidates = match (parse_id("id", job), by_uuid.get(job.as_str())) {
            (Ok(_), _) if !is_pattern => {
                ids.push(job.clone());
                continue;
            }
            (Ok(id), _) => Candidates {
                messages: by_id.get(&id).cloned().unwrap_or_default(),
                is_complete: true,
            },
            (_, Some(candidates)) => candidates.clone(),
            (_, None) => find_job(client, pattern, job)?,
        };
        let found = choose(client, pattern, job, candidates)?;
        if queue.is_some() && queue != found.queue {
            return Err(Failure::new(
                Exit::Usage,
                "the jobs are in different queues: run the command for each",
            ));
        }
        queue = found.queue;
        ids.push(found.id);
    }
    Ok((queue_name(queue.as_deref().unwrap_or(pattern))?, ids))
}

/// Looks up the IDs among `jobs` together. An ID can have several results, as in each queue of
/// `pattern` that its message has passed through.
pub(super) fn find_ids(
    client: &Client,
    pattern: &str,
    jobs: &[String],
) -> Result<BTreeMap<JobId, Vec<Message>>, Failure> {
    let mut by_id = BTreeMap::<_, Vec<_>>::new();
    let ids = jobs.iter().filter_map(|job| parse_id("id", job).ok());
    for ids in Vec::from_iter(BTreeSet::from_iter(ids)).chunks(SEARCHED_IDS_MAX) {
        let query = SearchQuery {
            ids: ids.iter().copied().collect(),
            ..SearchQuery::default()
        };
        for message in find(client, pattern, query, Extent::new(usize::MAX))?.messages {
            if let Ok(id) = parse_id("id", &message.id) {
                by_id.entry(id).or_default().push(message);
            }
        }
    }
    Ok(by_id)
}

/// Searches for the UUIDs among `jobs` together, because each search reads every body. A UUID that
/// is missing from the result needs a search of its own.
fn find_uuids<'a>(
    client: &Client,
    pattern: &str,
    jobs: &'a [String],
) -> Result<BTreeMap<&'a str, Candidates>, Failure> {
    let uuids: BTreeSet<_> = jobs.iter().filter(|job| is_uuid(job)).collect();
    let mut by_uuid = BTreeMap::new();
    for uuids in Vec::from_iter(uuids)
        .chunks(UUIDS_MAX)
        .filter(|uuids| uuids.len() > 1)
    {
        let query = SearchQuery {
            uuids: uuids.iter().copied().cloned().collect(),
            ..SearchQuery::default()
        };
        let results = find(client, pattern, query, Extent::new(CANDIDATES_MAX))?;
        if results.next.is_some() {
            continue;
        }
        for &uuid in uuids {
            let messages = results.messages.iter();
            let matches = messages.filter(|message| message.uuids.contains(uuid));
            let candidates = Candidates {
                messages: matches.cloned().collect(),
                is_complete: true,
            };
            by_uuid.insert(uuid.as_str(), candidates);
        }
    }
    Ok(by_uuid)
}

fn find_job(client: &Client, pattern: &str, job: &str) -> Result<Candidates, Failure> {
    let (mut query, extent) = (SearchQuery::default(), Extent::new(CANDIDATES_MAX));
    restrict_to_job(&mut query, job)?;
    let results = find(client, pattern, query, extent)?;
    Ok(Candidates {
        is_complete: results.next.is_none(),
        messages: results.messages,
    })
}

/// Returns the message that `job`, an ID or a UUID, refers to. If several jobs contain the UUID,
/// this is the latest one that has it as its framework ID (the ID that a framework such as Laravel
/// assigns). It never chooses among jobs that merely mention the UUID.
fn choose(
    client: &Client,
    pattern: &str,
    job: &str,
    candidates: Candidates,
) -> Result<Message, Failure> {
    let mut found = candidates.messages;
    let is_shared = found.iter().any(|other| other.id != found[0].id);
    if is_shared {
        add_long_bodies(client, &mut found)?;
        found.retain(|message| {
            candidates.is_complete && framework_id(message).as_deref() == Some(job)
        });
    }
    // A message that has moved is also in the history of its earlier queues.
    let is_in_last_queue = |message: &Message| {
        message
            .finished
            .as_ref()
            .is_none_or(|exit| exit.moved_to.is_none())
    };
    let latest = found
        .into_iter()
        .max_by_key(|message| (parse_id("id", &message.id).ok(), is_in_last_queue(message)));
    latest.ok_or_else(|| {
        let reason = if is_shared {
            format!("several jobs contain {job}: select them with --text, or pass their IDs")
        } else {
            format!("{job} was not found in {pattern}")
        };
        Failure::new(Exit::Failed, reason)
    })
}

fn framework_id(message: &Message) -> Option<String> {
    match &message.body {
        Some(json) => framework_id_of(json.get().as_bytes()),
        None => framework_id_of(&STANDARD.decode(message.body_base64.as_ref()?).ok()?),
    }
}

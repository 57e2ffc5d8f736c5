//! Identifies a finished job by its body, or by the prefix that history keeps of a large body.

use std::borrow::Cow;

use trellis_api::{history::SearchQuery, job, search::Filter};
use trellis_node::StoredRecord;

pub(crate) fn name(stored: &StoredRecord) -> Option<String> {
    job::name_of(&parsable_body(stored))
}

pub(crate) fn framework_id(stored: &StoredRecord) -> Option<String> {
    job::framework_id_of(&parsable_body(stored))
}

/// Returns whether the job meets the conditions on its body, or `None` if history has kept too
/// little to tell. The only text that is found in a prefix is the framework ID.
pub(crate) fn matches(stored: &StoredRecord, filter: &Filter) -> Option<bool> {
    let is_whole = stored.record.exit.as_ref()?.keeps_body;
    if is_whole || !filter.needs_body() {
        return Some(filter.matches_body(&stored.body));
    }
    let body = parsable_body(stored);
    let is_known = match &filter.text {
        Some(text) => job::framework_id_of(&body).as_ref() == Some(text),
        None => job::name_of(&body).is_some(),
    };
    is_known.then(|| filter.matches_body(&body))
}

/// Applies [`SearchQuery::match_uuids`] to the job's body or, if history has kept only a prefix, to
/// its framework ID.
pub(crate) fn match_uuids(stored: &StoredRecord, query: &SearchQuery) -> Option<Vec<String>> {
    if stored.prefix.is_empty() || query.uuids.is_empty() {
        query.match_uuids(&stored.body)
    } else {
        query.match_uuids(framework_id(stored)?.as_bytes())
    }
}

fn parsable_body(stored: &StoredRecord) -> Cow<'_, [u8]> {
    if stored.prefix.is_empty() {
        Cow::Borrowed(&stored.body[..])
    } else {
        Cow::Owned(job::close_prefix(&stored.prefix))
    }
}

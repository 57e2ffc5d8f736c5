//! The request and response formats and the checks that the three batch actions share.

use serde::{Deserialize, Serialize};

use crate::error::{Kind, Result};

const ENTRIES_MAX: usize = 10;
const ID_BYTES_MAX: usize = 80;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct Batch<E> {
    pub(super) queue_url: String,
    #[serde(default = "Vec::new")]
    pub(super) entries: Vec<E>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct BatchResult<T> {
    successful: Vec<Successful<T>>,
    failed: Vec<Failed>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Successful<T> {
    id: String,
    #[serde(flatten)]
    result: T,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Failed {
    id: String,
    sender_fault: bool,
    code: &'static str,
    message: String,
}

/// Checks the number of entries and their IDs, and returns the IDs.
pub(super) fn check_ids(ids: impl ExactSizeIterator<Item = String>) -> Result<Vec<String>> {
    match ids.len() {
        0 => return Err(Kind::EmptyBatchRequest.error("the batch has no entries")),
        1..=ENTRIES_MAX => {}
        count => {
            let message = format!("the batch has {count} entries; the limit is {ENTRIES_MAX}");
            return Err(Kind::TooManyEntriesInBatchRequest.error(message));
        }
    }
    let mut checked = Vec::with_capacity(ids.len());
    for id in ids {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if !(1..=ID_BYTES_MAX).contains(&id.len()) || !id.bytes().all(is_allowed) {
            let message = format!(
                "an entry's Id must have 1 to {ID_BYTES_MAX} letters, digits, hyphens or underscores"
            );
            return Err(Kind::InvalidBatchEntryId.error(message));
        }
        if checked.contains(&id) {
            return Err(Kind::BatchEntryIdsNotDistinct.error(format!("the Id {id} is repeated")));
        }
        checked.push(id);
    }
    Ok(checked)
}

impl<T> BatchResult<T> {
    pub(super) fn new(ids: Vec<String>, results: Vec<Result<T>>) -> Self {
        let (mut successful, mut failed) = (Vec::with_capacity(ids.len()), Vec::new());
        for (id, result) in ids.into_iter().zip(results) {
            match result.map_err(|error| error.into_parts()) {
                Ok(result) => successful.push(Successful { id, result }),
                Err((kind, message)) => {
                    // Clients do not retry an entry that is the sender's fault, so throttling must
                    // not be reported as that.
                    let sender_fault = kind.is_sender_fault() && kind != Kind::RequestThrottled;
                    failed.push(Failed {
                        id,
                        sender_fault,
                        code: kind.code(),
                        message,
                    });
                }
            }
        }
        Self { successful, failed }
    }
}

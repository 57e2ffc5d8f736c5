//! `DeleteMessage`, `ChangeMessageVisibility` and their batches.

use serde::Deserialize;
use trellis_api::{Problem, fields::LeaseId, sqs::VISIBILITY_SECONDS_MAX, tokens::Access};
use trellis_queue::managed::{Disposition, SettleOutcome};
use trellis_service::settle_receipt_handles;
use trellis_types::Seconds;

use super::{
    batch::{Batch, BatchResult, check_ids},
    ids::IdCodec,
};
use crate::{
    context::Context,
    error::{Kind, Result, invalid, missing},
    json::{Empty, within},
    queues::lookup,
};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct DeleteMessage {
    queue_url: String,
    receipt_handle: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct DeleteEntry {
    id: String,
    receipt_handle: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct ChangeVisibility {
    queue_url: String,
    receipt_handle: String,
    visibility_timeout: Option<i64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct VisibilityEntry {
    id: String,
    receipt_handle: String,
    visibility_timeout: Option<i64>,
}

pub(crate) async fn delete(cx: &Context<'_>, request: DeleteMessage) -> Result<Empty> {
    settle_one(
        cx,
        &request.queue_url,
        request.receipt_handle,
        Disposition::Ack,
    )
    .await
}

pub(crate) async fn change_visibility(
    cx: &Context<'_>,
    request: ChangeVisibility,
) -> Result<Empty> {
    settle_one(
        cx,
        &request.queue_url,
        request.receipt_handle,
        parse_visibility(request.visibility_timeout)?,
    )
    .await
}

pub(crate) async fn delete_batch(
    cx: &Context<'_>,
    request: Batch<DeleteEntry>,
) -> Result<BatchResult<Empty>> {
    let ids = check_ids(request.entries.iter().map(|entry| entry.id.clone()))?;
    let entries = request
        .entries
        .into_iter()
        .map(|entry| (entry.receipt_handle, Ok(Disposition::Ack)));
    Ok(BatchResult::new(
        ids,
        settle_all(cx, &request.queue_url, entries.collect()).await?,
    ))
}

pub(crate) async fn change_visibility_batch(
    cx: &Context<'_>,
    request: Batch<VisibilityEntry>,
) -> Result<BatchResult<Empty>> {
    let ids = check_ids(request.entries.iter().map(|entry| entry.id.clone()))?;
    let entries = request.entries.into_iter().map(|entry| {
        (
            entry.receipt_handle,
            parse_visibility(entry.visibility_timeout),
        )
    });
    Ok(BatchResult::new(
        ids,
        settle_all(cx, &request.queue_url, entries.collect()).await?,
    ))
}

fn parse_visibility(seconds: Option<i64>) -> Result<Disposition> {
    let seconds = within("VisibilityTimeout", seconds, 0..=VISIBILITY_SECONDS_MAX)?;
    seconds
        .map(visibility_disposition)
        .ok_or_else(|| missing("VisibilityTimeout"))
}

/// Converts a new visibility timeout to a disposition. A timeout of 0 is a failure rather than a
/// release, so that it counts toward the move to the dead-letter queue.
pub(super) fn visibility_disposition(seconds: u32) -> Disposition {
    match seconds {
        0 => Disposition::Fail {
            delay_ms: 0,
            error: "the consumer set the visibility timeout to 0".to_owned(),
        },
        _ => Disposition::Extend(Seconds(seconds)),
    }
}

async fn settle_one(
    cx: &Context<'_>,
    url: &str,
    handle: String,
    disposition: Disposition,
) -> Result<Empty> {
    let result = settle_all(cx, url, vec![(handle, Ok(disposition))])
        .await?
        .pop();
    result.unwrap_or_else(|| Err(Problem::unexpected().into()))
}

/// Settles the valid entries with one command, and returns a result for each entry.
async fn settle_all(
    cx: &Context<'_>,
    url: &str,
    entries: Vec<(String, Result<Disposition>)>,
) -> Result<Vec<Result<Empty>>> {
    let name = cx.queue_name(url, Access::Consume)?;
    lookup::settings(cx.local, &name).await?;
    let ids = IdCodec::new(cx.local)?;
    let parsed = entries
        .into_iter()
        .map(|(handle, disposition)| Ok((ids.parse_receipt_handle(&name, &handle)?, disposition?)));
    let parsed: Vec<Result<(LeaseId, Disposition)>> = parsed.collect();
    let valid: Vec<_> = parsed.iter().flatten().cloned().collect();
    let mut outcomes = if valid.is_empty() {
        Vec::new()
    } else {
        settle_receipt_handles(cx.local, &name, valid).await?
    }
    .into_iter();
    let mut complete = |(lease, disposition): (LeaseId, Disposition)| {
        settlement_result(
            lease,
            &disposition,
            outcomes.next().ok_or_else(Problem::unexpected)?,
        )
    };
    Ok(parsed
        .into_iter()
        .map(|entry| entry.and_then(&mut complete))
        .collect())
}

fn settlement_result(
    lease: LeaseId,
    disposition: &Disposition,
    outcome: SettleOutcome,
) -> Result<Empty> {
    let has_expired = outcome == SettleOutcome::Stale(lease.attempt);
    match (disposition, outcome) {
        // As on AWS, a delete succeeds even if it has no effect.
        (Disposition::Ack, _) | (_, SettleOutcome::Applied | SettleOutcome::Late) => Ok(Empty {}),
        _ if has_expired => Err(Kind::MessageNotInflight
            .error("the visibility timeout of the message has already expired")),
        _ => Err(invalid(
            "ReceiptHandle is invalid. Reason: Message does not exist or is not available for visibility timeout change.",
        )),
    }
}

//! The bodies in the JSON of a listing, which may be the only record of jobs that are then deleted.

use trellis_api::{
    Operation as _,
    messages::{Encoding, Message},
    routes::ShowTimeline,
};

use super::pages::Extent;
use crate::{
    args::CommonArgs,
    client::Client,
    exit::{Exit, Failure},
    output::message_count,
};

/// Returns the encoding to request. With base64, each page has the exact bytes of all its bodies.
pub(super) fn encoding_for(common: &CommonArgs) -> Encoding {
    if common.json {
        Encoding::Base64
    } else {
        Encoding::Auto
    }
}

fn lacks_body(message: &Message) -> bool {
    message.body.is_none() && message.body_base64.is_none()
}

/// Reads the bodies that a list has omitted for their length. A message that has left its queue
/// since may stay without one.
pub(super) fn add_long_bodies(client: &Client, messages: &mut [Message]) -> Result<(), Failure> {
    for message in messages {
        let is_kept = message.finished.as_ref().is_none_or(|exit| exit.has_body);
        if is_kept && lacks_body(message) {
            let mut request = ShowTimeline::request(message.id.clone(), ());
            request.query.encoding = Encoding::Base64;
            let full = client.call(&request)?.parse()?.message.unwrap_or_default();
            message.body_base64 = full.body_base64;
            message.attributes = full.attributes;
        }
    }
    Ok(())
}

/// Prepares messages that were listed in base64 for printing: one that is JSON also gets `body`.
pub(super) fn complete_bodies(messages: &mut [Message]) -> Result<(), Failure> {
    for message in messages {
        if let Some(encoded) = message.body_base64.clone() {
            let bytes = message.exact_body().map_err(|error| {
                Failure::new(Exit::Failed, format!("invalid response: {error}"))
            })?;
            message.set_body(&bytes, Encoding::Auto);
            message.body_base64 = Some(encoded);
        }
    }
    Ok(())
}

/// Fails if a listing that is meant for saving lacks a body, or the queues of a shard.
pub(super) fn require_complete(
    client: &Client,
    extent: Extent,
    messages: &[Message],
) -> Result<(), Failure> {
    if !extent.is_for_saving() {
        return Ok(());
    }
    if let Some(shard) = client.silent_groups().first() {
        let reason =
            format!("the output is incomplete, because shard {shard} did not respond; try again");
        return Err(Failure::new(Exit::Temporary, reason));
    }
    let missing: Vec<_> = messages
        .iter()
        .filter(|message| lacks_body(message))
        .collect();
    let Some(first) = missing.first() else {
        return Ok(());
    };
    let reason = format!(
        "the output is incomplete: it has no body for {} (the first is {}), because history has not kept it",
        message_count(missing.len() as u64),
        first.id
    );
    Err(Failure::new(Exit::Failed, reason))
}

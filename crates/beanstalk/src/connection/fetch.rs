//! Loads the bodies of a connection's next replies from the disk or from another group.

use std::{io, time::Duration};

use bytes::BytesMut;
use trellis_limits::Permit;
use trellis_node::{SessionReply, blocking};
use trellis_types::limits;
use trellis_wire::beanstalk::Reply;

use super::write_buffer::WriteChunk;
use crate::{
    context::FrontendContext,
    encode::{self, PendingBodyReply},
};

/// How long a peek of an ordinary body waits for memory before it gets `OUT_OF_MEMORY`. Stalled
/// clients are closed only when it is their turn, so a crowd of them can take minutes.
const PEEK_WAIT_MAX: Duration = Duration::from_secs(30);

/// Each owner may take half of [`FrontendContext::fetched_bodies`], and owners take turns.
#[derive(Clone, Copy, Hash)]
pub(super) enum Owner {
    /// All connections of a client in the access file.
    Client(usize),
    Connection(usize),
    LargeBodies,
    /// All peeks have one share of the budget and one turn together, so that workers do not queue
    /// behind many of them.
    Peeks,
    /// A slow group must not delay the bodies of this one.
    OtherGroups,
}

/// Waits for memory, loads the bodies and encodes their replies. A peek has no effect, so it gets
/// an error reply if its group is lost. For a reserved job, this fails instead.
pub(super) async fn fetch(
    context: &FrontendContext,
    owner: Owner,
    pending: Vec<PendingBodyReply>,
) -> io::Result<(Vec<WriteChunk>, Permit)> {
    let Some(permit) = reserve(context, owner, &pending).await else {
        let mut encoded = BytesMut::new();
        for _ in &pending {
            context.errors.record(&SessionReply::OutOfMemory);
            Reply::OutOfMemory.encode(&mut encoded);
        }
        return Ok((vec![WriteChunk::Encoded(encoded)], Permit::default()));
    };
    // All requests are sent before the first is awaited, so they share one round trip.
    let mut downloads = Vec::with_capacity(pending.len());
    for reply in pending {
        downloads.push((reply.is_peek(), reply.into_local()));
    }
    let mut replies = Vec::with_capacity(downloads.len());
    for (is_peek, download) in downloads {
        match download.await {
            Ok(reply) => replies.push(Some(reply)),
            Err(_) if is_peek => {
                context.errors.record(&SessionReply::InternalError);
                replies.push(None);
            }
            Err(error) => return Err(error),
        }
    }
    let _thread = context
        .fetch_permits
        .acquire()
        .await
        .map_err(io::Error::other)?;
    blocking(move || read(replies).map(|chunks| (chunks, permit))).await
}

/// Returns `None` if all replies are for peeks, and they have waited for too long.
async fn reserve(
    context: &FrontendContext,
    owner: Owner,
    pending: &[PendingBodyReply],
) -> Option<Permit> {
    let bytes: usize = pending.iter().map(PendingBodyReply::bytes).sum();
    if bytes <= limits::UNBUDGETED_BYTES {
        return Some(Permit::default());
    }
    let is_large = bytes > limits::ORDINARY_BODY_BYTES_MAX;
    let has_only_peeks = pending.iter().all(PendingBodyReply::is_peek);
    let is_remote = pending.iter().any(PendingBodyReply::is_remote);
    let owner = match owner {
        _ if is_large => Owner::LargeBodies,
        Owner::Connection(_) if has_only_peeks => Owner::Peeks,
        Owner::Connection(_) if is_remote => Owner::OtherGroups,
        owner => owner,
    };
    let limit = if has_only_peeks && !is_large {
        PEEK_WAIT_MAX
    } else {
        Duration::MAX
    };
    let charge = bytes.min(context.fetch_charge_max);
    context.fetched_bodies.reserve(&owner, charge, limit).await
}

/// Reads the bodies, which may block. `None` stands for a peek that has failed.
fn read(replies: Vec<Option<PendingBodyReply>>) -> io::Result<Vec<WriteChunk>> {
    let mut chunks = Vec::new();
    let mut encoded = BytesMut::new();
    for pending in replies {
        let reply = match &pending {
            Some(pending) => pending.read().inspect_err(|error| {
                tracing::error!(job = %pending.job(), %error, "cannot read a job body");
            })?,
            None => Reply::InternalError,
        };
        if let Some(body) = encode::append_reply(&reply, &mut encoded) {
            chunks.push(WriteChunk::Encoded(encoded.split()));
            let reservation = pending.as_ref().and_then(PendingBodyReply::reservation);
            chunks.push(WriteChunk::Body(body, reservation.cloned()));
            encoded.extend_from_slice(b"\r\n");
        }
    }
    chunks.push(WriteChunk::Encoded(encoded));
    Ok(chunks)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use trellis_node::{PinnedBody, Reservation};
    use trellis_types::{JobId, TubeName};

    use super::*;
    use crate::{encode::EncodedReply, settings::FrontendSettings};

    /// A context in which an owner can fetch two bodies of 75,000 bytes.
    fn small_context() -> FrontendContext {
        FrontendContext::new(&FrontendSettings {
            unsent_reply_bytes_max: 400_000,
            ..FrontendSettings::new(Vec::new())
        })
    }

    fn pending(is_peek: bool, bytes: usize) -> Vec<PendingBodyReply> {
        let job = JobId(1);
        let body = PinnedBody::from_bytes(Bytes::from(vec![0_u8; bytes]));
        let reply = if is_peek {
            SessionReply::Found { job, body }
        } else {
            SessionReply::Reserved {
                job,
                body,
                reservation: Reservation::default(),
            }
        };
        let EncodedReply::NeedsBody(pending) = encode::to_wire(reply) else {
            panic!("the reply has a body");
        };
        vec![pending]
    }

    #[tokio::test(start_paused = true)]
    async fn unread_peeks_delay_neither_workers_nor_small_bodies() {
        let context = small_context();
        let mut permits = Vec::new();
        for number in 0..2 {
            let permit = reserve(&context, Owner::Connection(number), &pending(true, 75_000)).await;
            permits.push(permit.expect("room for two peeks"));
        }
        let owner = Owner::Connection(2);
        let refused = fetch(&context, owner, pending(true, 75_000)).await;
        let (chunks, _) = refused.expect("the connection stays open");
        assert!(
            matches!(&chunks[..], [WriteChunk::Encoded(line)] if line.starts_with(b"OUT_OF_MEMORY"))
        );
        for replies in [pending(true, 4_000), pending(false, 75_000)] {
            assert!(reserve(&context, owner, &replies).await.is_some());
        }
    }

    #[tokio::test]
    async fn long_lists_are_refused_while_too_many_replies_are_unread() {
        let context = small_context();
        let is_refused = |names: usize| {
            let list = SessionReply::Tubes(vec![TubeName::default_tube(); names]);
            matches!(context.limit_list(list), SessionReply::OutOfMemory)
        };
        let mut unread = context.unsent_replies.allowance();
        unread.set(700_000);
        assert!(!is_refused(1_000));
        unread.set(900_000);
        assert!(is_refused(1_000));
        assert!(!is_refused(10));
    }
}

//! Keeps a client whose rights are limited to some names from using up a shard's tubes or queues.
//!
//! Each node decides from its own state, so a client can exceed its share by what it creates
//! through other nodes within [`COUNT_LIFETIME`].

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use trellis_consensus::time;
use trellis_queue::Machine;
use trellis_types::{TubeName, limits};

/// Counting reads every name, so a count is reused for this long.
const COUNT_LIFETIME: Duration = Duration::from_secs(1);

/// What a client wants to create. A queue is also a tube.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TubeKind {
    Tube,
    Queue,
}

/// The client already has its share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this client's permissions already cover {share} {noun}, which is its share of the shard: delete some"
)]
pub struct ShareExhausted {
    share: u64,
    noun: &'static str,
}

/// The recent counts of each client, with the time at which they were taken.
#[derive(Default)]
pub(crate) struct TubeShares(BTreeMap<(String, TubeKind), (u64, Instant)>);

impl TubeShares {
    /// See [`crate::DataPlane::claim_tube`].
    pub(crate) fn claim(
        &mut self,
        machine: &Machine,
        client: &str,
        (kind, name): (TubeKind, &TubeName),
        is_own: impl Fn(&TubeName) -> bool,
    ) -> Result<(), ShareExhausted> {
        let (exists, total, share, noun) = match kind {
            TubeKind::Tube => (
                machine.tube_id(name).is_some(),
                machine.server().tubes,
                machine.tubes_max() / limits::TUBE_SHARES,
                "tubes",
            ),
            TubeKind::Queue => (
                machine.is_queue(name),
                machine.queue_count(),
                limits::QUEUES_MAX / limits::QUEUE_SHARES,
                "queues",
            ),
        };
        if exists || total < share {
            return Ok(());
        }
        self.0
            .retain(|_, (_, at)| time::since(*at) < COUNT_LIFETIME);
        let (count, _) = self.0.entry((client.to_owned(), kind)).or_insert_with(|| {
            let count = match kind {
                TubeKind::Tube => machine.tubes().filter(|name| is_own(name)).count(),
                TubeKind::Queue => machine.queues().filter(|(name, _)| is_own(name)).count(),
            };
            (count as u64, time::now())
        });
        if *count >= share {
            return Err(ShareExhausted { share, noun });
        }
        *count += 1;
        Ok(())
    }
}

//! Keeps a client whose rights cover only some names from using up a shard's limit on tubes or
//! queues. Such a client may have only a fixed fraction of each limit, called its *share*.
//!
//! Each node decides from its own state, so a client can exceed its share by what it creates
//! through other nodes within [`COUNT_LIFETIME`].
//!
//! [`storage`] has the shares of memory and disk.

pub(crate) mod storage;
mod team;
mod usage;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::{Duration, Instant},
};

use tokio::sync::Mutex;
use trellis_consensus::{Consensus, time};
use trellis_queue::TubeCursor;
use trellis_types::{TubeName, limits};

/// How long the count of a client's tubes or queues is cached. Counting reads every tube name.
const COUNT_LIFETIME: Duration = Duration::from_secs(1);

/// What a client wants to create. A queue is also a tube.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TubeKind {
    Tube,
    Queue,
}

/// The client already has as many tubes or queues as its share allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this client's permissions already cover its share of {share} {noun}: delete some")]
pub struct ShareExhausted {
    share: u64,
    noun: &'static str,
}

/// The cached number of tubes and of queues of each client, with the time of each count.
#[derive(Default)]
pub(crate) struct TubeShares(Mutex<BTreeMap<(String, TubeKind), (u64, Instant)>>);

impl TubeShares {
    /// See [`crate::DataPlane::claim_tube`].
    pub(crate) async fn claim(
        &self,
        consensus: &Consensus,
        client: &str,
        (kind, name): (TubeKind, &TubeName),
        is_own: impl Fn(&TubeName) -> bool,
    ) -> Result<(), ShareExhausted> {
        let (exists, total, share, noun) = consensus.with_machine(|machine| match kind {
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
        });
        if exists || total < share {
            return Ok(());
        }
        let mut counts = self.0.lock().await;
        counts.retain(|_, (_, at)| time::since(*at) < COUNT_LIFETIME);
        let (count, _) = match counts.entry((client.to_owned(), kind)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert((count_own(consensus, kind, is_own).await, time::now()))
            }
        };
        if *count >= share {
            return Err(ShareExhausted { share, noun });
        }
        *count += 1;
        Ok(())
    }
}

/// Counts the tubes or queues whose names `is_own` accepts. The names are read in pages, because
/// each read blocks `apply`.
async fn count_own(
    consensus: &Consensus,
    kind: TubeKind,
    is_own: impl Fn(&TubeName) -> bool,
) -> u64 {
    let (mut count, mut next) = (0, Some(TubeCursor::default()));
    while let Some(start) = next {
        next = consensus.with_machine(|machine| {
            let (names, next) = machine.tube_page(start, limits::TUBES_PER_READ);
            let is_counted = |name: &&TubeName| {
                is_own(name) && (kind == TubeKind::Tube || machine.is_queue(name))
            };
            count += names.into_iter().filter(is_counted).count() as u64;
            next
        });
        tokio::task::yield_now().await;
    }
    count
}

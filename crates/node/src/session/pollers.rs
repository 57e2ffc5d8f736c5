//! Lists the sessions that poll for jobs.

use std::{collections::BTreeMap, time::Instant};

use trellis_rpc::pb;
use trellis_types::{ConnectionId, Seconds, TubeName};

use super::table::SessionTable;

/// The maximum number of (session, polled tube) pairs that [`SessionTable::pollers`] reports. It
/// limits the size of the reply, and how long the session table is locked.
const TUBES_MAX: usize = 10_000;

impl SessionTable {
    /// Records that a router has checked `tubes` for ready jobs on behalf of session `id`. Such
    /// checks bypass the session's request pipeline, so they must be recorded separately.
    pub(crate) fn record_poll(&mut self, id: ConnectionId, tubes: &[TubeName], now: Instant) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.recent_polls.record(tubes, Some(Seconds(0)), now);
        }
    }

    /// Returns a census reply that contains only the clients that poll `only_tube`, or any tube if
    /// `only_tube` is `None`. A client that has not polled recently is listed, but not counted.
    pub(crate) fn pollers(&self, only_tube: Option<&TubeName>, now: Instant) -> pb::CensusReply {
        let (mut counts, mut examined) = (BTreeMap::<_, u64>::new(), 0);
        for session in self.sessions.values() {
            let is_wanted = |tube: &&TubeName| only_tube.is_none_or(|only| only == *tube);
            let polls = &session.recent_polls;
            let tubes: Vec<_> = polls
                .tubes(session.kind.is_sharded(), now)
                .filter(|tube| is_wanted(tube) && polls.is_polling(tube, now).is_some())
                .collect();
            examined += tubes.len();
            if examined > TUBES_MAX {
                break;
            }
            if !tubes.is_empty() {
                let is_polling = tubes
                    .iter()
                    .any(|tube| polls.is_polling(tube, now) == Some(true));
                *counts
                    .entry((session.reply_queue.address(), tubes))
                    .or_default() += u64::from(is_polling);
            }
        }
        let pollers = counts
            .into_iter()
            .map(|((address, tubes), connections)| pb::Poller {
                address: address
                    .map(|address| address.to_string())
                    .unwrap_or_default(),
                tubes: tubes.iter().map(ToString::to_string).collect(),
                connections,
            });
        pb::CensusReply {
            pollers: pollers.collect(),
            has_more_pollers: examined > TUBES_MAX,
            ..pb::CensusReply::default()
        }
    }
}

//! Decides which connections a port keeps when it is full.
//!
//! Each open connection holds a *place*. A port has as many regular places as its connection limit,
//! and a few overflow places. A new connection gets the first of these that is available:
//!
//! 1. A free regular place, or the place of an idle connection, which is closed.
//! 2. An overflow place. Such an *overflow connection* is closed after one request. It moves to a
//!    regular place if the request identifies its client, and either a regular place has become
//!    free or another client holds more than half of them. That client then loses a connection.
//!
//! If no place is available, the new connection waits.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// A connection that was used within this time is not idle. Its next request may be on its way.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// If a connection was accepted above the port's limit and its request has run for this long, it
/// may be closed to admit a new connection.
const OVERFLOW_REQUEST_MAX: Duration = Duration::from_secs(3);
/// How often a new connection to a full port looks for an idle connection that it can replace.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The sockets that a full port may have open beyond its places: a new connection that waits for a
/// place, and evicted connections that have not closed yet.
const UNPLACED_SOCKETS_MAX: usize = 4;

/// Returns the most sockets that an HTTP port with this connection limit has open at once.
pub(crate) fn sockets_max(connections_max: usize) -> usize {
    connections_max + overflow_max(connections_max) + UNPLACED_SOCKETS_MAX
}

fn overflow_max(regular_max: usize) -> usize {
    (regular_max / 8).max(16)
}

/// The connections of one port.
pub(crate) struct ConnectionTable {
    places: Mutex<Places>,
    freed: Notify,
}

struct Places {
    regular: BTreeMap<u64, Entry>,
    overflow: BTreeMap<u64, Entry>,
    regular_max: usize,
    next_id: u64,
}

struct Entry {
    activity: Activity,
    since: Instant,
    /// Whether a response is waiting for the client to read.
    is_sending: bool,
    /// The client that most recently used the connection, or `None` if no client is known yet.
    client: Option<String>,
    eviction: CancellationToken,
}

/// What a connection is doing. The variants are ordered by the harm of closing the connection,
/// least harmful first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    /// The client has not yet sent the complete headers of its first request.
    Silent,
    BetweenRequests,
    Request,
    WebSocket,
}

/// A handle to one connection's entry in the [`ConnectionTable`]. Dropping it removes the entry.
pub(crate) struct Place {
    table: Arc<ConnectionTable>,
    id: u64,
    eviction: CancellationToken,
}

impl ConnectionTable {
    pub(crate) fn new(regular_max: usize) -> Arc<Self> {
        Arc::new(Self {
            places: Mutex::new(Places {
                regular: BTreeMap::new(),
                overflow: BTreeMap::new(),
                regular_max,
                next_id: 0,
            }),
            freed: Notify::new(),
        })
    }

    /// Waits until the port has room for a new connection, and adds the connection to the table.
    pub(crate) async fn admit(self: &Arc<Self>) -> Place {
        let eviction = CancellationToken::new();
        loop {
            if let Some(id) = self.places.lock().insert(&eviction) {
                return Place {
                    table: Arc::clone(self),
                    id,
                    eviction,
                };
            }
            // Try again after a timeout too, because a connection may have become idle.
            let _ = timeout(RECHECK_INTERVAL, self.freed.notified()).await;
        }
    }
}

impl Places {
    fn insert(&mut self, eviction: &CancellationToken) -> Option<u64> {
        let now = Instant::now();
        let overflow_max = overflow_max(self.regular_max);
        let is_idle = |entry: &Entry| {
            entry.activity < Activity::Request && !entry.is_sending && now >= entry.since + IDLE_MIN
        };
        let is_overdue =
            |entry: &Entry| is_idle(entry) || now >= entry.since + OVERFLOW_REQUEST_MAX;
        let entries = if self.regular.len() < self.regular_max
            || evict_one(&mut self.regular, is_idle)
        {
            &mut self.regular
        } else if self.overflow.len() < overflow_max || evict_one(&mut self.overflow, is_overdue) {
            &mut self.overflow
        } else {
            return None;
        };
        self.next_id += 1;
        let entry = Entry {
            activity: Activity::Silent,
            since: now,
            is_sending: false,
            client: None,
            eviction: eviction.clone(),
        };
        entries.insert(self.next_id, entry);
        Some(self.next_id)
    }

    fn get_mut(&mut self, id: u64) -> Option<&mut Entry> {
        self.regular
            .get_mut(&id)
            .or_else(|| self.overflow.get_mut(&id))
    }

    /// Returns whether a connection of `client` fits within the port's limit. If the port is full
    /// and another client holds more than half of the connections, this closes one of those to make
    /// room.
    fn make_room_for(&mut self, client: &str) -> bool {
        if self.regular.len() < self.regular_max {
            return true;
        }
        let mut counts = HashMap::<&String, usize>::new();
        let owners = self
            .regular
            .values()
            .filter_map(|entry| entry.client.as_ref());
        for other in owners.filter(|owner| *owner != client) {
            *counts.entry(other).or_default() += 1;
        }
        let largest = counts
            .into_iter()
            .find(|(_, count)| *count > self.regular_max.div_ceil(2))
            .map(|(other, _)| other.clone());
        largest.is_some() && evict_one(&mut self.regular, |entry| entry.client == largest)
    }
}

/// Among the connections that satisfy `is_selected`, closes the one whose loss does the least harm.
/// Returns whether a connection was closed.
fn evict_one(entries: &mut BTreeMap<u64, Entry>, is_selected: impl Fn(&Entry) -> bool) -> bool {
    let id = entries
        .iter()
        .filter(|(_, entry)| is_selected(entry))
        .min_by_key(|(_, entry)| (entry.activity, entry.since))
        .map(|(id, _)| *id);
    let evicted = id.and_then(|id| entries.remove(&id));
    evicted.inspect(|entry| entry.eviction.cancel()).is_some()
}

impl Place {
    pub(crate) fn set_activity(&self, activity: Activity) {
        if let Some(entry) = self.table.places.lock().get_mut(self.id) {
            (entry.activity, entry.since) = (activity, Instant::now());
        }
    }

    pub(crate) fn set_sending(&self, is_sending: bool) {
        if let Some(entry) = self.table.places.lock().get_mut(self.id) {
            (entry.is_sending, entry.since) = (is_sending, Instant::now());
        }
    }

    /// Records which client uses the connection. If the connection was accepted above the port's
    /// limit and `is_identified` is true, this tries to make it a regular connection. Making room
    /// for it may close another client's connection.
    pub(crate) fn set_client(&self, client: String, is_identified: bool) {
        let mut places = self.table.places.lock();
        if is_identified
            && places.overflow.contains_key(&self.id)
            && places.make_room_for(&client)
            && let Some(entry) = places.overflow.remove(&self.id)
        {
            places.regular.insert(self.id, entry);
        }
        if let Some(entry) = places.get_mut(self.id) {
            entry.client = Some(client);
        }
    }

    pub(crate) fn is_overflow(&self) -> bool {
        self.table.places.lock().overflow.contains_key(&self.id)
    }

    /// Resolves when this connection must close to make room for another.
    pub(crate) fn evicted(&self) -> WaitForCancellationFutureOwned {
        self.eviction.clone().cancelled_owned()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut places = self.table.places.lock();
        places.regular.remove(&self.id);
        places.overflow.remove(&self.id);
        self.table.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn open(
        table: &Arc<ConnectionTable>,
        client: &str,
        activities: &[Activity],
    ) -> Vec<Place> {
        let mut places = Vec::new();
        for activity in activities {
            let place = table.admit().await;
            place.set_activity(*activity);
            place.set_client(client.to_owned(), true);
            places.push(place);
        }
        places
    }

    fn evicted(places: &[Place]) -> Vec<bool> {
        places
            .iter()
            .map(|place| place.eviction.is_cancelled())
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connections_give_way_before_idle_ones_and_busy_ones_stay() {
        let table = ConnectionTable::new(3);
        let old = open(
            &table,
            "a",
            &[
                Activity::Request,
                Activity::BetweenRequests,
                Activity::Silent,
            ],
        )
        .await;
        assert!(table.admit().await.is_overflow(), "none is idle yet");
        tokio::time::advance(IDLE_MIN).await;
        let _first = table.admit().await;
        assert_eq!(evicted(&old), [false, false, true]);
        let _second = table.admit().await;
        assert!(table.admit().await.is_overflow());
        assert_eq!(evicted(&old), [false, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_keeps_more_than_half_only_while_no_other_wants_it() {
        let table = ConnectionTable::new(4);
        let sockets = open(&table, "a", &[Activity::WebSocket; 2]).await;
        let polls = open(&table, "a", &[Activity::Request; 2]).await;
        let _overflow = open(&table, "a", &[Activity::Request; 16]).await;
        assert_eq!(evicted(&polls), [false; 2]);
        let other = open(&table, "b", &[Activity::Request; 3]).await;
        assert_eq!(
            other.iter().map(Place::is_overflow).collect::<Vec<_>>(),
            [false, false, true]
        );
        assert_eq!(
            [evicted(&sockets), evicted(&polls)],
            [[false; 2], [true; 2]]
        );
    }
}

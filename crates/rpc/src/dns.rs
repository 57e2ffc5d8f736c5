//! Resolves the host names of peers, and falls back to cached addresses when DNS is slow or fails.
//!
//! Every call starts a lookup, or joins the one in progress, so a changed address is noticed. A
//! lookup runs in its own task and fills the cache even if its callers have timed out.

use std::{collections::HashMap, fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{net::lookup_host, sync::watch, time::timeout};

/// How long a caller waits for a lookup if the name has cached addresses. A resolver tries its
/// second server only after several seconds (resolv.conf(5)), which is too long for a cluster that
/// has lost its leader.
const CACHED_LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

/// How long a caller waits for a name without cached addresses. It is below the one-second timeout
/// of short peer requests, so that their error can name DNS as the cause. The lookup continues, and
/// a later connection attempt uses its result.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_millis(800);

/// At this size the cache is cleared, except for lookups in progress. It exceeds the number of
/// current and former members of any cluster.
const ENTRIES_MAX: usize = 1_000;

/// The addresses of a name, or the resolver's error message.
type LookupResult = Result<Vec<SocketAddr>, String>;

type Resolver = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync;

/// A resolver that remembers the latest addresses of each name. Clones share the cache.
#[derive(Clone)]
pub(crate) struct DnsCache {
    entries: Arc<Mutex<HashMap<String, DnsEntry>>>,
    resolver: Arc<Resolver>,
}

#[derive(Default)]
struct DnsEntry {
    /// The result of the latest successful lookup; empty if there was none.
    cached: Vec<SocketAddr>,
    /// The lookup in progress. All callers share it, because each lookup blocks a thread until it
    /// completes.
    lookup: Option<watch::Receiver<Option<LookupResult>>>,
}

impl Default for DnsCache {
    fn default() -> Self {
        Self::with_resolver(|name| async move { Ok(lookup_host(name).await?.collect()) }.boxed())
    }
}

impl fmt::Debug for DnsCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DnsCache").finish_non_exhaustive()
    }
}

impl DnsCache {
    fn with_resolver(
        resolver: impl Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self {
            entries: Arc::default(),
            resolver: Arc::new(resolver),
        }
    }

    /// Resolves `address` (host:port) to at least one socket address. If the lookup is slow or
    /// fails, returns the cached addresses.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] if the lookup is slow or fails and nothing is cached.
    pub(crate) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let (cached, mut lookup) = self.start_lookup(address);
        let time_limit = if cached.is_empty() {
            FIRST_LOOKUP_TIMEOUT
        } else {
            CACHED_LOOKUP_TIMEOUT
        };
        let outcome = timeout(time_limit, lookup.wait_for(Option::is_some)).await;
        let reason = match outcome.map(|result| result.ok().and_then(|result| result.clone())) {
            Ok(Some(Ok(found))) if !found.is_empty() => return Ok(found),
            Ok(Some(Err(reason))) => reason,
            Ok(_) => "no address found".to_owned(),
            Err(_) => "the resolver does not respond".to_owned(),
        };
        if cached.is_empty() {
            let reason = format!("cannot resolve {address}: {reason}");
            return Err(io::Error::new(io::ErrorKind::NotFound, reason));
        }
        Ok(cached)
    }

    /// Drops the cached addresses of `address`, so that a failed lookup does not fall back to them.
    pub(crate) fn forget(&self, address: &str) {
        if let Some(entry) = self.entries.lock().get_mut(address) {
            entry.cached.clear();
        }
    }

    /// Starts a lookup unless one is in progress. Returns the cached addresses and a receiver for
    /// the lookup's result.
    fn start_lookup(
        &self,
        address: &str,
    ) -> (Vec<SocketAddr>, watch::Receiver<Option<LookupResult>>) {
        let mut entries = self.entries.lock();
        if entries.len() >= ENTRIES_MAX {
            entries.retain(|_, entry| entry.lookup.is_some());
        }
        let entry = entries.entry(address.to_owned()).or_default();
        if let Some(lookup) = &entry.lookup {
            return (entry.cached.clone(), lookup.clone());
        }
        let (sender, lookup) = watch::channel(None);
        entry.lookup = Some(lookup.clone());
        let cached = entry.cached.clone();
        drop(entries);
        let (cache, address) = (self.clone(), address.to_owned());
        // The lookup has its own task because the caller may time out before it completes.
        tokio::spawn(async move {
            let found = (cache.resolver)(address.clone()).await;
            if let Some(entry) = cache.entries.lock().get_mut(&address) {
                entry.lookup = None;
                if let Ok(found) = &found
                    && !found.is_empty()
                {
                    entry.cached.clone_from(found);
                }
            }
            sender.send_replace(Some(found.map_err(|error| error.to_string())));
        });
        (cached, lookup)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::pending,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use tokio::time::{Instant, sleep};

    use super::*;

    fn addresses_with_port(port: u16) -> Vec<SocketAddr> {
        vec![([10, 0, 0, 1], port).into()]
    }

    /// The first lookup succeeds and later ones hang, as if the first DNS server had failed.
    #[tokio::test(start_paused = true)]
    async fn a_hung_resolver_falls_back_to_cached_addresses() {
        let lookups = Arc::new(AtomicUsize::new(0));
        let counter = lookups.clone();
        let cache =
            DnsCache::with_resolver(move |_| match counter.fetch_add(1, Ordering::Relaxed) {
                0 => async { Ok(addresses_with_port(1)) }.boxed(),
                _ => pending().boxed(),
            });
        assert_eq!(
            cache
                .resolve("b:1")
                .await
                .expect("the first lookup succeeds"),
            addresses_with_port(1)
        );
        let start = Instant::now();
        for _ in 0..5 {
            assert_eq!(
                cache
                    .resolve("b:1")
                    .await
                    .expect("the addresses are cached"),
                addresses_with_port(1)
            );
        }
        assert_eq!(start.elapsed(), CACHED_LOOKUP_TIMEOUT * 5);
        let lookup_count = lookups.load(Ordering::Relaxed);
        assert_eq!(lookup_count, 2, "callers share the lookup in progress");
    }

    /// If the resolver needs 5 s to fall back to its second server, bootstrap is delayed by that
    /// time but still succeeds.
    #[tokio::test(start_paused = true)]
    async fn a_lookup_that_outlasts_its_caller_serves_a_later_one() {
        let cache = DnsCache::with_resolver(|_| {
            async {
                sleep(Duration::from_secs(5)).await;
                Ok(addresses_with_port(1))
            }
            .boxed()
        });
        let start = Instant::now();
        let found = loop {
            match cache.resolve("b:1").await {
                Ok(found) => break found,
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::NotFound),
            }
        };
        assert_eq!(
            (found, start.elapsed().as_secs()),
            (addresses_with_port(1), 5)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_forgotten_address_is_no_fallback() {
        let lookups = AtomicUsize::new(0);
        let cache =
            DnsCache::with_resolver(move |_| match lookups.fetch_add(1, Ordering::Relaxed) {
                0 => async { Ok(addresses_with_port(1)) }.boxed(),
                _ => pending().boxed(),
            });
        assert!(cache.resolve("b:1").await.is_ok());
        cache.forget("b:1");
        assert!(cache.resolve("b:1").await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_changed_address_replaces_the_cached_one() {
        let lookups = AtomicUsize::new(0);
        let cache = DnsCache::with_resolver(move |_| {
            let result = match lookups.fetch_add(1, Ordering::Relaxed) {
                0 => Ok(addresses_with_port(1)),
                1 => Err(io::Error::other("no such name")),
                _ => Ok(addresses_with_port(2)),
            };
            async { result }.boxed()
        });
        for expected in [
            addresses_with_port(1),
            addresses_with_port(1),
            addresses_with_port(2),
        ] {
            assert_eq!(
                cache
                    .resolve("b:1")
                    .await
                    .expect("the name resolves or is cached"),
                expected
            );
        }
    }
}

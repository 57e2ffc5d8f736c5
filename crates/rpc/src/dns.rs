use std::{collections::HashMap, fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{net::lookup_host, sync::watch, time::timeout};

/// A name whose addresses are known is asked again at each connect, but not waited for longer: a
/// resolver asks its second server only after seconds (resolv.conf(5)), and a cluster that has lost
/// its leader can't wait for that.
const CACHED_LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

/// How long is waited for a name that was never resolved: less than the second that questions
/// between nodes may take, so that the reason is told. The resolver goes on, and the next connect
/// finds its answer.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_millis(800);

/// Names that are remembered: more than the members of any cluster, old ones included.
const ENTRIES_MAX: usize = 1_000;

/// What the system's resolver said.
type LookupResult = Result<Vec<SocketAddr>, String>;

type Resolver = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync;

/// Where names lead, as the system's resolver says or last said. Clones are the same.
#[derive(Clone)]
pub(crate) struct DnsCache {
    entries: Arc<Mutex<HashMap<String, DnsEntry>>>,
    resolver: Arc<Resolver>,
}

#[derive(Default)]
struct DnsEntry {
    /// The last addresses that were found.
    cached: Vec<SocketAddr>,
    /// The question under way, which all who want to know share: each occupies a thread until it is answered.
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

    /// Where `address` (host:port) leads, at least one: as the resolver says now or, if it is late or fails, as it last
    /// said.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] if it never said.
    pub(crate) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let (cached, mut lookup) = self.start_lookup(address);
        let time_limit = match cached.is_empty() {
            true => FIRST_LOOKUP_TIMEOUT,
            false => CACHED_LOOKUP_TIMEOUT,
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

    /// Asks the resolver, unless it is at it. What it last said, and where its answer will be.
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
        // Whoever asked may give up before the resolver does.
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

    /// The first answer comes at once, all later ones never: the first server of the resolver has died.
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

    /// Forming takes as long as the resolver needs for its second server, and not for ever.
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

//! The connection pools for webhooks.
//!
//! The HTTP client limits idle connections only per receiver. A limit that suits a busy receiver
//! would be too high for thousands of receivers, so each has a small pool, and the requests that
//! exceed it use a large pool that only a few receivers get at a time.
//!
//! The HTTP client cannot limit the age of a connection either, so a busy one would never follow a
//! change of DNS. Each client is therefore replaced periodically, together with its pools.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use reqwest::{Client, Request, Response, Url, redirect};
use tokio::time::Instant;
use trellis_tls::ClientConfig;

use super::{
    descriptors::DescriptorLimit,
    url_policy::{Lookup, PolicyResolver, UrlPolicy},
};

/// The available connect timeouts, each of which needs its own HTTP client. A delivery uses the
/// longest that is shorter than its own timeout, so that an unreachable receiver is not mistaken
/// for a slow one.
const CONNECT_TIMEOUTS_MS: [u64; 4] = [10_000, 4_500, 1_900, 900];
/// How long an HTTP client gets new requests. The default retries of a message take at least 28 s,
/// so its last attempt goes to the receiver's new address.
const CLIENT_LIFETIME: Duration = Duration::from_secs(20);
/// How long an idle connection stays open. After that, its client is due to be replaced.
const IDLE_TIMEOUT: Duration = CLIENT_LIFETIME;
/// The maximum number of headers in a response. The HTTP client allocates 64 bytes for each.
const RESPONSE_HEADERS_MAX: usize = 1_000;
/// The maximum number of idle connections in a receiver's small pool. It covers the default
/// concurrency.
const SMALL_POOL_SIZE: usize = 10;
/// The maximum number of idle connections in a receiver's large pool.
const LARGE_POOL_SIZE: usize = 256;
/// The maximum number of receivers that use a large pool.
const LARGE_POOLS_MAX: usize = 4;
/// After this time, an unused large pool is certain to be empty. The HTTP client checks for idle
/// connections only once per [`IDLE_TIMEOUT`].
const LARGE_POOL_EXPIRY: Duration = IDLE_TIMEOUT.saturating_mul(2);

/// The HTTP clients of a node.
pub(super) struct Connections {
    policy: UrlPolicy,
    lookup: Lookup,
    tls: ClientConfig,
    /// The clients that have been needed so far, and when each was created.
    clients: Mutex<BTreeMap<ClientKind, (Client, Instant)>>,
    usage: Mutex<PoolUsage>,
}

/// The settings in which the HTTP clients differ.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ClientKind {
    /// Whether the client is for `http` URLs, which may only point to networks in `push_allow`.
    is_plain_http: bool,
    connect_timeout: Duration,
    pool_size: usize,
}

impl Connections {
    pub(super) fn new(policy: UrlPolicy, lookup: Lookup, tls: ClientConfig) -> Self {
        Self {
            policy,
            lookup,
            tls,
            clients: Mutex::default(),
            usage: Mutex::default(),
        }
    }

    /// Sends a request to `url`. The caller enforces `timeout`.
    pub(super) async fn execute(
        &self,
        url: &Url,
        request: http::Request<Bytes>,
        timeout: Duration,
    ) -> reqwest::Result<Response> {
        // `Request::try_from` would parse the URL again.
        let (head, body) = request.into_parts();
        let mut request = Request::new(head.method, url.clone());
        *request.headers_mut() = head.headers;
        *request.body_mut() = Some(body.into());
        let receiver = pool_key(url, timeout);
        let now = Instant::now();
        let uses_large_pool = self.usage.lock().start(&receiver, now);
        let kind = ClientKind {
            is_plain_http: url.scheme() == "http",
            connect_timeout: receiver.1,
            pool_size: pool_size(uses_large_pool),
        };
        let _in_flight = InFlight {
            usage: &self.usage,
            receiver,
            uses_large_pool,
        };
        self.client(kind, now)?.execute(request).await
    }

    /// Returns how many idle connections can be kept for requests with this URL and timeout.
    pub(super) fn pool_size(&self, url: &Url, timeout: Duration) -> usize {
        let receiver = pool_key(url, timeout);
        let mut usage = self.usage.lock();
        pool_size(usage.may_use_large_pool(&receiver, Instant::now()))
    }

    /// Returns the current client of this kind. One that it replaces finishes its requests, and
    /// then closes its connections.
    fn client(&self, kind: ClientKind, now: Instant) -> reqwest::Result<Client> {
        let mut clients = self.clients.lock();
        if let Some((client, created)) = clients.get(&kind)
            && now < *created + CLIENT_LIFETIME
        {
            return Ok(client.clone());
        }
        let client = self.build_client(kind)?;
        clients.insert(kind, (client.clone(), now));
        Ok(client)
    }

    fn build_client(&self, kind: ClientKind) -> reqwest::Result<Client> {
        let resolver = PolicyResolver {
            policy: self.policy.clone(),
            is_plain_http: kind.is_plain_http,
            lookup: Arc::clone(&self.lookup),
        };
        Client::builder()
            .tls_backend_preconfigured(self.tls.clone())
            .dns_resolver(Arc::new(resolver))
            .connector_layer(DescriptorLimit)
            // A redirect or a proxy would bypass the URL policy.
            .redirect(redirect::Policy::none())
            .no_proxy()
            .referer(false)
            .user_agent(concat!("trellis/", env!("CARGO_PKG_VERSION")))
            // An unusual header must not hide the status, or a success would be repeated.
            .http1_allow_obsolete_multiline_headers_in_responses(true)
            .http1_allow_spaces_after_header_name_in_responses(true)
            .http1_ignore_invalid_headers_in_responses(true)
            .http1_max_headers(RESPONSE_HEADERS_MAX)
            .connect_timeout(kind.connect_timeout)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(kind.pool_size)
            .build()
    }
}

fn pool_size(is_large: bool) -> usize {
    if is_large {
        LARGE_POOL_SIZE
    } else {
        SMALL_POOL_SIZE
    }
}

fn pool_key(url: &Url, timeout: Duration) -> PoolKey {
    let all = CONNECT_TIMEOUTS_MS.map(Duration::from_millis);
    let fitting = all.into_iter().find(|candidate| *candidate < timeout);
    (url.authority().to_owned(), fitting.unwrap_or(all[0]))
}

/// Identifies a receiver's pools: the host and port of its URL, and the connect timeout, because
/// each timeout has its own pools.
type PoolKey = (String, Duration);

/// Counts the requests in flight to each receiver, to decide which pool a request uses.
#[derive(Default)]
struct PoolUsage {
    in_flight: HashMap<PoolKey, usize>,
    /// The receivers that have a large pool, and when they last used it.
    large_pools: HashMap<PoolKey, Instant>,
}

impl PoolUsage {
    fn may_use_large_pool(&mut self, receiver: &PoolKey, now: Instant) -> bool {
        let pools = &mut self.large_pools;
        pools.retain(|_, used| now - *used < LARGE_POOL_EXPIRY);
        pools.len() < LARGE_POOLS_MAX || pools.contains_key(receiver)
    }

    /// Counts a request, and returns whether it uses the large pool.
    fn start(&mut self, receiver: &PoolKey, now: Instant) -> bool {
        let in_flight = self.in_flight.entry(receiver.clone()).or_default();
        *in_flight += 1;
        let uses_large_pool =
            *in_flight > SMALL_POOL_SIZE && self.may_use_large_pool(receiver, now);
        if uses_large_pool {
            self.large_pools.insert(receiver.clone(), now);
        }
        uses_large_pool
    }

    fn end(&mut self, receiver: &PoolKey, used_large_pool: bool, now: Instant) {
        if used_large_pool && let Some(used) = self.large_pools.get_mut(receiver) {
            *used = now;
        }
        match self.in_flight.get_mut(receiver) {
            Some(in_flight @ 2..) => *in_flight -= 1,
            _ => drop(self.in_flight.remove(receiver)),
        }
    }
}

/// Counts a request until it ends or is cancelled.
struct InFlight<'a> {
    usage: &'a Mutex<PoolUsage>,
    receiver: PoolKey,
    uses_large_pool: bool,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        usage.end(&self.receiver, self.uses_large_pool, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 12 more concurrent requests than fit the small pool, and returns how many used the
    /// large pool.
    fn burst(usage: &mut PoolUsage, host: usize, now: Instant) -> usize {
        let receiver = (format!("{host}.example"), Duration::ZERO);
        let requests: Vec<_> = (0..SMALL_POOL_SIZE + 12)
            .map(|_| usage.start(&receiver, now))
            .collect();
        for is_large in &requests {
            usage.end(&receiver, *is_large, now);
        }
        requests.into_iter().filter(|is_large| *is_large).count()
    }

    #[test]
    fn only_a_few_receivers_have_a_large_pool_at_a_time() {
        let (mut usage, start) = (PoolUsage::default(), Instant::now());
        let large: Vec<_> = (0..6).map(|host| burst(&mut usage, host, start)).collect();
        assert_eq!(large, [12, 12, 12, 12, 0, 0]);
        assert_eq!(burst(&mut usage, 0, start + LARGE_POOL_EXPIRY / 2), 12);

        // The connections of three receivers have expired.
        let later = start + LARGE_POOL_EXPIRY;
        let large: Vec<_> = (4..8).map(|host| burst(&mut usage, host, later)).collect();
        assert_eq!(large, [12, 12, 12, 0]);
        assert!(usage.in_flight.is_empty());
    }
}

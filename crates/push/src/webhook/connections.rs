//! The connection pools for webhooks.
//!
//! The HTTP client limits idle connections only per receiver. A limit that suits a busy receiver would be too high for
//! thousands of receivers, so each has a small pool, and the requests that exceed it use a large pool that only a few
//! receivers get at a time.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use http::uri::Authority;
use parking_lot::Mutex;
use reqwest::{Client, Response, redirect};
use tokio::time::Instant;
use trellis_tls::ClientConfig;

use super::url_policy::{Lookup, PolicyResolver, UrlPolicy};

/// Connect timeouts, which are fixed per client. A delivery uses the longest that is shorter than its own timeout,
/// so that an unreachable receiver is not taken for a slow one.
const CONNECT_TIMEOUTS_MS: [u64; 4] = [10_000, 4_500, 1_900, 900];
/// How long an idle connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of idle connections in a receiver's small pool.
const SMALL_POOL: usize = 8;
/// The maximum number of idle connections in a receiver's large pool.
const LARGE_POOL: usize = 256;
/// The maximum number of receivers that use a large pool.
const LARGE_POOLS_MAX: usize = 4;

/// The HTTP clients of a node.
pub(super) struct Connections {
    secure: Vec<Clients>,
    /// Used for `http` URLs, which may only point to networks in `push_allow`.
    plain: Vec<Clients>,
    load: Mutex<Load>,
}

/// The clients with one connect timeout.
struct Clients {
    connect_timeout: Duration,
    small: Client,
    large: Client,
}

impl Connections {
    pub(super) fn new(
        policy: &UrlPolicy,
        lookup: &Lookup,
        tls: &ClientConfig,
    ) -> reqwest::Result<Self> {
        let client = |plain: bool, connect_timeout: Duration, idle_max: usize| {
            let resolver = PolicyResolver {
                policy: policy.clone(),
                plain,
                lookup: Arc::clone(lookup),
            };
            Client::builder()
                .tls_backend_preconfigured(tls.clone())
                .dns_resolver(Arc::new(resolver))
                // A redirect or a proxy would bypass the URL policy.
                .redirect(redirect::Policy::none())
                .no_proxy()
                .referer(false)
                .user_agent(concat!("trellis/", env!("CARGO_PKG_VERSION")))
                .connect_timeout(connect_timeout)
                .pool_idle_timeout(IDLE_TIMEOUT)
                .pool_max_idle_per_host(idle_max)
                .build()
        };
        let clients = |plain| -> reqwest::Result<Vec<Clients>> {
            let timeouts = CONNECT_TIMEOUTS_MS.into_iter().map(Duration::from_millis);
            timeouts
                .map(|connect_timeout| {
                    Ok(Clients {
                        connect_timeout,
                        small: client(plain, connect_timeout, SMALL_POOL)?,
                        large: client(plain, connect_timeout, LARGE_POOL)?,
                    })
                })
                .collect()
        };
        Ok(Self {
            secure: clients(false)?,
            plain: clients(true)?,
            load: Mutex::default(),
        })
    }

    /// Sends a request. The caller enforces `timeout`.
    pub(super) async fn execute(
        &self,
        request: http::Request<Bytes>,
        timeout: Duration,
    ) -> reqwest::Result<Response> {
        let all = match request.uri().scheme_str() {
            Some("http") => &self.plain,
            _ => &self.secure,
        };
        let fitting = all.iter().find(|it| it.connect_timeout < timeout);
        let clients = fitting.unwrap_or(&all[0]);
        let receiver = request.uri().authority().cloned();
        let uses_large_pool = self.load.lock().start(&receiver, Instant::now());
        let _in_flight = InFlight(&self.load, receiver);
        let client = match uses_large_pool {
            true => &clients.large,
            false => &clients.small,
        };
        client.execute(request.try_into()?).await
    }
}

/// The host and port of a URL.
type Receiver = Option<Authority>;

/// Decides which pool a request uses.
#[derive(Default)]
struct Load {
    in_flight: HashMap<Receiver, usize>,
    /// The receivers that have a large pool, and when they last used it.
    large_pools: HashMap<Receiver, Instant>,
}

impl Load {
    /// Counts a request, and returns whether it uses the large pool.
    fn start(&mut self, receiver: &Receiver, now: Instant) -> bool {
        let in_flight = self.in_flight.entry(receiver.clone()).or_default();
        *in_flight += 1;
        if *in_flight <= SMALL_POOL {
            return false;
        }
        let pools = &mut self.large_pools;
        pools.retain(|_, used| now - *used < IDLE_TIMEOUT);
        let is_available = pools.len() < LARGE_POOLS_MAX || pools.contains_key(receiver);
        if is_available {
            pools.insert(receiver.clone(), now);
        }
        is_available
    }

    fn end(&mut self, receiver: &Receiver) {
        match self.in_flight.get_mut(receiver) {
            Some(in_flight @ 2..) => *in_flight -= 1,
            _ => drop(self.in_flight.remove(receiver)),
        }
    }
}

/// Counts a request until it ends or is cancelled.
struct InFlight<'a>(&'a Mutex<Load>, Receiver);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.lock().end(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 20 concurrent requests, and returns how many used the large pool.
    fn burst(load: &mut Load, host: usize, now: Instant) -> usize {
        let receiver = format!("{host}.example").parse().ok();
        let large = (0..20).filter(|_| load.start(&receiver, now)).count();
        (0..20).for_each(|_| load.end(&receiver));
        large
    }

    #[test]
    fn only_a_few_receivers_have_a_large_pool_at_a_time() {
        let (mut load, start) = (Load::default(), Instant::now());
        let large: Vec<_> = (0..6).map(|host| burst(&mut load, host, start)).collect();
        assert_eq!(large, [12, 12, 12, 12, 0, 0]);
        assert_eq!(burst(&mut load, 0, start + IDLE_TIMEOUT / 2), 12);

        // The connections of three receivers have expired.
        let later = start + IDLE_TIMEOUT;
        let large: Vec<_> = (4..8).map(|host| burst(&mut load, host, later)).collect();
        assert_eq!(large, [12, 12, 12, 0]);
        assert!(load.in_flight.is_empty());
    }
}

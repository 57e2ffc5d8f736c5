//! Looks up replicated tokens, which only group 0 stores.
//!
//! A node of group 0 reads its own state. A node of another group fetches a token from group 0 and
//! caches it for [`TTL`]. If group 0 is unreachable, a cached token stays usable for [`STALE_TTL`],
//! so that a short outage of that group does not stop the others.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};
use trellis_api::{Code, Problem, RawRequest};
use trellis_node::ForwardError;

use super::{access::Caller, token_file::without_convert, tokens::find_entry};
use crate::{
    error::forward_problem,
    local::LocalQueues,
    routing::{link, placement::TOKEN_GROUP},
};

/// How long a cached token is used without revalidation, which delays its revocation by this much.
const TTL: Duration = Duration::from_secs(1);
/// How long a cached token is used while it cannot be revalidated.
const STALE_TTL: Duration = Duration::from_secs(600);
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// For this long after a failed lookup, requests use the cached token and the next lookup runs in
/// the background.
const BACKGROUND_REFRESH_FOR: Duration = Duration::from_secs(5);

/// Recently used tokens by ID. Only existing tokens are cached, which bounds its size.
#[derive(Clone, Default)]
pub(crate) struct TokenCache {
    tokens: Arc<Mutex<HashMap<String, CachedToken>>>,
    contact: LastContact,
}

/// When a token lookup last found this node serving clients, and thus in contact with a majority.
/// Only nodes of the token group use it.
#[derive(Clone, Default)]
struct LastContact(Arc<Mutex<Option<Instant>>>);

impl LastContact {
    /// Whether this node's own copy of the tokens is recent enough to be used.
    fn is_recent(&self, is_serving: bool) -> bool {
        let mut last = self.0.lock();
        if is_serving {
            *last = Some(Instant::now());
        }
        last.is_some_and(|last| last.elapsed() < STALE_TTL)
    }
}

#[derive(Clone)]
struct CachedToken {
    entry: String,
    /// When the last successful lookup began.
    confirmed_at: Instant,
    /// When the last lookup ended, if it failed.
    failed_at: Option<Instant>,
    /// Held during a lookup, so that concurrent requests share it.
    lookup: Arc<tokio::sync::Mutex<()>>,
}

impl CachedToken {
    fn is_fresh(&self) -> bool {
        self.confirmed_at.elapsed() < TTL
    }

    fn failed_within(&self, limit: Duration) -> bool {
        self.failed_at
            .is_some_and(|failed| failed.elapsed() < limit)
    }
}

/// The response to a token lookup between groups. The entry contains the hash of the secret, not
/// the secret.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TokenEntry {
    /// The entry as every release can parse it.
    entry: Option<String>,
    /// The entry with its `convert` permissions, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    full_entry: Option<String>,
}

impl TokenEntry {
    pub(crate) fn new(entry: Option<String>) -> Self {
        match entry.as_deref().and_then(without_convert) {
            Some(reduced) => Self {
                entry: Some(reduced),
                full_entry: entry,
            },
            None => Self {
                entry,
                full_entry: None,
            },
        }
    }
}

impl TokenCache {
    /// Returns the token with this ID, in the syntax of the access file.
    pub(crate) async fn entry(
        &self,
        local: &LocalQueues,
        id: &str,
    ) -> Result<Option<String>, Problem> {
        let is_token_group = || local.routing().is_none_or(|(home, _)| home == TOKEN_GROUP);
        if is_token_group() {
            let entry = find_entry(local, id).await?;
            // A node that has lost its majority misses revocations, yet it could still forward
            // requests to other groups. Its tokens therefore expire like cached ones.
            if entry.is_some()
                && local.routing().is_some()
                && !self.contact.is_recent(local.is_serving())
            {
                let detail =
                    "cannot verify the token: this node has no contact with a majority of shard 0";
                return Err(Problem::new(Code::NotServing, detail));
            }
            // Check the group again: a new node may have learned during the lookup that it is not
            // in the token group.
            if entry.is_some() || is_token_group() {
                return Ok(entry);
            }
        }
        self.remote_entry(local, id).await
    }

    async fn remote_entry(&self, local: &LocalQueues, id: &str) -> Result<Option<String>, Problem> {
        // The ID becomes part of a request path, so only letters and digits are allowed.
        if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Ok(None);
        }
        let Some(cached) = self.usable(id) else {
            return self.refresh(local, id).await;
        };
        if cached.is_fresh() || cached.failed_within(TTL) {
            return Ok(Some(cached.entry));
        }
        if cached.failed_within(BACKGROUND_REFRESH_FOR) {
            if let Ok(lookup) = cached.lookup.try_lock_owned() {
                let (tokens, local, id) = (self.clone(), local.clone(), id.to_owned());
                tokio::spawn(async move { drop((tokens.refresh(&local, &id).await, lookup)) });
            }
            return Ok(Some(cached.entry));
        }
        let requested_at = Instant::now();
        let _lookup = cached.lookup.lock().await;
        // Freshness is measured at this request's arrival, so that all waiting requests can share a
        // lookup that takes longer than the TTL.
        match self.usable(id) {
            Some(cached)
                if cached.confirmed_at + TTL > requested_at || cached.failed_within(TTL) =>
            {
                Ok(Some(cached.entry))
            }
            _ => self.refresh(local, id).await,
        }
    }

    fn usable(&self, id: &str) -> Option<CachedToken> {
        let cached = self.tokens.lock().get(id).cloned();
        cached.filter(|cached| cached.confirmed_at.elapsed() < STALE_TTL)
    }

    async fn refresh(&self, local: &LocalQueues, id: &str) -> Result<Option<String>, Problem> {
        let started = Instant::now();
        let fetched = fetch(local, id).await;
        let mut tokens = self.tokens.lock();
        match fetched {
            Ok(Some(entry)) => {
                let lookup = tokens.remove(id).map(|cached| cached.lookup);
                if lookup.is_none() {
                    tokens.retain(|_, cached| cached.confirmed_at.elapsed() < STALE_TTL);
                }
                let cached = CachedToken {
                    entry: entry.clone(),
                    confirmed_at: started,
                    failed_at: None,
                    lookup: lookup.unwrap_or_default(),
                };
                tokens.insert(id.to_owned(), cached);
                Ok(Some(entry))
            }
            Ok(None) => {
                tokens.remove(id);
                Ok(None)
            }
            Err(problem) => {
                if tokens
                    .get(id)
                    .is_some_and(|expired| expired.confirmed_at.elapsed() >= STALE_TTL)
                {
                    tokens.remove(id);
                    // The workers that use this token can no longer settle their messages through
                    // this node.
                    local.node()?.data_plane().report_incident();
                }
                let cached = tokens.get_mut(id).ok_or(problem)?;
                cached.failed_at = Some(Instant::now());
                Ok(Some(cached.entry.clone()))
            }
        }
    }
}

async fn fetch(local: &LocalQueues, id: &str) -> Result<Option<String>, Problem> {
    let request = link::encode_request(
        &Caller::node(),
        &RawRequest::get(format!("/v1/tokens/{id}/entry")),
    );
    let unavailable = |error| {
        let problem = forward_problem(TOKEN_GROUP, error);
        Problem::new(
            problem.code(),
            format!("cannot verify the token: {}", problem.detail()),
        )
    };
    let result = async {
        let response = local.node()?.groups().forward(TOKEN_GROUP, request).await;
        let response = response.map_err(unavailable)?;
        if response.head().status != 200 {
            return Err(unavailable(ForwardError::Unreachable));
        }
        let body = response.body().await.unwrap_or_default();
        let entry = serde_json::from_slice::<TokenEntry>(&body);
        entry.map_err(|_| Problem::unexpected())
    };
    let result = timeout(FETCH_TIMEOUT, result).await;
    let result = result.unwrap_or_else(|_| Err(unavailable(ForwardError::Unreachable)));
    result.map(|found| found.full_entry.or(found.entry))
}

/// Extracts the token ID from the path that [`fetch`] requests. The path is served only to other
/// groups, not to clients.
pub(crate) fn parse_entry_path(path: &str) -> Option<&str> {
    path.strip_prefix("/v1/tokens/")?.strip_suffix("/entry")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_without_its_majority_trusts_its_tokens_for_a_limited_time() {
        let contact = LastContact::default();
        assert!(!contact.is_recent(false));
        assert!(contact.is_recent(true));
        tokio::time::advance(STALE_TTL - TTL).await;
        assert!(contact.is_recent(false));
        tokio::time::advance(TTL).await;
        assert!(!contact.is_recent(false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_that_cannot_be_revalidated_expires_for_every_request() {
        // The node has not started, so every fetch fails.
        let local = LocalQueues::new(Arc::default(), Arc::default(), None, Default::default());
        let (cache, now) = (TokenCache::default(), Instant::now());
        cache.tokens.lock().insert(
            "a".to_owned(),
            CachedToken {
                entry: String::new(),
                confirmed_at: now,
                failed_at: None,
                lookup: Arc::default(),
            },
        );
        tokio::time::advance(STALE_TTL - TTL).await;
        assert!(matches!(cache.remote_entry(&local, "a").await, Ok(Some(_))));
        tokio::time::advance(TTL).await;
        for _ in 0..2 {
            assert!(cache.remote_entry(&local, "a").await.is_err());
        }
    }
}

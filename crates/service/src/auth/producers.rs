//! Tells the node which clients may store jobs, so that it can keep memory and disk space for them.

use std::{collections::BTreeSet, time::Duration};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::{
    task::yield_now,
    time::{Instant, sleep_until, timeout},
};
use trellis_api::{
    Problem, RawRequest,
    permissions::{Permission, Permissions},
    tokens::{Access, Token},
};
use trellis_node::{DataPlane, time};

use super::{
    access::Caller,
    token_file::AccessFile,
    tokens::{parse_document, token_documents},
};
use crate::{
    local::LocalQueues,
    pipeline::QueueService,
    routing::{link, placement::TOKEN_GROUP},
};

const INTERVAL: Duration = Duration::from_secs(1);
/// How often a node of another shard fetches the replicated tokens, and how long it waits for them.
const FETCH_INTERVAL: Duration = Duration::from_secs(5);
/// Limits the names and prefixes in [`TokenProducers`], of which every node keeps several copies.
/// A token beyond the limit still has a share, but does not affect the shares of other clients.
const PATTERNS_MAX: usize = 10_000;
/// The path that returns [`TokenProducers`]. It is served only to other groups, not to clients.
pub(crate) const PRODUCERS_PATH: &str = "/v1/tokens/producers/rights";

/// Keeps the clients' shares of memory and disk up to date with `file` and the replicated tokens.
/// Never returns.
pub async fn maintain_shares(
    service: QueueService,
    data_plane: DataPlane,
    file: Option<AccessFile>,
) {
    let update = async {
        let mut replicated = ReplicatedTokens::default();
        loop {
            replicated.refresh(&service, &data_plane).await;
            data_plane.set_producers(&producers(&replicated.producers, file.as_ref()));
            sleep_until(time::next_tick(INTERVAL)).await;
        }
    };
    let count = async {
        loop {
            data_plane.count_storage().await;
            sleep_until(time::next_tick(INTERVAL)).await;
        }
    };
    tokio::select! {
        biased;
        () = update => {}
        () = count => {}
    }
}

fn producers(replicated: &TokenProducers, file: Option<&AccessFile>) -> Vec<Permissions> {
    let mut producers = Vec::new();
    if let Some(file) = file {
        producers.extend(file.token_permissions(Timestamp::now()));
        producers.retain(|permissions| !is_operator(permissions));
        producers.extend(file.client_permissions());
    }
    for rights in &replicated.rights {
        producers.extend(Permissions::parse(rights).ok());
    }
    producers
}

/// Nearly every cluster has an operator's token. It does not show that the cluster is shared.
fn is_operator(permissions: &Permissions) -> bool {
    permissions.allows(Permission::Cluster)
}

/// The distinct `produce` permissions of the replicated tokens. The tokens themselves can fill the
/// state's memory, so there is no room for a copy of them.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TokenProducers {
    rights: BTreeSet<Vec<String>>,
    #[serde(skip)]
    patterns: usize,
    /// When the first of the included tokens expires.
    #[serde(skip)]
    expires_at: Option<Timestamp>,
}

impl TokenProducers {
    async fn collect(tokens: impl Iterator<Item = Token>) -> Self {
        let mut producers = Self::default();
        for (index, token) in tokens.enumerate() {
            producers.add(&token, Timestamp::now());
            // Parsing thousands of tokens must not block the thread.
            if index % 16 == 15 {
                yield_now().await;
            }
        }
        producers
    }

    fn add(&mut self, token: &Token, now: Timestamp) {
        let until = token.until.as_deref();
        let until = until.and_then(|until| until.parse::<Timestamp>().ok());
        let permissions = Permissions::parse(&token.rights).unwrap_or_default();
        if is_operator(&permissions) || until.is_some_and(|until| until <= now) {
            return;
        }
        let rights: Vec<String> = permissions
            .patterns(Access::Produce)
            .map(|pattern| format!("produce:{pattern}"))
            .collect();
        let patterns = self.patterns + rights.len();
        if !rights.is_empty() && patterns <= PATTERNS_MAX && self.rights.insert(rights) {
            self.patterns = patterns;
            self.expires_at = self.expires_at.into_iter().chain(until).min();
        }
    }
}

/// Returns the producers among this group's tokens.
pub(crate) async fn read_producers(local: &LocalQueues) -> Result<TokenProducers, Problem> {
    let documents = local
        .read_linearizable(|replica| token_documents(replica.machine))
        .await?;
    Ok(TokenProducers::collect(documents.into_iter().filter_map(parse_document)).await)
}

async fn fetch_producers(service: &QueueService) -> Option<TokenProducers> {
    let caller = Caller::node();
    let request = link::encode_request(&caller, &RawRequest::get(PRODUCERS_PATH));
    let node = service.local().node().ok()?;
    let response = node.groups().forward(TOKEN_GROUP, request).await.ok()?;
    serde_json::from_slice(&response.body().await?).ok()
}

/// What this node last learned about the replicated tokens.
#[derive(Default)]
struct ReplicatedTokens {
    producers: TokenProducers,
    /// The IDs of all tokens, if this node's shard stores them. A token never changes.
    ids: Vec<String>,
    fetched_at: Option<Instant>,
}

impl ReplicatedTokens {
    async fn refresh(&mut self, service: &QueueService, data_plane: &DataPlane) {
        let is_token_group = service
            .local()
            .routing()
            .is_none_or(|(home, _)| home == TOKEN_GROUP);
        let is_due = self
            .fetched_at
            .is_none_or(|at| at.elapsed() >= FETCH_INTERVAL);
        if is_token_group {
            let Some(documents) = data_plane.with_machine(token_documents) else {
                return;
            };
            let ids: Vec<String> = documents.iter().map(|(id, _)| id.clone()).collect();
            let expires_at = self.producers.expires_at;
            if ids != self.ids || expires_at.is_some_and(|at| at <= Timestamp::now()) {
                let tokens = documents.into_iter().filter_map(parse_document);
                self.producers = TokenProducers::collect(tokens).await;
                self.ids = ids;
            }
        } else if is_due && data_plane.needs_producers() {
            let request = Box::pin(fetch_producers(service));
            if let Ok(Some(producers)) = timeout(FETCH_INTERVAL, request).await {
                self.producers = producers;
            }
            self.fetched_at = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(right: &str, until: Option<&str>) -> Token {
        Token {
            id: String::new(),
            name: String::new(),
            rights: vec!["read:other".to_owned(), right.to_owned()],
            days: None,
            until: until.map(str::to_owned),
            kind: None,
        }
    }

    #[tokio::test]
    async fn only_distinct_producers_that_have_not_expired_are_kept() {
        let future = "2999-01-01T00:00:00Z";
        let tokens = [
            token("admin", None),
            token("consume:a", None),
            token("produce:b", Some("2000-01-01T00:00:00Z")),
            token("produce:c-*", Some(future)),
            token("admin:c-*", None),
        ];
        let kept = TokenProducers::collect(tokens.into_iter()).await;
        let expected = Permissions::parse(&["produce:c-*"]).expect("valid");
        assert_eq!(producers(&kept, None), [expected]);
        assert_eq!(kept.expires_at, future.parse::<Timestamp>().ok());
    }

    #[tokio::test]
    async fn the_number_of_patterns_is_limited() {
        let tokens = (0..=PATTERNS_MAX).map(|n| token(&format!("produce:{n}"), None));
        let kept = TokenProducers::collect(tokens).await;
        assert_eq!(kept.rights.len(), PATTERNS_MAX);
    }
}

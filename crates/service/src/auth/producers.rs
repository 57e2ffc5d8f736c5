//! Tells the node which clients may store jobs, so that it can keep memory and disk space for them.

use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use tokio::time::{Instant, sleep, timeout};
use trellis_api::{
    Operation as _,
    permissions::{Permission, Permissions},
    routes::ListTokens,
    tokens::Token,
};
use trellis_node::DataPlane;

use super::{
    access::Caller,
    token_file::AccessFile,
    tokens::{parse_documents, token_documents},
};
use crate::{pipeline::QueueService, routing::placement::TOKEN_GROUP};

const INTERVAL: Duration = Duration::from_secs(1);
/// How often a node of another shard fetches the replicated tokens, and how long it waits for them.
const FETCH_INTERVAL: Duration = Duration::from_secs(5);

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
            data_plane.set_producers(&producers(&replicated.tokens, file.as_ref()));
            sleep(INTERVAL).await;
        }
    };
    let count = async {
        loop {
            data_plane.count_storage().await;
            sleep(INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = update => {}
        () = count => {}
    }
}

fn producers(replicated: &[Token], file: Option<&AccessFile>) -> Vec<Permissions> {
    let now = Timestamp::now();
    let is_past = |time: &str| time.parse::<Timestamp>().is_ok_and(|time| time <= now);
    let mut producers = file.map_or_else(Vec::new, |file| file.token_permissions(now));
    for token in replicated {
        if !token.until.as_deref().is_some_and(is_past) {
            producers.extend(Permissions::parse(&token.rights).ok());
        }
    }
    // Nearly every cluster has an operator's token. It does not show that the cluster is shared.
    producers.retain(|permissions| !permissions.allows(Permission::Cluster));
    if let Some(file) = file {
        producers.extend(file.client_permissions());
    }
    producers
}

/// The latest known list of the replicated tokens.
#[derive(Default)]
struct ReplicatedTokens {
    tokens: Vec<Token>,
    /// The documents from which `tokens` was parsed, if this node's shard stores them.
    documents: Vec<(String, Bytes)>,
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
            if let Some(documents) = data_plane.with_machine(token_documents)
                && documents != self.documents
            {
                self.tokens = parse_documents(&documents);
                self.documents = documents;
            }
        } else if is_due && data_plane.needs_producers() {
            let caller = Caller::node();
            let request = service.call(&caller, ListTokens::request((), ()));
            if let Ok(Ok(list)) = timeout(FETCH_INTERVAL, Box::pin(request)).await {
                self.tokens = list.tokens;
            }
            self.fetched_at = Some(Instant::now());
        }
    }
}

//! Authenticates clients against the access file and the replicated tokens.

use std::time::Duration;

use http::{HeaderMap, Method};
use trellis_api::{
    PathParams as _, Problem, RawRequest,
    routes::{self, OperationId},
};
use trellis_types::TubeName;

use super::{
    access::{AccessControl, Caller, Endpoints, token_id},
    token_cache::TokenCache,
};
use crate::local::LocalQueues;

/// How often the token of a waiting pull or an open WebSocket is verified again.
pub const VERIFY_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies the clients of one port by the access file or the replicated tokens.
#[derive(Clone)]
pub struct Authenticator {
    local: LocalQueues,
    access: AccessControl,
    cache: TokenCache,
}

impl Authenticator {
    /// An authenticator for a port with these access rules.
    pub fn new(local: LocalQueues, access: AccessControl) -> Self {
        Self {
            local,
            access,
            cache: TokenCache::default(),
        }
    }

    /// Identifies a caller. This fails only if the token cannot be looked up. An invalid token
    /// yields a caller that has no permissions, unless the port trusts it.
    pub async fn authenticate(
        &self,
        endpoints: Endpoints,
        headers: &HeaderMap,
    ) -> Result<Caller, Problem> {
        let caller = self.access.caller(endpoints, headers);
        let Some(id) = token_id(headers).filter(|_| !caller.is_identified()) else {
            return Ok(caller);
        };
        // Boxed, because its large state would otherwise be part of every request's future.
        Ok(match Box::pin(self.cache.entry(&self.local, id)).await? {
            Some(entry) => caller.with_entry(&entry, headers),
            None => caller,
        })
    }

    /// Reports an incident if a request whose token could not be looked up was a settlement. The
    /// timeout of the unsettled messages then does not count as a failure (ADR 0015).
    pub fn report_unverified(&self, method: &Method, path: &str) {
        let raw = RawRequest {
            method: method.clone(),
            ..RawRequest::get(path)
        };
        if let Some((OperationId::SettleMessages, _, params)) = routes::find(&raw)
            && let Ok(queue) = TubeName::decode(&params)
        {
            self.local.report_incident(&queue);
        }
    }

    /// As [`Self::report_unverified`], but for all queues, because the settlement names its queue
    /// in a body that has not been read.
    pub fn report_unverified_settlement(&self) {
        if let Ok(node) = self.local.node() {
            node.data_plane().report_incident();
        }
    }

    /// Identifies a caller by its access key ID alone. If the caller has a token, the frontend must
    /// still verify the request's signature with [`Caller::secret_of`].
    pub async fn authenticate_key(
        &self,
        endpoints: Endpoints,
        headers: &HeaderMap,
        key_id: Option<&str>,
    ) -> Result<Caller, Problem> {
        let caller = self.access.key_caller(endpoints, headers, key_id);
        let Some((key_id, id)) = key_id
            .zip(caller.identity())
            .filter(|_| !caller.is_identified())
        else {
            return Ok(caller);
        };
        Ok(match Box::pin(self.cache.entry(&self.local, id)).await? {
            Some(entry) => caller.with_key_entry(&entry, key_id),
            None => caller,
        })
    }
}

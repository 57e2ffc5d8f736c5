//! The context in which an SQS action runs: the caller, its permissions and the endpoint.

use std::fmt::Display;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trellis_api::{RawRequest, tokens::Access};
use trellis_service::{AuditEntry, Caller, LocalQueues, Permission};
use trellis_types::TubeName;

use crate::{action::Action, endpoint::Endpoint, error::Result, json::Empty};

/// The path prefix of an SQS request that is forwarded between groups. It is served only to other
/// groups, not to clients.
pub(crate) const FORWARDED_PREFIX: &str = "/sqs/";

/// An authenticated request.
pub(crate) struct Context<'a> {
    pub(crate) local: &'a LocalQueues,
    pub(crate) caller: &'a Caller,
    pub(crate) action: Action,
    pub(crate) endpoint: Endpoint,
    /// The setting `sqs_encrypted_volumes` of this node. It is not forwarded, because each group
    /// has its own volumes.
    pub(crate) encrypted_volumes: bool,
    /// The `X-Amzn-Trace-Id` header.
    pub(crate) trace: Option<String>,
}

/// The query string of a request that is forwarded between groups.
#[derive(Serialize, Deserialize)]
struct ForwardedQuery {
    #[serde(flatten)]
    endpoint: Endpoint,
    trace: Option<String>,
}

/// The part of that query string that stands for the body of a read of all groups.
#[derive(Serialize, Deserialize)]
struct ForwardedRead {
    json: String,
}

/// Whether the caller has any permission on the queue. That suffices to look it up, because
/// frameworks do so before they send or receive.
pub(crate) fn may_look_up(caller: &Caller, queue: &TubeName) -> bool {
    let mut kinds = [Access::Read, Access::Produce, Access::Consume].into_iter();
    kinds.any(|access| caller.may(Permission::Queue(access, queue.as_str())))
}

/// Returns the JSON of a request that another group has forwarded.
pub(crate) fn forwarded_json(raw: &RawRequest) -> Bytes {
    let read = serde_urlencoded::from_str::<ForwardedRead>(raw.query());
    read.map_or_else(|_| raw.body.clone(), |read| read.json.into())
}

impl<'a> Context<'a> {
    /// Builds the request for another group, without its body.
    pub(crate) fn to_forwarded(&self) -> RawRequest {
        let query = ForwardedQuery {
            endpoint: self.endpoint.clone(),
            trace: self.trace.clone(),
        };
        let query = serde_urlencoded::to_string(query).unwrap_or_default();
        RawRequest {
            method: http::Method::POST,
            ..RawRequest::get(format!("{FORWARDED_PREFIX}{}?{query}", self.action.name()))
        }
    }

    /// Builds a read of all other groups. Such a request has no body, so `request` goes into its
    /// query string.
    pub(crate) fn to_forwarded_read(&self, request: &impl Serialize) -> RawRequest {
        let json = serde_json::to_string(request).unwrap_or_default();
        let query = serde_urlencoded::to_string(ForwardedRead { json }).unwrap_or_default();
        let mut raw = self.to_forwarded();
        raw.target += &format!("&{query}");
        raw
    }

    pub(crate) fn from_forwarded(
        local: &'a LocalQueues,
        caller: &'a Caller,
        raw: &RawRequest,
        encrypted_volumes: bool,
    ) -> Option<Self> {
        let ForwardedQuery { endpoint, trace } = serde_urlencoded::from_str(raw.query()).ok()?;
        let action = Action::parse(raw.path().strip_prefix(FORWARDED_PREFIX)?)?;
        Some(Self {
            local,
            caller,
            action,
            endpoint,
            encrypted_volumes,
            trace,
        })
    }

    pub(crate) fn check(&self, access: Access, queue: &TubeName) -> Result<()> {
        let result = self.caller.check(Permission::Queue(access, queue.as_str()));
        if result.is_err() && access == Access::Admin {
            AuditEntry::new(self.caller, format!("SQS {} {queue}", self.action.name())).refuse();
        }
        Ok(result?)
    }

    pub(crate) fn check_visible(&self, queue: &TubeName) -> Result<()> {
        if may_look_up(self.caller, queue) {
            Ok(())
        } else {
            self.check(Access::Read, queue)
        }
    }

    /// Parses a queue URL and checks the caller's permission on that queue. For `Read`, any
    /// permission suffices.
    pub(crate) fn queue_name(&self, url: &str, access: Access) -> Result<TubeName> {
        let name = self.endpoint.parse_url(url)?;
        match access {
            Access::Read => self.check_visible(&name)?,
            _ => self.check(access, &name)?,
        }
        Ok(name)
    }

    /// Makes an administrative change and writes it to the audit log. `change` returns the number
    /// of affected messages, if applicable.
    pub(crate) async fn audit(
        &self,
        subject: impl Display,
        change: impl Future<Output = Result<Option<u64>>>,
    ) -> Result<Empty> {
        let entry = AuditEntry::new(self.caller, format!("SQS {} {subject}", self.action.name()));
        let result = change.await;
        match &result {
            Ok(messages) => entry.finish("ok", *messages),
            Err(error) => entry.finish(error.code(), None),
        }
        result.map(|_| Empty {})
    }
}

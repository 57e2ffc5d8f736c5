//! What an action knows besides its parameters.

use std::fmt::Display;

use serde::{Deserialize, Serialize};
use trellis_api::{RawRequest, tokens::Access};
use trellis_service::{AuditEntry, Caller, LocalQueues, Permission};
use trellis_types::TubeName;

use crate::{action::Action, endpoint::Endpoint, error::Result, json::Empty};

/// Starts the path of a request between groups. Clients cannot reach it.
pub(crate) const FORWARDED_PREFIX: &str = "/sqs/";

/// An authenticated request.
pub(crate) struct Context<'a> {
    pub(crate) local: &'a LocalQueues,
    pub(crate) caller: &'a Caller,
    pub(crate) action: Action,
    pub(crate) endpoint: Endpoint,
    /// The `X-Amzn-Trace-Id` header.
    pub(crate) trace: Option<String>,
}

/// The query of a request between groups.
#[derive(Serialize, Deserialize)]
struct ForwardedQuery {
    #[serde(flatten)]
    endpoint: Endpoint,
    trace: Option<String>,
}

impl<'a> Context<'a> {
    /// The request without its body, as another group receives it.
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

    pub(crate) fn from_forwarded(
        local: &'a LocalQueues,
        caller: &'a Caller,
        raw: &RawRequest,
    ) -> Option<Self> {
        let ForwardedQuery { endpoint, trace } = serde_urlencoded::from_str(raw.query()).ok()?;
        let action = Action::parse(raw.path().strip_prefix(FORWARDED_PREFIX)?)?;
        Some(Self {
            local,
            caller,
            action,
            endpoint,
            trace,
        })
    }

    pub(crate) fn check(&self, access: Access, queue: &TubeName) -> Result<()> {
        Ok(self
            .caller
            .check(Permission::Queue(access, queue.as_str()))?)
    }

    /// Any permission on a queue allows looking it up, because frameworks do that before they send or receive.
    pub(crate) fn may_look_up(&self, queue: &TubeName) -> bool {
        let mut kinds = [Access::Read, Access::Produce, Access::Consume].into_iter();
        kinds.any(|access| self.caller.may(Permission::Queue(access, queue.as_str())))
    }

    pub(crate) fn check_visible(&self, queue: &TubeName) -> Result<()> {
        match self.may_look_up(queue) {
            true => Ok(()),
            false => self.check(Access::Read, queue),
        }
    }

    /// The queue of a URL, if the caller has this permission on it.
    pub(crate) fn queue_name(&self, url: &str, access: Access) -> Result<TubeName> {
        let name = self.endpoint.parse_url(url)?;
        match access {
            Access::Read => self.check_visible(&name)?,
            _ => self.check(access, &name)?,
        }
        Ok(name)
    }

    /// Makes an administrative change and logs it. `change` returns the number of affected messages, if it has any.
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

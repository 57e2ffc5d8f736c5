//! The context in which an API operation runs, and the reply that it returns.

use std::time::Duration;

use bytes::Bytes;
use http::{StatusCode, header};
use serde::{Serialize, de::DeserializeOwned};
use trellis_api::{RawRequest, RawResponse, Route, json_response};
use trellis_types::GroupId;

use crate::{
    auth::access::Caller, budget::Permit, local::LocalQueues, messages::leases::NewLeases,
    routing::fan_out::query_other_groups,
};

/// An authorized request.
pub(crate) struct Context<'a> {
    pub(crate) local: &'a LocalQueues,
    pub(crate) caller: &'a Caller,
    pub(crate) raw: &'a RawRequest,
}

impl Context<'_> {
    /// Sends the same request, without its body, to all other groups. Does nothing for a request
    /// that was itself forwarded.
    pub(crate) async fn query_each_group<T: DeserializeOwned>(
        &self,
        timeout: Duration,
    ) -> Vec<(GroupId, Option<T>)> {
        match self.local.node() {
            Ok(node) if !self.caller.is_forwarded() => {
                query_other_groups(node.groups(), self.caller, self.raw, timeout).await
            }
            _ => Vec::new(),
        }
    }

    /// As [`Self::query_each_group`], but returns the responses separately from the groups that
    /// failed to respond.
    pub(crate) async fn query_other_groups<T: DeserializeOwned>(
        &self,
        timeout: Duration,
    ) -> (Vec<T>, Vec<GroupId>) {
        let (mut responses, mut unreachable) = (Vec::new(), Vec::new());
        for (group, response) in self.query_each_group(timeout).await {
            match response {
                Some(response) => responses.push(response),
                None => unreachable.push(group),
            }
        }
        (responses, unreachable)
    }
}

enum Body<T> {
    Value(T),
    Json(Bytes),
}

/// A response body with its metadata.
pub(crate) struct Reply<T> {
    body: Body<T>,
    version: Option<u64>,
    permits: Vec<Permit>,
    leases: Option<NewLeases>,
}

impl<T> From<T> for Reply<T> {
    fn from(body: T) -> Self {
        Self::new(Body::Value(body))
    }
}

impl<T> Reply<T> {
    /// Takes the JSON of a `T` that is too large to hold both as a value and as text.
    pub(crate) fn from_json(json: Bytes) -> Self {
        Self::new(Body::Json(json))
    }

    fn new(body: Body<T>) -> Self {
        Self {
            body,
            version: None,
            permits: Vec::new(),
            leases: None,
        }
    }
}

impl<T: Serialize> Reply<T> {
    /// Sets the ETag.
    pub(crate) fn with_version(self, version: Option<u64>) -> Self {
        Self { version, ..self }
    }

    /// Counts the response against the memory budget until it is sent.
    pub(crate) fn with_permit(mut self, permit: Permit) -> Self {
        self.permits.push(permit);
        self
    }

    /// Attaches the leases that the response grants, so that a node that forwarded the request can
    /// release them if it cannot pass the response on.
    pub(crate) fn with_leases(self, leases: NewLeases) -> Self {
        Self {
            leases: Some(leases),
            ..self
        }
    }

    pub(crate) fn encode(self, route: &Route) -> RawResponse {
        if route.status == StatusCode::NO_CONTENT {
            let mut response = RawResponse::default();
            *response.status_mut() = StatusCode::NO_CONTENT;
            return response;
        }
        let mut response = match self.body {
            Body::Value(value) => json_response(&value),
            Body::Json(json) => json_response(&()).map(|_| json),
        };
        if let Some(tag) = self
            .version
            .and_then(|version| format!("\"{version}\"").parse().ok())
        {
            response.headers_mut().insert(header::ETAG, tag);
        }
        if let Some(leases) = self.leases {
            response.extensions_mut().insert(leases);
        }
        for permit in self.permits {
            response = response.map(|body| permit.attach(body));
        }
        response
    }
}

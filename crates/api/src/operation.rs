//! Typed requests, and their conversion to and from [`RawRequest`].

use std::{any::TypeId, fmt::Debug};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Serialize, de::DeserializeOwned};
use trellis_queue::managed::QueueError;
use trellis_types::TubeName;

use crate::{
    error::{Code, Problem},
    fields::{invalid_field, parse_json, parse_queue},
    raw::{IDEMPOTENCY_KEY, Params, RawRequest},
    tokens::Access,
};

/// The characters that are escaped in a path parameter: all except the unreserved characters of
/// RFC 3986.
const PERCENT_ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// An API operation: a route, and the types of its request and response. `()` stands for a part
/// that the route does not have, and that is ignored in a request.
pub trait Operation: Clone + Debug + Send + Sync + 'static {
    /// The path parameters.
    type Path: PathParams + Clone + Debug + Send;
    /// The query parameters.
    type Query: QueryParams + Clone + Debug + Default + Send;
    /// The request body.
    type Body: Serialize + DeserializeOwned + Clone + Debug + Send + 'static;
    /// The response body.
    type Response: Serialize + DeserializeOwned + Send;
    /// The route.
    const ROUTE: Route;

    /// A request with the default query and no headers.
    fn request(path: Self::Path, body: Self::Body) -> Request<Self> {
        Request {
            path,
            query: Self::Query::default(),
            body,
            precondition: Precondition::None,
            idempotency_key: None,
        }
    }
}

/// The properties of a route that do not depend on its types.
#[derive(Clone, Debug)]
pub struct Route {
    /// The HTTP method.
    pub method: Method,
    /// The path, with parameters in braces.
    pub path: &'static str,
    /// The status of a successful response.
    pub status: u16,
    /// The permission that the caller needs.
    pub access: Access,
    /// The queues on which the caller needs it.
    pub scope: Scope,
    /// The group that executes the request.
    pub placement: Placement,
    /// The kind of work that the route does. It determines which request limits apply.
    pub workload: Workload,
    /// Whether `If-Match` and `If-None-Match` apply.
    pub is_conditional: bool,
    /// Whether the request body has the larger size limit of imports, copies and failure reports.
    pub is_large: bool,
    /// Whether the request has new jobs, so that its size limit grows with `body_bytes_max`.
    pub has_jobs: bool,
}

impl Route {
    /// The size limit of its request body on a node with this `body_bytes_max`.
    pub fn request_bytes_max(&self, body_bytes_max: usize) -> usize {
        use trellis_types::limits::{API_REQUEST_BYTES_MAX, MESSAGE_BODY_BYTES_MAX};

        if self.is_large {
            crate::import::IMPORT_REQUEST_BYTES_MAX
        } else if self.has_jobs {
            // Base64 adds a third, and some encoders escape its slashes.
            API_REQUEST_BYTES_MAX + body_bytes_max.saturating_sub(MESSAGE_BODY_BYTES_MAX) * 3 / 2
        } else {
            API_REQUEST_BYTES_MAX
        }
    }
}

/// The queues on which a caller needs a route's permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The queue in the path.
    Queue,
    /// At least one queue. The operation checks each queue that it touches.
    AnyQueue,
    /// All queues.
    AllQueues,
}

/// The Raft group (shard) that executes a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// The group that owns the queue in the path.
    QueueOwner,
    /// The group that owns the schedule's queue.
    ScheduleOwner,
    /// The group that assigned the message ID in the path.
    MessageOwner,
    /// The group that stores tokens.
    TokenGroup,
    /// The group that receives the request. If the operation needs data of the other groups, it
    /// queries them and merges the results.
    AllGroups,
}

/// Classifies a route by how much data it reads, and whether it changes any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Changes the cluster's state, and reads at most one message to do so.
    Command,
    /// Reads one message or one queue.
    Lookup,
    /// Reads many messages, queues or history records.
    Scan,
    /// A lookup if the query has the parameter `id`, and a scan otherwise.
    Search,
    /// Scans messages, and changes the ones that it finds.
    BulkChange,
}

/// A parsed request.
#[derive(Clone, Debug)]
pub struct Request<O: Operation> {
    /// The path parameters.
    pub path: O::Path,
    /// The query parameters.
    pub query: O::Query,
    /// The body.
    pub body: O::Body,
    /// The version that the resource must have.
    pub precondition: Precondition,
    /// Identifies retries of this request.
    pub idempotency_key: Option<HeaderValue>,
}

impl<O: Operation> Request<O> {
    /// Sets the query.
    pub fn with_query(self, query: O::Query) -> Self {
        Self { query, ..self }
    }

    /// Sets the precondition.
    pub fn with_precondition(self, precondition: Precondition) -> Self {
        Self {
            precondition,
            ..self
        }
    }

    /// Encodes the request. Equal requests have equal encodings, which idempotent retries rely on.
    pub fn encode(&self) -> RawRequest {
        let mut values = self.path.values().into_iter();
        let segments = O::ROUTE.path.split('/').map(|segment| {
            if segment.starts_with('{') {
                utf8_percent_encode(values.next().unwrap_or_default(), PERCENT_ENCODED).to_string()
            } else {
                segment.to_owned()
            }
        });
        let mut target = segments.collect::<Vec<_>>().join("/");
        let query = self.query.encode();
        if !query.is_empty() {
            target.extend(["?", &query]);
        }
        let mut headers = self.precondition.encode();
        headers.extend(
            self.idempotency_key
                .clone()
                .map(|key| (IDEMPOTENCY_KEY, key)),
        );
        let body = if has_body::<O>() {
            serde_json::to_vec(&self.body).unwrap_or_default().into()
        } else {
            Bytes::new()
        };
        RawRequest {
            method: O::ROUTE.method,
            target,
            headers,
            body,
        }
    }

    /// Parses a request that matched this route.
    pub fn decode(raw: &RawRequest, params: &Params<'_>) -> Result<Self, Problem> {
        let body = || match raw.body.trim_ascii() {
            _ if !has_body::<O>() => {
                serde_json::from_value(serde_json::Value::Null).map_err(|_| Problem::unexpected())
            }
            b"" | b"null" => parse_json(b"{}"),
            json => parse_json(json),
        };
        Ok(Self {
            path: O::Path::decode(params)?,
            precondition: if O::ROUTE.is_conditional {
                Precondition::decode(&raw.headers)?
            } else {
                Precondition::None
            },
            query: O::Query::decode(raw.query())?,
            body: body()?,
            idempotency_key: raw.headers.get(IDEMPOTENCY_KEY).cloned(),
        })
    }
}

fn has_body<O: Operation>() -> bool {
    TypeId::of::<O::Body>() != TypeId::of::<()>()
}

/// The parameters in a route's path.
pub trait PathParams: Sized {
    /// The values in the order of the path.
    fn values(&self) -> Vec<&str>;
    /// Parses the parameters.
    fn decode(params: &Params<'_>) -> Result<Self, Problem>;
}

impl PathParams for () {
    fn values(&self) -> Vec<&str> {
        Vec::new()
    }

    fn decode(_: &Params<'_>) -> Result<Self, Problem> {
        Ok(())
    }
}

/// The parameter `{queue}`.
impl PathParams for TubeName {
    fn values(&self) -> Vec<&str> {
        vec![self.as_str()]
    }

    fn decode(params: &Params<'_>) -> Result<Self, Problem> {
        parse_queue("queue", &params.get("queue")?)
    }
}

/// The parameter `{id}`.
impl PathParams for String {
    fn values(&self) -> Vec<&str> {
        vec![self]
    }

    fn decode(params: &Params<'_>) -> Result<Self, Problem> {
        params.get("id")
    }
}

impl<A: PathParams, B: PathParams> PathParams for (A, B) {
    fn values(&self) -> Vec<&str> {
        [self.0.values(), self.1.values()].concat()
    }

    fn decode(params: &Params<'_>) -> Result<Self, Problem> {
        Ok((A::decode(params)?, B::decode(params)?))
    }
}

/// The query parameters of a route.
pub trait QueryParams: Sized {
    /// Encodes the parameters as a query string.
    fn encode(&self) -> String;
    /// Parses a query string.
    fn decode(query: &str) -> Result<Self, Problem>;
}

impl<T: Serialize + DeserializeOwned + 'static> QueryParams for T {
    fn encode(&self) -> String {
        serde_urlencoded::to_string(self).unwrap_or_default()
    }

    fn decode(query: &str) -> Result<Self, Problem> {
        let query = if TypeId::of::<T>() == TypeId::of::<()>() {
            ""
        } else {
            query
        };
        let pairs = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
        serde_path_to_error::deserialize(pairs).map_err(|error| invalid_field(&error))
    }
}

/// The condition in `If-Match` or `If-None-Match`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// The request is unconditional.
    None,
    /// The resource must exist.
    Exists,
    /// The resource must have this version; 0 means that it must not exist.
    Version(u64),
}

impl Precondition {
    /// Checks the current version, which is 0 if the resource does not exist.
    pub fn check(self, version: u64) -> Result<(), Problem> {
        match self {
            Self::None => Ok(()),
            Self::Exists if version != 0 => Ok(()),
            Self::Version(expected) if expected == version => Ok(()),
            Self::Version(1..) if version != 0 => {
                let detail = "it has been changed since it was read, so nothing was changed: check its current state and try again";
                Err(Problem::new(Code::Conflict, detail))
            }
            _ => Err(QueueError::Conflict(version).into()),
        }
    }

    fn encode(self) -> HeaderMap {
        let any = HeaderValue::from_static("*");
        HeaderMap::from_iter(match self {
            Self::None => None,
            Self::Exists => Some((header::IF_MATCH, any)),
            Self::Version(0) => Some((header::IF_NONE_MATCH, any)),
            Self::Version(version) => format!("\"{version}\"")
                .parse()
                .ok()
                .map(|tag| (header::IF_MATCH, tag)),
        })
    }

    fn decode(headers: &HeaderMap) -> Result<Self, Problem> {
        if let Some(if_none_match) = headers.get(header::IF_NONE_MATCH) {
            let detail =
                "If-None-Match supports only *, which creates the resource if it does not exist";
            return match if_none_match.as_bytes() {
                b"*" if headers.contains_key(header::IF_MATCH) => Err(Problem::new(
                    Code::Conflict,
                    "If-Match and If-None-Match: * cannot both hold; send only one of them",
                )),
                b"*" => Ok(Self::Version(0)),
                _ => Err(Problem::malformed("If-None-Match", detail)),
            };
        }
        let Some(value) = headers.get(header::IF_MATCH) else {
            return Ok(Self::None);
        };
        let text = String::from_utf8_lossy(value.as_bytes()).into_owned();
        if text.trim() == "*" {
            return Ok(Self::Exists);
        }
        let version = text
            .trim()
            .trim_start_matches("W/")
            .trim_matches('"')
            .parse();
        let detail = format!("invalid If-Match {text:?}; expected an ETag of this resource, or *");
        version
            .map(Self::Version)
            .map_err(|_| Problem::malformed("If-Match", detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn if_none_match_does_not_override_if_match() {
        let headers = HeaderMap::from_iter([
            (header::IF_NONE_MATCH, HeaderValue::from_static("*")),
            (header::IF_MATCH, HeaderValue::from_static("\"3\"")),
        ]);
        let refusal = Precondition::decode(&headers).expect_err("a refusal");
        assert_eq!(refusal.code(), Code::Conflict);
    }
}

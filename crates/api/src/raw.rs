//! Encoded requests and responses. Groups forward these unchanged, because idempotency keys are
//! bound to the exact bytes.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use percent_encoding::percent_decode_str;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    error::{Code, Problem},
    trace::TRACEPARENT,
};

/// The `Idempotency-Key` header.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// A request before it is parsed.
#[derive(Clone, Debug, Default)]
pub struct RawRequest {
    /// The HTTP method.
    pub method: Method,
    /// The percent-encoded path and query.
    pub target: String,
    /// The headers. Only those in [`Self::HEADERS`] affect an operation and are forwarded to other
    /// groups.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl RawRequest {
    /// The headers that affect an operation.
    pub const HEADERS: [HeaderName; 4] = [
        IDEMPOTENCY_KEY,
        header::IF_MATCH,
        header::IF_NONE_MATCH,
        HeaderName::from_static(TRACEPARENT),
    ];

    /// A `GET` request.
    pub fn get(target: impl Into<String>) -> Self {
        Self {
            target: target.into(),
            ..Self::default()
        }
    }

    /// The target without its query.
    pub fn path(&self) -> &str {
        self.target
            .split_once('?')
            .map_or(&self.target, |(path, _)| path)
    }

    /// The query, without the question mark.
    pub fn query(&self) -> &str {
        self.target.split_once('?').map_or("", |(_, query)| query)
    }
}

/// The path parameters of a request, by name.
#[derive(Debug)]
pub struct Params<'a>(pub(crate) matchit::Params<'static, 'a>);

impl Params<'_> {
    /// Decodes a parameter. Fails if any parameter is not UTF-8.
    pub fn get(&self, name: &str) -> Result<String, Problem> {
        let mut found = String::new();
        for (key, value) in self.0.iter() {
            let invalid =
                |_| Problem::malformed(name, format!("Invalid URL: Invalid UTF-8 in `{key}`"));
            let value = percent_decode_str(value).decode_utf8().map_err(invalid)?;
            if key == name {
                found = value.into_owned();
            }
        }
        Ok(found)
    }
}

/// An encoded response.
pub type RawResponse = http::Response<Bytes>;

/// Encodes a response with status 200.
pub fn json_response(body: &impl Serialize) -> RawResponse {
    // No response type has a map with keys other than strings, so this cannot fail.
    let mut response = RawResponse::new(serde_json::to_vec(body).unwrap_or_default().into());
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    response
}

/// Decodes a response, or the error that it contains.
pub fn parse_response<T: DeserializeOwned>(response: &RawResponse) -> Result<T, Problem> {
    let status = response.status();
    let invalid = |error| {
        Problem::new(
            Code::InternalError,
            format!("invalid response with status {status}: {error}"),
        )
    };
    match status {
        StatusCode::NO_CONTENT => serde_json::from_str("null").map_err(invalid),
        StatusCode::OK => serde_json::from_slice(response.body()).map_err(invalid),
        _ => Err(serde_json::from_slice(response.body()).map_err(invalid)?),
    }
}

impl From<Problem> for RawResponse {
    fn from(problem: Problem) -> Self {
        let mut response = json_response(&problem);
        *response.status_mut() = problem.status();
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/problem+json"),
        );
        if let Some(seconds) = problem.retry_after_s() {
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        if problem.code() == Code::NoToken {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

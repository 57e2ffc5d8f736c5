//! The encoding of responses.

use http::{HeaderValue, header};
use serde::Serialize;
use trellis_api::RawResponse;

pub(crate) fn encode(body: &impl Serialize) -> RawResponse {
    // No response has a map with keys other than strings, so this cannot fail.
    let mut response = RawResponse::new(serde_json::to_vec(body).unwrap_or_default().into());
    let content_type = HeaderValue::from_static("application/x-amz-json-1.0");
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

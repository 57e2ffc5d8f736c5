//! The encoding of responses.

use http::{HeaderValue, header};
use serde::Serialize;
use trellis_api::RawResponse;

const INITIAL_CAPACITY_BYTES: usize = 2048;

pub(crate) fn encode(body: &impl Serialize) -> RawResponse {
    let mut json = Vec::with_capacity(INITIAL_CAPACITY_BYTES);
    // No response has a map with keys other than strings, so this cannot fail.
    let _ = serde_json::to_writer(&mut json, body);
    let mut response = RawResponse::new(json.into());
    let content_type = HeaderValue::from_static("application/x-amz-json-1.0");
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

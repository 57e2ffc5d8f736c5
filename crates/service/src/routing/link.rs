//! Converts requests and responses to and from the messages of `Link.Pass`, the RPC that forwards
//! them between groups.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use trellis_api::{Code, Problem, RawRequest, RawResponse};
use trellis_node::{
    ForwardedChunk, ForwardedRequest, ForwardedResponse, GrantedLeases, HttpHeader, SubmitError,
};

use crate::{
    auth::access::Caller, budget::Permit, error::command_problem, messages::leases::NewLeases,
    overload::Overload,
};

pub(crate) fn encode_request(caller: &Caller, raw: &RawRequest) -> ForwardedRequest {
    let headers = RawRequest::HEADERS
        .into_iter()
        .filter_map(|name| Some(encode_header((&name, raw.headers.get(&name)?))));
    ForwardedRequest {
        method: raw.method.to_string(),
        target: raw.target.clone(),
        headers: headers.collect(),
        body: raw.body.clone(),
        caller: Some(caller.to_peer()),
    }
}

pub(crate) fn decode_request(request: ForwardedRequest) -> Option<(Caller, RawRequest)> {
    let raw = RawRequest {
        method: request.method.parse().ok()?,
        target: request.target,
        headers: decode_headers(&request.headers)?,
        body: request.body,
    };
    Some((Caller::from_peer(request.caller?)?, raw))
}

pub(crate) fn encode_response(response: RawResponse) -> ForwardedChunk {
    ForwardedChunk {
        status: response.status().as_u16().into(),
        headers: response.headers().iter().map(encode_header).collect(),
        // This flag makes the forwarding node try another node of this group. An overload error is
        // returned to the client instead, so that the client backs off.
        not_serving: problem_of(&response).is_some_and(|problem| {
            problem.code() == Code::NotServing && !Overload::is_overload(&problem)
        }),
        leases: response
            .extensions()
            .get()
            .map(|new: &NewLeases| GrantedLeases {
                ids: new.leases.iter().map(|lease| lease.0.clone()).collect(),
                confirmation: new.confirmation.clone(),
            }),
        body: response.into_body(),
        ..ForwardedChunk::default()
    }
}

/// Reads a forwarded response. Its body holds `permit` until it has been sent to the client.
pub(crate) async fn receive_response(
    incoming: ForwardedResponse,
    permit: Permit,
) -> Result<RawResponse, Problem> {
    let head = incoming.head();
    let status = u16::try_from(head.status)
        .ok()
        .and_then(|status| StatusCode::from_u16(status).ok());
    let mut response = RawResponse::default();
    *response.status_mut() = status.ok_or_else(Problem::unexpected)?;
    *response.headers_mut() = decode_headers(&head.headers).ok_or_else(Problem::unexpected)?;
    let body = incoming
        .body()
        .await
        .ok_or_else(|| command_problem(SubmitError::OutcomeUnknown))?;
    *response.body_mut() = permit.attach(body);
    Ok(response)
}

/// The code of an error response that has a body.
pub(crate) fn error_code(response: &RawResponse) -> Option<Code> {
    problem_of(response).map(|problem| problem.code())
}

/// The error in a response, if it has a body.
pub(crate) fn problem_of(response: &RawResponse) -> Option<Problem> {
    if response.status().is_success() {
        return None;
    }
    serde_json::from_slice(response.body()).ok()
}

fn encode_header((name, value): (&HeaderName, &HeaderValue)) -> HttpHeader {
    HttpHeader {
        name: name.to_string(),
        value: value.as_bytes().to_vec().into(),
    }
}

fn decode_headers(headers: &[HttpHeader]) -> Option<HeaderMap> {
    let decode = |header: &HttpHeader| {
        Some((
            header.name.parse().ok()?,
            HeaderValue::from_bytes(&header.value).ok()?,
        ))
    };
    headers.iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_is_not_retried_on_the_other_nodes_of_a_group() {
        let is_not_serving = |problem: Problem| encode_response(problem.into()).not_serving;
        assert!(is_not_serving(Problem::new(Code::NotServing, "starting")));
        assert!(!is_not_serving(Overload::Responses.refuse(&"a test")));
    }
}

//! Adf actions over HTTP: `/queue/ACTION.json` and `/queue/ACTION.bin`.

use axum::{
    Extension,
    body::{Body, Bytes},
    extract::{Path, Query, State},
    http::{HeaderMap, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use trellis_api::{Code, Problem};
use trellis_service::{Caller, Permit, check_owner};
use trellis_types::limits;
use trellis_wire::adf::{Action, Encoding};

use super::{
    actions::{ActionResult, error_text, push, run_queue_action},
    state::AdfState,
};
use crate::{
    api::admission::{refuse, refuse_unread},
    browser,
};

/// The query parameters of an action.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ActionQuery {
    queue: String,
    requestid: String,
}

pub(super) async fn serve_action(
    State(adf): State<AdfState>,
    method: Method,
    Path(segment): Path<String>,
    Query(query): Query<ActionQuery>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let max = limits::API_REQUEST_BYTES_MAX;
    let body = match adf.admission.read_body(max, &caller, &headers, body).await {
        Ok(body) => body,
        Err(problem) => return refuse_unread(problem, &headers),
    };
    // Adf.QueueServer responds in JSON if the path has no suffix.
    let parts = match segment.split_once('.').unwrap_or((&segment, "json")) {
        (action, "json") => Action::parse(action).zip(Some(Encoding::Json)),
        (action, "bin") => Action::parse(action).zip(Some(Encoding::Binary)),
        _ => None,
    };
    let Some((action, encoding)) = parts else {
        let error = format!(
            "/queue/{segment} not found; expected /queue/ACTION.json or /queue/ACTION.bin\n"
        );
        return (StatusCode::NOT_FOUND, error).into_response();
    };
    if action.is_push() && method != Method::POST {
        let error = "a push must be a POST request with the message as its body\n";
        return (
            StatusCode::METHOD_NOT_ALLOWED,
            [(header::ALLOW, "POST")],
            error,
        )
            .into_response();
    }
    // Link checkers and proxies send HEAD requests, which must change nothing. Only `count` is
    // read-only.
    if method == Method::HEAD && action != Action::Count {
        return (
            StatusCode::METHOD_NOT_ALLOWED,
            [(header::ALLOW, "GET, POST")],
        )
            .into_response();
    }
    if action != Action::Count && browser::may_be_from_hidden_page(&method, &headers) {
        let detail = "a browser must send this action with POST, because any web page could cause a GET request";
        return refuse(Problem::new(Code::NotAllowed, detail));
    }
    let body = if action.is_push() { body } else { Bytes::new() };
    let mut memory = Permit::default();
    let response = match encoding.build_request(action, &query.requestid, &query.queue, body) {
        Err(response) => response,
        Ok(request) => {
            let result: ActionResult = match action {
                _ if let Err(error) = check_owner(&adf.local, &request.queue) => Err(error),
                Action::Pull => match (adf.local.reserve_connection(&caller))
                    .and_then(|slot| Ok((slot, adf.local.reserve_wait(&caller)?)))
                {
                    Ok(_waiting) => adf.pull(&caller, &request).await.map(|(success, permit)| {
                        memory = permit;
                        success
                    }),
                    Err(problem) => Err(error_text(&problem, &request.queue)),
                },
                Action::Delete | Action::LeftCancel | Action::RightCancel => {
                    adf.settle(&request, action).await
                }
                _ if action.is_push() => {
                    let result = push(&adf.local, &request.queue, &[&request]).await;
                    result
                        .into_iter()
                        .next()
                        .unwrap_or_else(|| Err("the push returned no result".to_owned()))
                }
                _ => run_queue_action(&adf.local, &caller, &request).await,
            };
            match encoding.encode_response(&request, &result) {
                Ok(response) => response,
                Err(error) => {
                    let error = Err(adf.on_encoding_error(&request, error).await);
                    // Only a pulled body can fail to encode, so the error text cannot.
                    encoding
                        .encode_response(&request, &error)
                        .unwrap_or_default()
                }
            }
        }
    };
    let content_type = match encoding {
        Encoding::Json => "application/json",
        Encoding::Binary => "application/octet-stream",
    };
    (
        [(header::CONTENT_TYPE, content_type)],
        memory.attach(response.into()),
    )
        .into_response()
}

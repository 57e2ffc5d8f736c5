//! Passes SQS requests to their frontend, subject to the checks and budgets of the API port.

use axum::{
    body::Body,
    extract::{ConnectInfo, Request},
    http::{header, request::Parts},
    response::Response,
};
use trellis_api::{Code, Problem, RawResponse};
use trellis_service::Overload;
use trellis_sqs::{Action, AdmittedRequest, Frontend};

use super::admission::{Admission, close_if_unread};
use crate::{browser, listener::Connection};

pub(super) fn is_request(request: &Request) -> bool {
    trellis_sqs::is_request(request.method(), request.uri(), request.headers())
}

pub(super) async fn serve(
    admission: &Admission,
    frontend: &Frontend,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    let mut action = None;
    let result = call(admission, frontend, &parts, body, &mut action).await;
    let finish = |response| Frontend::finish(&parts.headers, action, response).map(Body::from);
    match result {
        Ok(response) => finish(response),
        Err(refusal) => close_if_unread(finish(*refusal), &parts.headers),
    }
}

/// Authenticates and executes an SQS request. `Err` is a refusal for which the body may not have
/// been read completely. Sets `action` once the request is decoded.
async fn call(
    admission: &Admission,
    frontend: &Frontend,
    parts: &Parts,
    body: Body,
    action: &mut Option<Action>,
) -> Result<RawResponse, Box<RawResponse>> {
    let refuse = |problem: Problem| Box::new(RawResponse::from(problem));
    let Some(ConnectInfo(client)) = parts.extensions.get::<ConnectInfo<Connection>>() else {
        return Err(refuse(Problem::unexpected()));
    };
    let mut admitted: AdmittedRequest = frontend.admit(client.endpoints, parts).await?;
    admitted.caller = admission
        .check_caller(admitted.caller, client, &parts.headers)
        .map_err(refuse)?;
    let caller = &admitted.caller;
    // A signature in the URL proves that the author of the link has access. A signature in a header
    // does not, because a reverse proxy may have added it.
    let is_presigned = caller.has_token() && !parts.headers.contains_key(header::AUTHORIZATION);
    if !is_presigned && browser::is_browser_get(&parts.method, &parts.headers) {
        let detail = "a browser must send SQS requests with POST, or to a presigned URL on a port that requires tokens";
        return Err(refuse(Problem::new(Code::NotAllowed, detail)));
    }
    let body = admission
        .read_body(admitted.request_bytes_max(), caller, &parts.headers, body)
        .await;
    let body = match body {
        Err(problem) if Overload::is_overload(&problem) => return Ok(problem.into()),
        body => body.map_err(refuse)?,
    };
    let call = match admitted.decode(parts, body, action) {
        Ok(call) => call,
        Err(refusal) => return Ok(*refusal),
    };
    // The future is created late and boxed, so that a request that is waiting for a budget does not
    // yet use its memory.
    let execute = || Box::pin(frontend.call(&admitted, parts, &call, client.is_tls()));
    Ok(if call.action.is_read() {
        admission
            .read_budget()
            .run(
                &caller.budget_owner(),
                caller.address(),
                trellis_api::Workload::Scan,
                execute,
            )
            .await
    } else {
        execute().await
    })
}

//! Passes SQS requests to their frontend, subject to the checks and budgets of the API port.

use axum::{
    body::Body,
    extract::{ConnectInfo, Request},
    http::request::Parts,
    response::Response,
};
use trellis_api::{Problem, RawResponse};
use trellis_sqs::{AdmittedRequest, Frontend};

use super::admission::{Admission, close_if_unread};
use crate::listener::Connection;

pub(super) fn is_request(request: &Request) -> bool {
    trellis_sqs::is_request(request.method(), request.uri(), request.headers())
}

pub(super) async fn serve(
    admission: &Admission,
    frontend: &Frontend,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    let finish = |response| Frontend::finish(&parts.headers, response).map(Body::from);
    match call(admission, frontend, &parts, body).await {
        Ok(response) => finish(response),
        Err(refusal) => close_if_unread(finish(*refusal), &parts.headers),
    }
}

/// Authenticates and executes an SQS request. `Err` is a refusal for which the body may not have been read completely.
async fn call(
    admission: &Admission,
    frontend: &Frontend,
    parts: &Parts,
    body: Body,
) -> Result<RawResponse, Box<RawResponse>> {
    let refuse = |problem: Problem| Box::new(RawResponse::from(problem));
    let Some(ConnectInfo(client)) = parts.extensions.get::<ConnectInfo<Connection>>() else {
        return Err(refuse(Problem::unexpected()));
    };
    let mut admitted: AdmittedRequest = frontend.admit(client.address, parts).await?;
    admitted.caller = admission
        .check_caller(admitted.caller, client, &parts.headers)
        .map_err(refuse)?;
    let (caller, action) = (&admitted.caller, admitted.action);
    let body = admission
        .read_body_up_to(action.request_bytes_max(), caller, &parts.headers, body)
        .await;
    let body = body.map_err(refuse)?;
    // The future is created late and boxed, so that a request that is waiting for a budget does not yet use its memory.
    let execute = || Box::pin(frontend.call(&admitted, parts, &body, client.is_tls()));
    Ok(match action.is_read() {
        true => {
            admission
                .read_budget()
                .run(&caller.budget_owner(), caller.address(), execute)
                .await
        }
        false => execute().await,
    })
}

//! `/queue/ACTION.json` and `/queue/ACTION.bin`

use axum::{
    body::Bytes,
    extract::{Path, Query, State},
    http::{Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use trellis_service::check_owner;
use trellis_wire::adf::{Action, Encoding};

use super::{
    actions::{Outcome, manage, push},
    state::Adf,
};

/// What stands behind the question mark.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Asked {
    queue: String,
    requestid: String,
}

pub(super) async fn ask(
    State(adf): State<Adf>,
    method: Method,
    Path(address): Path<String>,
    Query(asked): Query<Asked>,
    body: Bytes,
) -> Response {
    let parts = address.split_once('.');
    let parts = parts.and_then(|(action, encoding)| {
        let encoding = match encoding {
            "json" => Encoding::Json,
            "bin" => Encoding::Binary,
            _ => return None,
        };
        Some((Action::parse(action)?, encoding))
    });
    let Some((action, encoding)) = parts else {
        let why = format!(
            "/queue/{address} not found; expected /queue/ACTION.json or /queue/ACTION.bin\n"
        );
        return (StatusCode::NOT_FOUND, why).into_response();
    };
    if action.pushes() && method != Method::POST {
        let why = "a push must be a POST request with the message as its body\n";
        return (
            StatusCode::METHOD_NOT_ALLOWED,
            [(header::ALLOW, "POST")],
            why,
        )
            .into_response();
    }
    let body = if action.pushes() { body } else { Bytes::new() };
    let answer = match encoding.request(action, &asked.requestid, &asked.queue, body) {
        Err(answer) => answer,
        Ok(request) => {
            let said: Outcome = match action {
                _ if let Err(why) = check_owner(&adf.local, &request.queue) => Err(why),
                Action::Pull => adf.pull(&request).await,
                Action::Delete | Action::LeftCancel | Action::RightCancel => {
                    adf.finish(&request, action).await
                }
                _ if action.pushes() => {
                    let said = push(&adf.local, &request.queue, &[&request]).await;
                    said.into_iter()
                        .next()
                        .unwrap_or_else(|| Err("the push returned no result".to_owned()))
                }
                _ => manage(&adf.local, &request).await,
            };
            match encoding.answer(&request, &said) {
                Ok(answer) => answer,
                Err(why) => {
                    let why = Err(adf.unsayable(&request, why).await);
                    // Words can always be said.
                    encoding.answer(&request, &why).unwrap_or_default()
                }
            }
        }
    };
    let kind = match encoding {
        Encoding::Json => "application/json",
        Encoding::Binary => "application/octet-stream",
    };
    ([(header::CONTENT_TYPE, kind)], answer).into_response()
}

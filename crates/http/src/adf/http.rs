//! `/queue/ACTION.json` and `/queue/ACTION.bin`

use axum::{
    Extension,
    body::{Body, Bytes},
    extract::{Path, Query, State},
    http::{HeaderMap, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use trellis_service::{Caller, Permit, check_owner};
use trellis_wire::adf::{Action, Encoding};

use super::{
    actions::{Outcome, manage, push, words},
    state::Adf,
};
use crate::api::admission::refuse_unread;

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
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let body = match adf.admission.read_body(&caller, &headers, body).await {
        Ok(body) => body,
        Err(problem) => return refuse_unread(problem, &headers),
    };
    // The original server responds in JSON if there is no suffix.
    let parts = match address.split_once('.').unwrap_or((&address, "json")) {
        (action, "json") => Action::parse(action).zip(Some(Encoding::Json)),
        (action, "bin") => Action::parse(action).zip(Some(Encoding::Binary)),
        _ => None,
    };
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
    // Link checkers and proxies send HEAD, and every action but a count changes something.
    if method == Method::HEAD && action != Action::Count {
        return (
            StatusCode::METHOD_NOT_ALLOWED,
            [(header::ALLOW, "GET, POST")],
        )
            .into_response();
    }
    let body = if action.pushes() { body } else { Bytes::new() };
    let mut memory = Permit::default();
    let answer = match encoding.request(action, &asked.requestid, &asked.queue, body) {
        Err(answer) => answer,
        Ok(request) => {
            let said: Outcome = match action {
                _ if let Err(why) = check_owner(&adf.local, &request.queue) => Err(why),
                Action::Pull => match (adf.local.reserve_connection(&caller))
                    .and_then(|slot| Ok((slot, adf.local.reserve_wait(&caller)?)))
                {
                    Ok(_waiting) => adf.pull(&caller, &request).await.map(|(done, permit)| {
                        memory = permit;
                        done
                    }),
                    Err(problem) => Err(words(&problem, &request.queue)),
                },
                Action::Delete | Action::LeftCancel | Action::RightCancel => {
                    adf.finish(&request, action).await
                }
                _ if action.pushes() => {
                    let said = push(&adf.local, &request.queue, &[&request]).await;
                    said.into_iter()
                        .next()
                        .unwrap_or_else(|| Err("the push returned no result".to_owned()))
                }
                _ => manage(&adf.local, &caller, &request).await,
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
    ([(header::CONTENT_TYPE, kind)], memory.attach(answer.into())).into_response()
}

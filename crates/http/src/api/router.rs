//! Builds the router from the API's route table.

use axum::{
    Extension, Json, Router,
    body::{Body, to_bytes},
    extract::{
        ConnectInfo, Request, State, WebSocketUpgrade, ws::rejection::WebSocketUpgradeRejection,
    },
    http::header,
    middleware,
    response::Response,
    routing::{MethodFilter, get, on},
};
use trellis_api::{
    Code, Problem, RawRequest,
    routes::{OperationId, ROUTES, openapi},
};
use trellis_service::{AccessControl, Authenticator, Caller, QueueService, WorkerAuth};

use super::{
    admission::{Admission, admit, refuse},
    worker,
};
use crate::{dashboard, listener::Connection};

/// The page that each error links to.
const ERRORS: &str = include_str!("../../../../docs/errors/api.md");

pub(super) fn router(service: QueueService, access: AccessControl, hosts: Vec<String>) -> Router {
    let authenticator = Authenticator::new(service.local().clone(), access);
    let mut router = Router::new();
    for (id, route) in ROUTES {
        let method = MethodFilter::try_from(route.method.clone()).expect("a standard method");
        let endpoint = match id {
            OperationId::Work => on(method, work).route_layer(Extension(authenticator.clone())),
            _ => on(method, call),
        };
        router = router.route(route.path, endpoint);
    }
    let unknown = |code| {
        move || async move { refuse(Problem::new(code, "/v1/openapi.json lists all endpoints")) }
    };
    router
        .route("/v1/openapi.json", get(|| async { Json(openapi()) }))
        .route(
            "/docs/errors/api.md",
            get((
                [(header::CONTENT_TYPE, "text/markdown; charset=utf-8")],
                ERRORS,
            )),
        )
        .fallback(unknown(Code::RouteNotFound))
        .method_not_allowed_fallback(unknown(Code::MethodNotAllowed))
        .layer(middleware::from_fn_with_state(
            Admission::new(authenticator, hosts),
            admit,
        ))
        .with_state(service)
        // The dashboard's files contain no secrets, and other sites may link to them.
        .merge(dashboard::routes())
}

async fn call(State(service): State<QueueService>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    // `admit` has added the caller, and has buffered the body within its limit.
    let (Some(caller), Ok(body)) = (parts.extensions.get(), to_bytes(body, usize::MAX).await)
    else {
        return refuse(Problem::unexpected());
    };
    let raw = RawRequest {
        method: parts.method,
        target: parts
            .uri
            .path_and_query()
            .map(ToString::to_string)
            .unwrap_or_default(),
        headers: parts.headers,
        body,
    };
    service.call_raw(caller, &raw).await.map(Body::from)
}

async fn work(
    State(service): State<QueueService>,
    Extension(authenticator): Extension<Authenticator>,
    Extension(caller): Extension<Caller>,
    ConnectInfo(client): ConnectInfo<Connection>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    request: Request,
) -> Response {
    let Ok(upgrade) = upgrade else {
        return call(State(service), request).await;
    };
    if let Err(problem) = service.authorize_worker(&caller) {
        return refuse(problem);
    }
    client.start_streaming();
    let auth = WorkerAuth::Client {
        authenticator,
        address: client.address,
        headers: request.into_parts().0.headers,
    };
    worker::accept(upgrade, service, auth)
}

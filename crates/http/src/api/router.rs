//! Builds the router from the API's route table.

use std::sync::{Arc, OnceLock};

use axum::{
    Extension, Router,
    body::Body,
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, Uri, header},
    middleware,
    response::Response,
    routing::{MethodFilter, get, on},
};
use trellis_api::{
    Code, Problem, RawRequest,
    routes::{OperationId, ROUTES, openapi},
};
use trellis_node::Node;
use trellis_service::{Authenticator, Caller, QueueService, WorkerAuth};

use super::{
    admission::{Admission, admit, refuse, refuse_unread},
    read_budget::is_read,
    settings::ApiSettings,
    worker,
};
use crate::{dashboard, listener::Connection, websocket::Upgrade};

/// The page that each error links to.
const ERRORS: &str = include_str!("../../../../docs/errors/api.md");

type Api = State<(QueueService, Admission)>;

pub(super) fn router(node: Arc<OnceLock<Node>>, settings: ApiSettings) -> Router {
    let push = Arc::clone(&settings.push);
    let service = QueueService::new(node, push, settings.price_per_million, settings.capacity);
    let authenticator = Authenticator::new(service.local().clone(), settings.access.clone());
    let admission = Admission::new(authenticator, &settings);
    let mut router = Router::new();
    for (id, route) in ROUTES {
        let method = MethodFilter::try_from(route.method.clone()).expect("a standard method");
        let endpoint = match id {
            OperationId::Work => on(method, work),
            _ => on(method, call),
        };
        router = router.route(route.path, endpoint);
    }
    // Serialized once, because any client may ask for it.
    let document = bytes::Bytes::from(openapi().to_string());
    router
        .route(
            "/v1/openapi.json",
            get(([(header::CONTENT_TYPE, "application/json")], document)),
        )
        .route(
            "/docs/errors/api.md",
            get((
                [(header::CONTENT_TYPE, "text/markdown; charset=utf-8")],
                ERRORS,
            )),
        )
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
        .layer(middleware::from_fn_with_state(admission.clone(), admit))
        .with_state((service, admission))
        // The dashboard's files contain no secrets, and other sites may link to them.
        .merge(dashboard::routes())
}

async fn unknown_path(uri: Uri, headers: HeaderMap) -> Response {
    refuse_unread(Problem::no_route(uri.path()), &headers)
}

async fn unknown_method(headers: HeaderMap) -> Response {
    let detail = "/v1/openapi.json lists all endpoints";
    refuse_unread(Problem::new(Code::MethodNotAllowed, detail), &headers)
}

async fn call(State((service, admission)): Api, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let Some(caller) = parts.extensions.get::<Caller>() else {
        return refuse(Problem::unexpected());
    };
    let mut raw = RawRequest {
        method: parts.method,
        target: parts
            .uri
            .path_and_query()
            .map(ToString::to_string)
            .unwrap_or_default(),
        headers: parts.headers,
        ..RawRequest::default()
    };
    let read = async {
        service.authorize(caller, &raw)?;
        admission.read_body(caller, &raw.headers, body).await
    };
    raw.body = match read.await {
        Ok(body) => body,
        Err(problem) => return refuse_unread(problem, &raw.headers),
    };
    // Boxed, so that a request that waits for a budget does not hold the state of its operation.
    let execute = || Box::pin(service.call_client(admission.authenticator(), caller, &raw));
    let response = match is_read(&raw) {
        true => {
            let (client, address) = (caller.client(), caller.address());
            admission.reads().run(&client, address, execute).await
        }
        false => execute().await,
    };
    response.map(Body::from)
}

async fn work(
    api: Api,
    Extension(caller): Extension<Caller>,
    ConnectInfo(client): ConnectInfo<Connection>,
    upgrade: Result<Upgrade, Response>,
    request: Request,
) -> Response {
    let Ok(upgrade) = upgrade else {
        return call(api, request).await;
    };
    let State((service, admission)) = api;
    let connection = match service.authorize_worker(&caller) {
        Ok(permit) => permit,
        Err(problem) => return refuse(problem),
    };
    client.start_upgrade();
    let auth = WorkerAuth::Client {
        authenticator: admission.authenticator().clone(),
        address: client.address,
        headers: request.into_parts().0.headers,
        connection,
    };
    worker::accept(upgrade, admission.account(&caller), service, auth)
}

//! Builds the router from the API's route table.

use std::sync::{Arc, OnceLock};

use axum::{
    Extension, Router,
    body::Body,
    extract::{ConnectInfo, Request, State},
    http::{HeaderMap, HeaderValue, Uri, header},
    middleware::{self, Next},
    response::Response,
    routing::{MethodFilter, get, on, post},
};
use trellis_api::{
    Code, Operation as _, Problem, RawRequest, Route, Workload,
    routes::{OperationId, ROUTES, ReadKind, Work, openapi},
};
use trellis_node::Node;
use trellis_service::{Authenticator, Caller, QueueService, WorkerAuth};
use trellis_sqs::Frontend;

use super::{
    admission::{Admission, admit, refuse, refuse_unread},
    settings::ApiSettings,
    sqs,
    stop::{RequestTracker, track_request},
    worker,
};
use crate::{dashboard, listener::Connection, websocket::Upgrade};

/// The documentation page that the `type` of each error links to.
const ERRORS_PAGE: &str = include_str!("../../../../docs/errors/api.md");

type ApiState = State<(QueueService, Admission)>;

pub(super) fn router(node: Arc<OnceLock<Node>>, settings: ApiSettings) -> Router {
    let tracker = RequestTracker {
        node: Arc::clone(&node),
        is_read,
    };
    let push = Arc::clone(&settings.push);
    let service = QueueService::new(node, push, settings.price_per_million, settings.capacity);
    let authenticator = Authenticator::new(service.local().clone(), settings.access.clone());
    let frontend = Arc::new(Frontend::new(
        service.clone(),
        authenticator.clone(),
        settings.sqs.clone(),
    ));
    let admission = Admission::new(service.local().clone(), authenticator, &settings);
    let mut router = Router::new();
    for (id, route) in ROUTES {
        let method = MethodFilter::try_from(route.method.clone()).expect("a standard method");
        let endpoint = match id {
            OperationId::Work => on(method, work),
            _ => on(method, move |api, request| call(api, route, request)),
        };
        router = router.route(route.path, endpoint);
    }
    // The document is serialized only once, because any client may request it.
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
                ERRORS_PAGE,
            )),
        )
        .route("/", post(unknown_method))
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
        .layer(middleware::from_fn_with_state(
            (admission.clone(), frontend.clone()),
            admit_or_serve_sqs,
        ))
        .with_state((service, admission.clone()))
        // The dashboard's files skip authentication and the browser checks. They contain no
        // secrets, and other sites may link to them.
        .merge(dashboard::routes().layer(middleware::from_fn_with_state(
            (admission, frontend),
            serve_sqs_first,
        )))
        .layer(middleware::from_fn_with_state(tracker, track_request))
}

/// SQS clients post even their reads, such as the polls of an autoscaler.
fn is_read(request: &Request) -> bool {
    let target = request.headers().get("x-amz-target");
    let target = target.map(HeaderValue::as_bytes).unwrap_or_default();
    request.method().is_safe()
        || target.starts_with(b"AmazonSQS.Get")
        || target.starts_with(b"AmazonSQS.List")
}

type SqsState = State<(Admission, Arc<Frontend>)>;

/// Middleware that passes SQS requests to their frontend and authenticates all others. SQS has its
/// own authentication, and paths that no route of the API matches.
async fn admit_or_serve_sqs(
    State((admission, frontend)): SqsState,
    client: ConnectInfo<Connection>,
    request: Request,
    next: Next,
) -> Response {
    if sqs::is_request(&request) {
        Box::pin(sqs::serve(&admission, &frontend, request)).await
    } else {
        admit(State(admission), client, request, next).await
    }
}

/// Middleware that intercepts SQS requests on the dashboard's routes, because both use the path
/// `/`.
async fn serve_sqs_first(
    State((admission, frontend)): SqsState,
    request: Request,
    next: Next,
) -> Response {
    if sqs::is_request(&request) {
        sqs::serve(&admission, &frontend, request).await
    } else {
        next.run(request).await
    }
}

async fn unknown_path(uri: Uri, headers: HeaderMap) -> Response {
    refuse_unread(Problem::no_route(uri.path()), &headers)
}

async fn unknown_method(headers: HeaderMap) -> Response {
    let detail = format!("{} lists all endpoints", trellis_api::phrases::OPENAPI_PATH);
    refuse_unread(Problem::new(Code::MethodNotAllowed, detail), &headers)
}

async fn call(State((service, admission)): ApiState, route: &Route, request: Request) -> Response {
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
        let bytes_max = route.request_bytes_max(admission.message_bytes_max());
        admission
            .read_body(bytes_max, caller, &raw.headers, body)
            .await
    };
    raw.body = match read.await {
        Ok(body) => body,
        Err(problem) => return refuse_unread(problem, &raw.headers),
    };
    // The future is created late and boxed, so that a request that is waiting for a budget does not
    // yet use its memory.
    let execute = || Box::pin(service.call_client(admission.authenticator(), caller, &raw));
    let response = if route.workload == Workload::Command {
        execute().await
    } else {
        let budget = match ReadKind::of(route, &raw) {
            ReadKind::Lookup => admission.lookup_budget(),
            ReadKind::Scan => admission.read_budget(),
        };
        let owner = caller.budget_owner();
        budget
            .run(&owner, caller.address(), route.workload, execute)
            .await
    };
    response.map(Body::from)
}

async fn work(
    api: ApiState,
    Extension(caller): Extension<Caller>,
    ConnectInfo(client): ConnectInfo<Connection>,
    upgrade: Result<Upgrade, Response>,
    request: Request,
) -> Response {
    let Ok(upgrade) = upgrade else {
        return call(api, &Work::ROUTE, request).await;
    };
    let State((service, admission)) = api;
    let connection = match service.authorize_worker(&caller) {
        Ok(permit) => permit,
        Err(problem) => return refuse(problem),
    };
    client.start_upgrade();
    let auth = WorkerAuth::Client {
        authenticator: admission.authenticator().clone(),
        endpoints: client.endpoints,
        headers: request.into_parts().0.headers,
        connection,
    };
    worker::accept(upgrade, admission.account(&caller), service, auth)
}

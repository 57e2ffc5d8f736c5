//! Serves `GET /metrics`.

use std::{
    net::IpAddr,
    sync::{Arc, LazyLock},
};

use axum::{
    extract::{ConnectInfo, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use prometheus_client::{
    encoding::text::{encode_eof, encode_registry},
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};
use tokio::sync::Mutex;
use trellis_service::{Budget, Overload, report_refusals};

use super::state::AdminState;
use crate::listener::Connection;

/// The content type of a scrape.
pub(crate) const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The memory for the scrapes that one client address has not read yet. With long queue names, each
/// can have a megabyte.
const UNREAD_BYTES_MAX: usize = 8 << 20;

pub(crate) async fn metrics(
    State(state): State<AdminState>,
    ConnectInfo(connection): ConnectInfo<Connection>,
) -> Response {
    let mut text = String::with_capacity(16 * 1024);
    let mut scrape_registry = Registry::with_prefix("trellis");
    // Collecting visits every tube. It runs on a blocking thread so that probes do not wait for it,
    // and for one scrape at a time.
    static SCRAPE_LOCK: Mutex<()> = Mutex::const_new(());
    let (guard, collect) = (SCRAPE_LOCK.lock().await, Arc::clone(&state.metrics));
    let collected = tokio::task::spawn_blocking(move || {
        let _guard = guard;
        collect()
    });
    if let Ok(Some(metrics)) = collected.await {
        scrape_registry.register_collector(Box::new(metrics));
    }
    let refusals = Family::<[(&str, &str); 1], Counter>::default();
    for kind in Overload::ALL {
        refusals
            .get_or_create(&[("reason", kind.name())])
            .inc_by(kind.count());
    }
    scrape_registry.register(
        "api_overloads",
        "HTTP requests refused for lack of capacity, by `reason`: `connections`, `requests`, `responses`, `waits`, `headers` or `history`",
        refusals,
    );
    let reports = Family::<[(&str, &str); 1], Counter>::default();
    for (reason, count) in report_refusals() {
        reports.get_or_create(&[("reason", reason)]).inc_by(count);
    }
    scrape_registry.register(
        "refused_reports",
        "Failure reports that this node has refused, by `reason`: `no_token`, `not_allowed` or `not_kept`",
        reports,
    );
    scrape_registry.register(
        "sqs_requests",
        "SQS requests, by `action` and `code`, which is `ok` or the error code",
        trellis_sqs::request_counts(),
    );
    // Both registries are written before the single `# EOF` marker.
    let written = state
        .registry
        .get()
        .map_or(Ok(()), |registry| encode_registry(&mut text, registry))
        .and_then(|()| encode_registry(&mut text, &scrape_registry))
        .and_then(|()| encode_eof(&mut text));
    if let Err(error) = written {
        tracing::error!(%error, "cannot encode metrics");
    }
    static UNREAD: LazyLock<Budget> = LazyLock::new(|| Budget::new(UNREAD_BYTES_MAX));
    respond(&UNREAD, connection.endpoints.client(), text)
}

/// Charges a scrape to `budget` until it has been sent, or refuses it if the client's share is used
/// up.
fn respond(budget: &Budget, client: IpAddr, mut text: String) -> Response {
    text.shrink_to_fit();
    match budget.try_reserve(&client.to_string(), text.len()) {
        Some(permit) => {
            let body = permit.attach(Bytes::from(text));
            ([(header::CONTENT_TYPE, OPENMETRICS)], body).into_response()
        }
        None => {
            let problem = Overload::Responses.refuse(&client);
            (StatusCode::SERVICE_UNAVAILABLE, problem.detail().to_owned()).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_scrapes_block_only_the_address_that_does_not_read_them() {
        let budget = Budget::new(10);
        let scrape = |host| respond(&budget, IpAddr::from([127, 0, 0, host]), "x".repeat(6));

        let unread = scrape(1);
        assert_eq!(unread.status(), StatusCode::OK);
        assert_eq!(scrape(1).status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(scrape(2).status(), StatusCode::OK);
        drop(unread);
        assert_eq!(scrape(1).status(), StatusCode::OK);
    }
}

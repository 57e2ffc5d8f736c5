//! A blocking client of the HTTP API that panics on unexpected results.

use std::{net::SocketAddr, time::Duration};

use serde_json::Value;

use crate::{
    admin::{HttpResponse, http_request_with_headers},
    process::Cluster,
};

/// An API client that sends its requests to one node.
#[derive(Clone, Copy)]
pub struct User<'a> {
    /// If set, the cluster's log is printed when a request gets no response.
    cluster: Option<&'a Cluster>,
    address: SocketAddr,
}

impl User<'_> {
    /// Sends a request to `path` under `/v1`, and returns the response whatever its status. Panics
    /// if there is none.
    pub fn request_raw(
        self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> HttpResponse {
        let path = format!("/v1{path}");
        let result = http_request_with_headers(
            self.address,
            method,
            &path,
            headers,
            body,
            Duration::from_secs(90),
        );
        result.unwrap_or_else(|error| {
            panic!(
                "{method} {path}: {error}\n{}",
                self.cluster.map(Cluster::log).unwrap_or_default()
            )
        })
    }

    /// Sends a JSON request and returns the status code and the JSON response. `Value::Null` stands
    /// for an empty request body, or a response that is not JSON.
    pub fn request(self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        self.request_with_headers(method, path, &[], body)
    }

    /// Like [`Self::request`], with extra headers.
    pub fn request_with_headers(
        self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &Value,
    ) -> (u16, Value) {
        let text = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        let response = self.request_raw(method, path, headers, &text);
        let json = serde_json::from_str(&response.body).unwrap_or_default();
        (response.status, json)
    }

    /// Sends a request, asserts that the status is 2xx, and returns the JSON response.
    #[track_caller]
    pub fn expect_ok(self, method: &str, path: &str, body: Value) -> Value {
        let (status, response) = self.request(method, path, &body);
        assert!(
            (200..300).contains(&status),
            "{method} {path} {body}: {status} {response}"
        );
        response
    }

    /// Sends a request, asserts that it fails, and returns the status and the error code.
    #[track_caller]
    pub fn expect_error(self, method: &str, path: &str, body: Value) -> (u16, String) {
        let (status, response) = self.request(method, path, &body);
        assert!(status >= 400, "{method} {path} {body}: {status} {response}");
        assert_eq!(response["status"], status, "{response}");
        (status, text(&response["code"]))
    }
}

/// Returns a JSON string's content, or an empty string for any other value.
pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns an API client for a node of `cluster`.
pub fn user(cluster: &Cluster, node: u16) -> User<'_> {
    User {
        cluster: Some(cluster),
        address: cluster.api_address(node),
    }
}

/// Returns an API client for the node at `address`.
pub fn user_at(address: SocketAddr) -> User<'static> {
    User {
        cluster: None,
        address,
    }
}

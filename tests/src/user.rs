//! Users of the HTTP API.

use std::{net::SocketAddr, time::Duration};

use serde_json::Value;
use trellis_testkit::{
    admin::{HttpResponse, http_request_with_headers},
    process::Cluster,
};

/// Somebody who asks one node.
#[derive(Clone, Copy)]
pub struct User<'a> {
    /// For its log.
    cluster: Option<&'a Cluster>,
    address: SocketAddr,
}

impl User<'_> {
    /// Whatever comes.
    ///
    /// # Panics
    ///
    /// If nothing does.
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

    /// Status and JSON.
    pub fn request(self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        self.request_with_headers(method, path, &[], body)
    }

    /// The same with more headers.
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

    /// What must succeed.
    ///
    /// # Panics
    ///
    /// If it does not.
    #[track_caller]
    pub fn expect_ok(self, method: &str, path: &str, body: Value) -> Value {
        let (status, response) = self.request(method, path, &body);
        assert!(
            (200..300).contains(&status),
            "{method} {path} {body}: {status} {response}"
        );
        response
    }

    /// The code of what must fail.
    ///
    /// # Panics
    ///
    /// If it does not.
    #[track_caller]
    pub fn expect_error(self, method: &str, path: &str, body: Value) -> (u16, String) {
        let (status, response) = self.request(method, path, &body);
        assert!(status >= 400, "{method} {path} {body}: {status} {response}");
        assert_eq!(response["status"], status, "{response}");
        (status, text(&response["code"]))
    }
}

/// A text in JSON; empty if it is none.
pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Somebody who asks that node.
pub fn user(cluster: &Cluster, node: u16) -> User<'_> {
    User {
        cluster: Some(cluster),
        address: cluster.api_address(node),
    }
}

/// A client of the API at this address.
pub fn user_at(address: SocketAddr) -> User<'static> {
    User {
        cluster: None,
        address,
    }
}

//! Connections, timeouts and authentication.

use std::{sync::Once, time::Duration};

use trellis_api::RawRequest;
use trellis_types::limits;
use ureq::{
    Agent, Body,
    http::{Method, Request, Response, StatusCode, header, request::Builder},
    tls::TlsConfig,
};

use super::credentials::{Credentials, tls, token};
use crate::exit::{Exit, Failure};

/// Long enough for a membership change, which waits for a learner to catch up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Fits the largest body in base64.
const RESPONSE_BYTES_MAX: u64 = 2 * limits::BODY_BYTES_MAX as u64;

/// A client for one port of one node.
pub struct Client {
    pub(super) url: String,
    agent: Agent,
    token: Option<String>,
    /// Limits the warning about unreachable groups to one per command.
    pub(super) warning: Once,
}

impl Client {
    /// `address` is a URL or HOST:PORT. Fails if the credentials cannot be read.
    pub fn new(address: &str, credentials: &Credentials) -> Result<Self, Failure> {
        Self::with_read_timeout(address, credentials, None)
    }

    /// A read timeout detects a failed machine, whose connections stay open.
    pub(crate) fn with_read_timeout(
        address: &str,
        credentials: &Credentials,
        read_timeout: Option<Duration>,
    ) -> Result<Self, Failure> {
        let token = token(credentials)?;
        let tls = match address.starts_with("https://") {
            true => tls(credentials.ca.as_deref())?,
            false => TlsConfig::default(),
        };
        Ok(Self {
            token,
            ..Self::build(address, REQUEST_TIMEOUT, read_timeout, tls)
        })
    }

    /// A client without a token, for probes.
    pub fn anonymous(address: &str, timeout: Duration) -> Self {
        Self::build(address, timeout, None, TlsConfig::default())
    }

    fn build(
        address: &str,
        timeout: Duration,
        read_timeout: Option<Duration>,
        tls: TlsConfig,
    ) -> Self {
        let address = address.trim_end_matches('/');
        let scheme = if address.contains("://") {
            ""
        } else {
            "http://"
        };
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .tls_config(tls)
            .timeout_connect(Some(CONNECT_TIMEOUT.min(timeout)))
            .timeout_global(Some(timeout))
            .timeout_per_read(read_timeout);
        Self {
            url: format!("{scheme}{address}"),
            agent: config.build().into(),
            token: None,
            warning: Once::new(),
        }
    }

    /// Sends a request and reads the whole response.
    pub(super) fn send(&self, raw: &RawRequest) -> Result<(StatusCode, String), ureq::Error> {
        let mut request = self.request(&raw.target).method(&raw.method);
        for (name, value) in &raw.headers {
            request = request.header(name, value);
        }
        read_text(match raw.method {
            Method::GET | Method::DELETE => self.agent.run(request.body(())?)?,
            _ => {
                let request = request.header(header::CONTENT_TYPE, "application/json");
                self.agent.run(request.body(&raw.body[..])?)?
            }
        })
    }

    /// Starts a download of any length: the timeout applies to each read.
    pub(super) fn download(&self, target: &str) -> Result<Response<Body>, ureq::Error> {
        let request = self
            .agent
            .configure_request(self.request(target).body(())?)
            .timeout_global(None)
            .timeout_per_read(Some(REQUEST_TIMEOUT));
        self.agent.run(request.build())
    }

    fn request(&self, target: &str) -> Builder {
        let request = Request::builder().uri(format!("{}{target}", self.url));
        match &self.token {
            Some(token) => request.header(header::AUTHORIZATION, format!("Bearer {token}")),
            None => request,
        }
    }

    pub(super) fn unreachable(&self, port: &str, error: &ureq::Error) -> Failure {
        let url = &self.url;
        Failure::new(
            Exit::Unreachable,
            format!("no response from {url} ({error}); check that this is a node's {port}"),
        )
    }
}

pub(super) fn read_text(mut response: Response<Body>) -> Result<(StatusCode, String), ureq::Error> {
    let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
    let text = body.lossy_utf8(true).read_to_string()?;
    Ok((response.status(), text))
}

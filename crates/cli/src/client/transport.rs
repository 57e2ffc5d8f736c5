//! Connections, timeouts and authentication.

use std::{collections::BTreeSet, io::ErrorKind, sync::Mutex, time::Duration};

use trellis_api::{RawRequest, workers::WORKER_NAME};
use trellis_types::{GroupId, limits};
use ureq::{
    Agent, Body, Timeout,
    http::{Method, Request, Response, StatusCode, header, request::Builder},
    tls::TlsConfig,
};

use super::{
    credentials::{Credentials, read_token, tls_config},
    nodes::Nodes,
};
use crate::exit::{Exit, Failure};

/// The time limit of a whole request. It exceeds the admin port's limit of 60 s for a change, such
/// as adding a member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The size limit of a response, which fits the largest message body in base64.
const RESPONSE_BYTES_MAX: u64 = 2 * limits::BODY_BYTES_MAX as u64;

/// A client for the same port of one or more nodes.
pub struct Client {
    pub(super) nodes: Nodes,
    agent: Agent,
    token: Option<String>,
    worker_name: Option<String>,
    /// The Raft groups (shards) whose data was missing from any response so far.
    pub(super) missed_groups: Mutex<BTreeSet<GroupId>>,
}

/// The port that a request is meant for.
#[derive(Clone, Copy)]
pub(super) enum Port {
    Admin,
    Api,
}

/// A complete HTTP response, and where it came from.
pub(super) struct Reply {
    pub(super) url: String,
    pub(super) status: StatusCode,
    pub(super) text: String,
}

/// The entries of a comma-separated list of addresses.
pub fn addresses(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|address| !address.is_empty())
}

const API_PORT_DEFAULT: u16 = 11_303;

/// Adds the default port of the HTTP API to each bare host in a list of addresses. A URL keeps the
/// port of its scheme, because it may name an ingress.
pub fn with_api_port(list: &str) -> String {
    let complete = |address: &str| {
        let host = address.trim_end_matches('/');
        let is_ipv6_host = host.starts_with('[') && host.ends_with(']');
        if is_ipv6_host || !host.contains([':', '/']) {
            format!("{host}:{API_PORT_DEFAULT}")
        } else {
            address.to_owned()
        }
    };
    addresses(list).map(complete).collect::<Vec<_>>().join(",")
}

impl Client {
    /// Creates a client for `list`, which has URLs or HOST:PORT pairs separated by commas. Fails if
    /// the list is empty or the credentials cannot be read.
    pub fn new(list: &str, credentials: &Credentials) -> Result<Self, Failure> {
        Self::with_read_timeout(list, credentials, None)
    }

    /// Like [`Self::new`], with a timeout for each read. That detects a failed machine, whose
    /// connections stay open.
    pub(crate) fn with_read_timeout(
        list: &str,
        credentials: &Credentials,
        read_timeout: Option<Duration>,
    ) -> Result<Self, Failure> {
        if addresses(list).next().is_none() {
            return Err(Failure::new(Exit::Usage, "the node address is empty"));
        }
        let token = read_token(credentials)?;
        let tls = if addresses(list).any(|address| address.starts_with("https://")) {
            tls_config(credentials.ca.as_deref())?
        } else {
            TlsConfig::default()
        };
        Ok(Self {
            token,
            ..Self::build(addresses(list), REQUEST_TIMEOUT, read_timeout, tls)
        })
    }

    /// Sets the name under which this client appears in lists of workers and in the message
    /// history.
    pub(crate) fn with_worker_name(self, name: String) -> Self {
        Self {
            worker_name: Some(name),
            ..self
        }
    }

    /// A client for one node, without a token, for probes.
    pub fn anonymous(address: &str, timeout: Duration) -> Self {
        Self::build([address].into_iter(), timeout, None, TlsConfig::default())
    }

    fn build<'a>(
        addresses: impl Iterator<Item = &'a str>,
        timeout: Duration,
        read_timeout: Option<Duration>,
        tls: TlsConfig,
    ) -> Self {
        let urls = addresses.map(|address| match address.trim_end_matches('/') {
            url if url.contains("://") => url.to_owned(),
            address => format!("http://{address}"),
        });
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .tls_config(tls)
            .timeout_connect(Some(CONNECT_TIMEOUT.min(timeout)))
            .timeout_global(Some(timeout))
            .timeout_per_read(read_timeout);
        Self {
            nodes: Nodes::new(urls.collect()),
            agent: config.build().into(),
            token: None,
            worker_name: None,
            missed_groups: Mutex::default(),
        }
    }

    /// Sends a request to one node and reads the whole response. `read_timeout` overrides the
    /// client's for a `GET`.
    pub(super) fn exchange(
        &self,
        url: &str,
        raw: &RawRequest,
        read_timeout: Option<Duration>,
    ) -> Result<Reply, ureq::Error> {
        let mut request = self.request(url, &raw.target).method(&raw.method);
        for (name, value) in &raw.headers {
            request = request.header(name, value);
        }
        let response = match raw.method {
            Method::GET if read_timeout.is_some() => {
                let request = self.agent.configure_request(request.body(())?);
                self.agent
                    .run(request.timeout_per_read(read_timeout).build())
            }
            Method::GET | Method::DELETE => self.agent.run(request.body(())?),
            _ => {
                let request = request.header(header::CONTENT_TYPE, "application/json");
                self.agent.run(request.body(&raw.body[..])?)
            }
        };
        Reply::read(url, response?)
    }

    /// Starts a download of any length: the timeout applies to each read.
    pub(super) fn download(&self, url: &str, target: &str) -> Result<Response<Body>, ureq::Error> {
        let request = self
            .agent
            .configure_request(self.request(url, target).body(())?)
            .timeout_global(None)
            .timeout_per_read(Some(REQUEST_TIMEOUT));
        self.agent.run(request.build())
    }

    fn request(&self, url: &str, target: &str) -> Builder {
        let mut request = Request::builder().uri(format!("{url}{target}"));
        if let Some(name) = &self.worker_name {
            request = request.header(WORKER_NAME, name);
        }
        match &self.token {
            Some(token) => request.header(header::AUTHORIZATION, format!("Bearer {token}")),
            None => request,
        }
    }
}

impl Reply {
    pub(super) fn read(url: &str, mut response: Response<Body>) -> Result<Self, ureq::Error> {
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
        Ok(Self {
            text: body.lossy_utf8(true).read_to_string()?,
            status: response.status(),
            url: url.to_owned(),
        })
    }
}

/// Why a node sent no response.
pub(super) struct NoResponse {
    pub(super) message: String,
    /// Whether the connection failed before any part of the request was sent.
    pub(super) is_unsent: bool,
    /// Whether the host name is unknown or the connection was refused, which shows that no node
    /// listens there.
    pub(super) is_absent: bool,
}

impl NoResponse {
    pub(super) fn new(url: &str, port: Port, error: ureq::Error) -> Self {
        let is_unsent = matches!(
            error,
            ureq::Error::HostNotFound | ureq::Error::Timeout(Timeout::Resolve | Timeout::Connect)
        );
        let is_unknown_host = matches!(error, ureq::Error::HostNotFound);
        let text = error.to_string();
        let error = error.into_io();
        if let Some(cause) = trellis_tls::handshake_failure(&error) {
            return Self {
                message: format!("cannot connect to {url}: {cause}"),
                is_unsent: false,
                is_absent: false,
            };
        }
        let port = match port {
            Port::Admin => "admin port (--addr)",
            Port::Api => "API port (--api)",
        };
        Self {
            message: format!("no response from {url} ({text}); check that this is a node's {port}"),
            is_unsent: is_unsent || error.kind() == ErrorKind::ConnectionRefused,
            is_absent: is_unknown_host
                || is_unknown_name(&text)
                || error.kind() == ErrorKind::ConnectionRefused,
        }
    }
}

/// Whether the resolver answered that a name does not exist, as opposed to failing. The standard
/// library reports this only as the C library's text, which differs between glibc, musl and macOS.
fn is_unknown_name(error: &str) -> bool {
    [
        "Name or service not known",
        "No address associated with hostname",
        "Name does not resolve",
        "Name has no usable address",
        "nodename nor servname provided",
    ]
    .iter()
    .any(|text| error.contains(text))
}

impl From<NoResponse> for Failure {
    fn from(error: NoResponse) -> Self {
        Self::new(Exit::Unreachable, error.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bare_host_gets_the_default_port_of_the_api() {
        assert_eq!(with_api_port("a, [::1],b:80"), "a:11303,[::1]:11303,b:80");
        for address in ["https://a", "http://a/", "a/prefix", "[::1]:1"] {
            assert_eq!(with_api_port(address), address);
        }
    }
}

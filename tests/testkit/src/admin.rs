//! A minimal blocking HTTP client for a node's admin port and HTTP API.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

/// Sends a GET request and returns the response body. Any status but 200 is an error.
pub fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    let response = http_request(address, "GET", path, "", Duration::from_secs(10))?;
    if response.status != 200 {
        return Err(io::Error::other(format!(
            "{path}: {} {}",
            response.status, response.body
        )));
    }
    Ok(response.body)
}

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// The body, with any chunked encoding removed.
    pub body: String,
}

/// Sends one request on a new connection. `body` is JSON or empty. `timeout` applies to each read,
/// not to the whole response.
pub fn http_request(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
    timeout: Duration,
) -> io::Result<HttpResponse> {
    http_request_with_headers(address, method, path, &[], body, timeout)
}

/// Like [`http_request`], with extra headers. A `Host` header replaces the default one.
pub fn http_request_with_headers(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
    timeout: Duration,
) -> io::Result<HttpResponse> {
    let mut stream = TcpStream::connect_timeout(&address, timeout.min(Duration::from_secs(2)))?;
    stream.set_read_timeout(Some(timeout))?;
    let default_host = address.to_string();
    let (hosts, others): (Vec<_>, Vec<_>) = headers.iter().partition(|(name, _)| *name == "Host");
    let host = hosts.first().map_or(&*default_host, |(_, host)| host);
    let headers: String = others
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n{}\r\n{body}",
        body.len(),
        headers
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let status = status
        .ok_or_else(|| io::Error::other(format!("{path}: invalid HTTP response {head:?}")))?;
    let is_chunked = head
        .to_ascii_lowercase()
        .contains("transfer-encoding: chunked");
    Ok(HttpResponse {
        status,
        head: head.to_owned(),
        body: if is_chunked {
            decode_chunked(body)
        } else {
            body.to_owned()
        },
    })
}

/// Returns the node's `/v1/status`, which describes the node and its cluster.
pub fn status(address: SocketAddr) -> io::Result<serde_json::Value> {
    serde_json::from_str(&get(address, "/v1/status")?).map_err(io::Error::other)
}

/// Decodes a body in chunked transfer encoding. Each chunk is a hexadecimal length, CRLF, the data
/// and CRLF.
fn decode_chunked(mut body: &str) -> String {
    let mut decoded = String::new();
    while let Some((length, rest)) = body.split_once("\r\n") {
        let length = usize::from_str_radix(length, 16).unwrap_or(0);
        let Some(chunk) = rest.get(..length).filter(|_| length > 0) else {
            break;
        };
        decoded.push_str(chunk);
        body = rest.get(length + 2..).unwrap_or_default();
    }
    decoded
}

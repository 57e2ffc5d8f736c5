//! Questions to a node's admin port, or to its HTTP API.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

/// The body that an admin port answers to a GET.
///
/// # Errors
///
/// It can't be reached, or the answer is not 200.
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

/// What an admin port answered.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// HTTP's status code.
    pub status: u16,
    /// The head, with the status line.
    pub head: String,
    /// The body.
    pub body: String,
}

/// Asks an admin port anything; `body` is JSON, or empty. No part of the answer takes longer than
/// `patience`.
///
/// # Errors
///
/// It can't be reached, or its answer is no HTTP.
pub fn http_request(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
    timeout: Duration,
) -> io::Result<HttpResponse> {
    http_request_with_headers(address, method, path, &[], body, timeout)
}

/// The same with more headers.
///
/// # Errors
///
/// As [`ask`].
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
    let status = status.ok_or_else(|| io::Error::other(format!("{path}: {head:?} is no HTTP")))?;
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

/// What a node knows of itself and its cluster.
///
/// # Errors
///
/// As [`get`], or no JSON.
pub fn status(address: SocketAddr) -> io::Result<serde_json::Value> {
    serde_json::from_str(&get(address, "/v1/status")?).map_err(io::Error::other)
}

/// Joins the pieces of a chunked body: a length in hexadecimal, a line end, so many bytes, a line end.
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

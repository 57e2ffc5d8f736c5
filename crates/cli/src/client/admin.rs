//! Requests to the admin port, which has its own error format and no route table.

use std::io::Read;

use serde::de::DeserializeOwned;
use serde_json::Value;
use trellis_api::RawRequest;
use ureq::http::{HeaderValue, Method, header};

use super::{
    api::invalid_response,
    transport::{Client, NoResponse, Port, Reply},
};
use crate::exit::{Exit, Failure};

/// A response of the admin port.
pub struct AdminResponse {
    /// The HTTP status.
    pub status: u16,
    /// The body; a string if it is not JSON.
    pub body: Value,
}

impl Client {
    /// Sends a `GET` request to the admin port.
    pub fn get(&self, path: &str) -> Result<AdminResponse, Failure> {
        self.admin_request(Method::GET, path, String::new())
    }

    /// Sends a `GET` request to the current node only. The inner error means that no node listens
    /// at its address. After the outer one, such as a timeout or a closed connection, a node may be
    /// running there.
    pub(crate) fn get_if_listening(
        &self,
        path: &str,
    ) -> Result<Result<AdminResponse, Failure>, Failure> {
        let url = self
            .nodes
            .starting_at_current()
            .next()
            .map_or("", |(_, url)| url);
        match self.exchange(url, &RawRequest::get(path), None) {
            Ok(reply) => Ok(Ok(reply.into())),
            Err(error) => match NoResponse::new(url, Port::Admin, error) {
                error if error.is_absent => Ok(Err(error.into())),
                error => Err(error.into()),
            },
        }
    }

    /// Like [`Self::get`], but for a client of the API port. The route must exist on both ports.
    pub(crate) fn get_from_api(&self, path: &str) -> Result<AdminResponse, Failure> {
        Ok(self.send(Port::Api, &RawRequest::get(path))?.into())
    }

    /// Sends a `POST` request to the admin port.
    pub fn post(&self, path: &str, body: &Value) -> Result<AdminResponse, Failure> {
        self.admin_request(Method::POST, path, body.to_string())
    }

    /// Sends a `PUT` request to the admin port.
    pub fn put(&self, path: &str, body: &Value) -> Result<AdminResponse, Failure> {
        self.admin_request(Method::PUT, path, body.to_string())
    }

    /// Sends a `DELETE` request to the admin port.
    pub fn delete(&self, path: &str) -> Result<AdminResponse, Failure> {
        self.admin_request(Method::DELETE, path, String::new())
    }

    /// Streams a response of any length from the admin port.
    pub fn stream(&self, path: &str) -> Result<impl Read + use<>, Failure> {
        self.find_responding_node(Port::Admin);
        let mut errors = Vec::new();
        for (_, url) in self.nodes.starting_at_current() {
            let reply = match self.download(url, path) {
                Ok(response) if response.status().is_success() => {
                    return Ok(response.into_body().into_reader());
                }
                result => result.and_then(|response| Reply::read(url, response)),
            };
            match reply {
                Ok(reply) => return Err(AdminResponse::from(reply).failure()),
                Err(error) => errors.push(NoResponse::new(url, Port::Admin, error).message),
            }
        }
        Err(Failure::new(Exit::Unreachable, errors.join("; ")))
    }

    fn admin_request(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<AdminResponse, Failure> {
        let mut request = RawRequest {
            method,
            body: body.into(),
            ..RawRequest::get(path)
        };
        // Some routes respond without reading the body. If it has not arrived by then, the node
        // closes the connection, so a next request on it would fail.
        if !request.body.is_empty() {
            let close = HeaderValue::from_static("close");
            request.headers.insert(header::CONNECTION, close);
        }
        Ok(self.send(Port::Admin, &request)?.into())
    }
}

impl From<Reply> for AdminResponse {
    fn from(Reply { status, text, .. }: Reply) -> Self {
        Self {
            status: status.as_u16(),
            body: serde_json::from_str(&text).unwrap_or(Value::String(text)),
        }
    }
}

impl AdminResponse {
    /// The body of a successful response, or the node's error.
    pub fn into_result(self) -> Result<Value, Failure> {
        match self.status {
            200..300 => Ok(self.body),
            _ => Err(self.failure()),
        }
    }

    /// Like [`Self::into_result`], but deserializes the body into `T`. Do not use this for `--json`
    /// output, because `T` drops any fields that a newer server has added.
    pub fn parse<T: DeserializeOwned>(self) -> Result<T, Failure> {
        serde_json::from_value(self.into_result()?).map_err(invalid_response)
    }

    fn failure(&self) -> Failure {
        let message = match self.body["error"].as_str().or(self.body["detail"].as_str()) {
            // Only the HTTP API refers to its own document.
            Some(error) if error.contains(trellis_api::phrases::OPENAPI_PATH) => {
                "this is the port of the HTTP API; --addr needs the admin port, 11302 by default"
                    .to_owned()
            }
            Some(error) => error.to_owned(),
            None => format!("the node responded with {}: {}", self.status, self.body),
        };
        Failure::new(Exit::Failed, message)
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, net::TcpListener, thread, time::Duration};

    use serde_json::json;

    use super::*;

    #[test]
    fn a_request_after_a_write_does_not_reuse_its_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        // This node answers one request per connection, and closes it as late as possible: when the
        // next request begins.
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut request = Vec::new();
                let mut byte = [0];
                while !(request.ends_with(b"{}")
                    || request.starts_with(b"GET") && request.ends_with(b"\r\n\r\n"))
                {
                    stream.read_exact(&mut byte).expect("a request");
                    request.extend(byte);
                }
                let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";
                stream.write_all(response).expect("the client waits");
                let _ = stream.read_exact(&mut byte);
            }
        });
        let client = Client::anonymous(&address, Duration::from_secs(60));
        client.post("/write", &json!({})).expect("a response");
        client.get("/read").expect("a response");
    }
}

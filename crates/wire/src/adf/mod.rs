//! The protocol of Adf.QueueServer, whose queues are double-ended: clients push at either end and
//! pull from the left.
//!
//! A request is one frame in JSON or in a binary format, and its response uses the same
//! [`Encoding`].

mod binary;
mod json;
mod message;

use bytes::Bytes;
use trellis_types::{TubeName, limits};

pub use message::{Action, BodyEncodingError, Request, Success};
use message::{BINARY_BODY_BYTES_MAX, RawAction, RequestFields, ResponseHeader};

/// The format of a client's frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// A JSON object in UTF-8.
    Json,
    /// A one-byte action code, followed by length-prefixed fields.
    Binary,
}

/// A frame is not a valid request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// The request ID was readable. Contains the encoded error response for the client.
    Invalid(Vec<u8>),
    /// The request ID was not readable, so no response is possible and the connection must be
    /// closed. Contains the reason.
    Unreadable(&'static str),
}

impl Encoding {
    /// The size of the largest body that a client may push.
    pub fn body_bytes_max(self) -> usize {
        match self {
            Self::Json => limits::MESSAGE_BODY_BYTES_MAX,
            Self::Binary => BINARY_BODY_BYTES_MAX,
        }
    }

    /// Decodes and validates one frame from a client.
    pub fn decode_request(self, frame: &[u8]) -> Result<Request, RequestError> {
        let fields = match self {
            Self::Json => json::decode(frame),
            Self::Binary => binary::decode(frame),
        };
        self.validate(fields.map_err(RequestError::Unreadable)?)
            .map_err(RequestError::Invalid)
    }

    /// Validates a request whose fields arrived separately, as they do over HTTP.
    ///
    /// # Errors
    ///
    /// Returns the encoded error response if a field is invalid.
    pub fn build_request(
        self,
        action: Action,
        id: &str,
        queue: &str,
        body: Bytes,
    ) -> Result<Request, Vec<u8>> {
        self.validate(RequestFields {
            action: RawAction::Known(action),
            id: id.to_owned(),
            queue: queue.to_owned(),
            body,
            error: None,
        })
    }

    /// Encodes the response to `request`. An `Err` in `result` is the error message for the client.
    ///
    /// # Errors
    ///
    /// Fails if this encoding cannot represent the body of a pulled message.
    pub fn encode_response(
        self,
        request: &Request,
        result: &Result<Success, String>,
    ) -> Result<Vec<u8>, BodyEncodingError> {
        let header = ResponseHeader {
            action: &RawAction::Known(request.action),
            id: &request.id,
            queue: request.queue.as_str(),
        };
        match self {
            Self::Json => json::encode(&header, result.as_ref()),
            Self::Binary => binary::encode(&header, result.as_ref()),
        }
    }

    fn validate(self, fields: RequestFields) -> Result<Request, Vec<u8>> {
        let error = match fields.validate(self) {
            Ok((action, queue)) => {
                return Ok(Request {
                    action,
                    id: fields.id,
                    queue,
                    body: fields.body,
                });
            }
            Err(error) => error,
        };
        let header = ResponseHeader {
            action: &fields.action,
            id: &fields.id,
            queue: &fields.queue,
        };
        let response = match self {
            Self::Json => json::encode(&header, Err(&error)),
            Self::Binary => binary::encode(&header, Err(&error)),
        };
        // Encoding can fail only because of a body, and an error response has none.
        Err(response.unwrap_or_default())
    }
}

impl RequestFields {
    fn validate(&self, encoding: Encoding) -> Result<(Action, TubeName), String> {
        let action = match &self.action {
            RawAction::Known(action) => *action,
            RawAction::UnknownCode(code) => return Err(format!("unknown action {code}")),
            RawAction::UnknownName(name) => return Err(format!("unknown action {name:?}")),
        };
        if let Some(reason) = &self.error {
            return Err(reason.clone());
        }
        let (length, max, unit) = match encoding {
            Encoding::Json => (self.id.chars().count(), 32, "characters"),
            Encoding::Binary => (self.id.len(), u16::MAX.into(), "bytes"),
        };
        if !(1..=max).contains(&length) {
            return Err(format!(
                "the requestid has {length} {unit}; expected 1 to {max}"
            ));
        }
        let queue = TubeName::parse(self.queue.as_bytes())
            .map_err(|error| format!("invalid queue name: {error}"))?;
        let (bytes, max) = (self.body.len(), encoding.body_bytes_max());
        if bytes > max {
            return Err(format!("the body has {bytes} bytes; the limit is {max}"));
        }
        Ok((action, queue))
    }
}

//! The interface between a webhook receiver and the network, real or simulated, that delivers its
//! requests.

use std::{pin::Pin, sync::Arc};

/// A webhook request.
#[derive(Debug)]
pub struct Webhook {
    /// The header `webhook-id`.
    pub id: String,
    /// The header `queue-attempt`.
    pub attempt: Option<u32>,
    /// The custom header `x-queue`, or an empty string.
    pub custom_header: String,
    /// The request body.
    pub body: Vec<u8>,
}

impl Webhook {
    /// The part of `webhook-id` that precedes the message ID.
    pub fn id_prefix(&self) -> &str {
        &self.id[..self.id.rfind("msg_").unwrap_or(0)]
    }

    /// The message ID in `webhook-id`.
    pub fn message_id(&self) -> &str {
        &self.id[self.id_prefix().len()..]
    }
}

/// A status code and an optional header, as a name and a value.
pub type WebhookResponse = (u16, Option<(&'static str, &'static str)>);

/// Responds to webhook requests.
pub type Responder =
    Arc<dyn Fn(Webhook) -> Pin<Box<dyn Future<Output = WebhookResponse> + Send>> + Send + Sync>;

/// A URL that is reserved for a webhook receiver, and the future that serves it.
pub struct Endpoint {
    /// The URL to configure as the webhook.
    pub url: String,
    /// Serves requests to the URL, which is unreachable until this future is first polled.
    pub serve: Pin<Box<dyn Future<Output = ()> + Send>>,
}

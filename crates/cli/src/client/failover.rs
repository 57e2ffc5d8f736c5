//! Failover between the nodes in a list of addresses.
//!
//! A request goes to the current node, and moves on to the next if there is no response or the
//! status is 502 to 504. A write moves on only if it certainly had no effect or has an idempotency
//! key, so that it is not applied twice.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use trellis_api::{Code, IDEMPOTENCY_KEY, Problem, RawRequest};
use ureq::http::{Method, StatusCode};

use super::transport::{Client, NoResponse, Port, Reply};
use crate::exit::{Exit, Failure};

/// How long a `GET` waits for data from a node while another node is left to try.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

impl Client {
    /// Sends a request, trying each node at most once. A write that may have been applied is
    /// repeated only if it has an idempotency key.
    pub(super) fn send(&self, port: Port, raw: &RawRequest) -> Result<Reply, Failure> {
        let is_read = raw.method == Method::GET;
        if !is_read {
            self.find_responding_node(port);
        }
        let (mut uncertain, mut refusal, mut errors) = (None, None, Vec::new());
        for (attempt, (index, url)) in self.nodes.starting_at_current().enumerate() {
            let is_last = attempt + 1 == self.nodes.urls.len();
            let result = self.exchange(url, raw, (!is_last).then_some(READ_TIMEOUT));
            let result = result.map_err(|error| NoResponse::new(url, port, error));
            let had_no_effect = match &result {
                Ok(reply) if is_unavailable(reply.status) => is_read || was_refused(reply),
                Ok(_) => {
                    self.nodes.is_responding.store(true, Relaxed);
                    return Ok(result?);
                }
                Err(error) => is_read || error.is_unsent,
            };
            self.nodes.advance(index);
            match result {
                Ok(reply) if had_no_effect => refusal = Some(Ok(reply)),
                Err(error) if had_no_effect => errors.push(error.message),
                _ if raw.headers.contains_key(IDEMPOTENCY_KEY) => {
                    uncertain = Some(result.map_err(Failure::from));
                }
                _ => return Ok(result?),
            }
        }
        // A later refusal must not hide that an earlier attempt may have been applied.
        uncertain
            .or(refusal)
            .unwrap_or_else(|| Err(Failure::new(Exit::Unreachable, errors.join("; "))))
    }

    /// Advances past unresponsive nodes with a harmless read. This precedes a write, which may not
    /// be repeatable if it gets no response.
    pub(super) fn find_responding_node(&self, port: Port) {
        if self.nodes.urls.len() > 1 && !self.nodes.is_responding.load(Relaxed) {
            let path = match port {
                Port::Admin => "/readyz",
                // This path is not a route. The 404 is cheap and needs no permission.
                Port::Api => "/v1/ping",
            };
            // If no node responds, the write itself reports why.
            let _ = self.send(port, &RawRequest::get(path));
        }
    }
}

/// Whether the status means that this node is unavailable, so that another may be able to serve the
/// request.
fn is_unavailable(status: StatusCode) -> bool {
    matches!(status.as_u16(), 502..=504)
}

/// Whether the response states that the request was not executed.
fn was_refused(reply: &Reply) -> bool {
    serde_json::from_str::<Problem>(&reply.text)
        .is_ok_and(|problem| matches!(problem.code(), Code::NotServing | Code::NoMajority))
}

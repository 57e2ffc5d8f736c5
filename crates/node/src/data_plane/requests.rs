//! Makes a stop wait for HTTP requests, which need not have a session on this node.

use std::{sync::Arc, time::Duration};

use super::{DataPlane, DrainGuard};
use crate::{OpenSessionError, recent_clients::ActiveClient};

/// How long a forwarded pull may go on after this node has begun to drain. One that takes longer is
/// almost always waiting for messages. Canceling it earlier could lose a response that is on its
/// way.
const FORWARDED_PULL_GRACE: Duration = Duration::from_secs(2);

/// An HTTP request. A stop waits until this is dropped.
pub struct OpenRequest {
    /// Set unless the request is a read.
    _client: Option<ActiveClient>,
    _drain: Option<DrainGuard>,
    _stop: Option<Arc<()>>,
}

impl DataPlane {
    /// Registers a client's HTTP request.
    ///
    /// A read may be a poll of a dashboard or an exporter, so only the last step of a stop waits
    /// for it. Each step waits only for the requests that have begun before it, or else a client
    /// that keeps sending would hold it up.
    pub fn open_request(&self, is_read: bool) -> OpenRequest {
        let context = &self.0;
        let mut request = OpenRequest {
            _client: None,
            _drain: None,
            _stop: None,
        };
        if !context.is_stopping() {
            request._stop = Some(Arc::clone(&context.open_requests));
        }
        if !is_read {
            request._client = Some(context.recent_clients.add());
            if !self.refuses_clients() {
                request._drain = Some(self.drain_guard());
            }
        }
        request
    }

    /// Checks that this node may forward a write to another group. It refuses the same requests as
    /// for its own group, because it could exit before it has the response.
    pub fn may_forward_write(&self, is_pull: bool) -> Result<(), OpenSessionError> {
        if self.0.is_stopping() || (is_pull && self.refuses_clients()) {
            return Err(OpenSessionError::NotServing);
        }
        Ok(())
    }

    /// Whether this node refuses the new jobs of its own clients, for any group.
    pub fn is_in_drain_mode(&self) -> bool {
        self.0.with_sessions(|sessions| sessions.is_in_drain_mode())
    }

    /// Resolves when a forwarded pull that starts now should stop waiting, so that its
    /// client moves to another node.
    pub async fn wait_until_pull_must_end(&self) {
        let mut stopping = self.0.stopping.subscribe();
        let mut drain = self.drain_guard();
        tokio::select! {
            biased;
            () = drain.draining() => {}
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
        drop(drain);
        tokio::time::sleep(FORWARDED_PULL_GRACE).await;
    }

    fn refuses_clients(&self) -> bool {
        // The first test spares a serving node the lock.
        self.0.is_draining() && self.0.with_sessions(|sessions| sessions.refuses_clients)
    }
}

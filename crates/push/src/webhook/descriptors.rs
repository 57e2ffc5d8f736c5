//! Applies the limit on file descriptors to the connections of the HTTP client.

use std::{
    future::poll_fn,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use tower::{BoxError, Layer, Service};
use trellis_limits::has_descriptor_for_webhook;

/// Neither the message nor its receiver causes this error, so it must not use up a retry.
#[derive(Debug, thiserror::Error)]
#[error("too few file descriptors are left: raise the node's limit (ulimit -n)")]
pub(super) struct DescriptorShortage;

/// Makes new connections fail while only reserved descriptors are left. Open ones stay in use.
#[derive(Clone)]
pub(super) struct DescriptorLimit;

impl<S> Layer<S> for DescriptorLimit {
    type Service = LimitedConnector<S>;

    fn layer(&self, connector: S) -> Self::Service {
        LimitedConnector(connector)
    }
}

#[derive(Clone)]
pub(super) struct LimitedConnector<S>(S);

impl<S, R> Service<R> for LimitedConnector<S>
where
    S: Service<R, Error = BoxError>,
    S::Response: 'static,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<S::Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, destination: R) -> Self::Future {
        limit_attempt(Box::pin(self.0.call(destination)))
    }
}

/// Checks at every poll, because an attempt opens its sockets only after the DNS lookup. All
/// attempts of a burst would pass a single check at their start.
fn limit_attempt<T: 'static>(
    mut attempt: BoxFuture<'static, Result<T, BoxError>>,
) -> BoxFuture<'static, Result<T, BoxError>> {
    Box::pin(poll_fn(move |cx| {
        if has_descriptor_for_webhook() {
            attempt.as_mut().poll(cx)
        } else {
            Poll::Ready(Err(BoxError::from(DescriptorShortage)))
        }
    }))
}

//! Follows the rights and the certificate of an open connection.

use std::{future::pending, sync::Arc};

use crate::{
    context::FrontendContext, identity::Identity, node_handle::SessionHandle, socket::Socket,
};

/// Passes changed rights to the session, and returns when the connection must close.
pub(super) async fn follow(
    identity: Option<Arc<Identity>>,
    socket: &Socket,
    session: &impl SessionHandle,
    context: &FrontendContext,
) {
    // Boxing the futures saves their memory in connections that have no credentials.
    let rights = async {
        match &identity {
            Some(identity) => Box::pin(identity.follow(|rights| session.set_rights(rights))).await,
            None => pending().await,
        }
    };
    let expiry = async {
        match socket.client_certificate() {
            Some(certificate) => {
                Box::pin(certificate.expired()).await;
                let reason = format_args!("{certificate} has expired");
                context.expiry_log.record(&reason);
                // The worker can finish its job with a renewed certificate.
                session.expect_interruption();
            }
            None => pending().await,
        }
    };
    tokio::select! {
        biased;
        () = rights => {}
        () = expiry => {}
    }
}

//! Explains a node that waits because it tells its peers a port on which it does not listen.
//!
//! Different ports alone are no mistake, because one may be forwarded to the other. The node
//! therefore calls its own address.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use tracing::warn;

use crate::{ClusterContext, peer_client::anonymous_hello};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Shows the settings to change in the status, until the node answers at its address or serves
/// clients. The latter covers a network that does not route the address back to the node.
pub(crate) async fn check_advertised_port(context: Arc<ClusterContext>) {
    let listen = context.listen;
    let address = &context.address;
    if address.ends_with(&format!(":{}", listen.port())) {
        return;
    }
    let hint = format!(
        "this node listens for peers on {listen} (peer_listen), but tells them {address}, where it does not answer; \
         set peer_address to the address that they must use"
    );
    while !answers_at_own_address(&context).await && !serves_clients(&context) {
        let is_new = context.port_hint.lock().replace(hint.clone()).is_none();
        if is_new {
            warn!("{hint}");
        }
        sleep(PROBE_INTERVAL).await;
    }
    *context.port_hint.lock() = None;
}

async fn answers_at_own_address(context: &ClusterContext) -> bool {
    let call = anonymous_hello(context, &context.address);
    call.await.is_ok_and(|reply| reply.from == context.id().0)
}

fn serves_clients(context: &ClusterContext) -> bool {
    let data_plane = context.data_plane.get();
    data_plane.is_some_and(|data_plane| data_plane.incarnation().is_some())
}

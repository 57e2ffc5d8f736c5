//! Disconnects the idle clients of a slow node.

use std::sync::Arc;

use tokio::time::sleep;
use trellis_consensus::{Consensus, time};

use crate::{context::NodeContext, drain_policy::CHECK_INTERVAL};

/// Closes the dismissed sessions that are idle. A busy one closes right behind a reply.
pub(crate) async fn close_dismissed(context: Arc<NodeContext>, consensus: Consensus) {
    let mut slow_since = context.slow_since.subscribe();
    loop {
        // The state machine stays locked, so that no session gets a job between the check and the
        // close.
        let (has_more, effects) = consensus.with_machine(|machine| {
            let mut sessions = context.sessions.lock();
            let has_more = sessions.close_dismissed(machine, time::now());
            (has_more, sessions.take_effects())
        });
        context.run_effects(effects);
        if has_more {
            sleep(CHECK_INTERVAL).await;
        } else if slow_since.changed().await.is_err() {
            return;
        }
    }
}

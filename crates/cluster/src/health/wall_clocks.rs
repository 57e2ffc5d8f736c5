//! Asks for the wall clocks that the member table lacks, because there is no leader or because a
//! node runs a release before 0.6.0. Every release includes its wall clock in a hello response.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::sleep_until;
use trellis_consensus::{Member, time};

use crate::{ClusterContext, peer_client, timeouts::STATUS_REPORT_AGE_MAX};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Never returns.
pub(crate) async fn poll_wall_clocks(context: Arc<ClusterContext>) {
    let is_reported = |member: &Member| {
        let report = context.member_table.get(member.id);
        report.is_some_and(|(report, age)| report.wall_ms.is_some() && age <= STATUS_REPORT_AGE_MAX)
    };
    loop {
        sleep_until(time::next_tick(POLL_INTERVAL)).await;
        let members = context.membership().members.into_values();
        let unreported = members.filter(|member| member.id != context.id() && !is_reported(member));
        join_all(unreported.map(|member| poll(&context, member))).await;
    }
}

async fn poll(context: &ClusterContext, member: Member) {
    let request = context.hello_request(member.id);
    let call = peer_client::hello(
        &context.peers,
        member.id,
        &member.address,
        POLL_INTERVAL / 2,
        request,
    );
    if let Ok(reply) = call.await
        && reply.from == member.id.0
        && let (Some(clock), Some(data_plane)) = (reply.clock, context.data_plane.get())
    {
        data_plane.on_wall_clock(member.id, clock.wall_ms, Duration::ZERO);
    }
}

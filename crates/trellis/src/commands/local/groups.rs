//! Connects the Raft groups of `trellis local --groups` into one sharded cluster.

use anyhow::anyhow;
use serde_json::json;
use trellis_api::admin::GroupsOverview;
use trellis_cli::client::{Client, Credentials};

use super::ports::Ports;

/// Adds the other groups to the routing table of the first, skipping those that it already lists.
/// `groups` holds the ports of one node of each group.
pub(super) fn connect(groups: &[Ports]) -> anyhow::Result<()> {
    let Some((first, others)) = groups
        .split_first()
        .filter(|(_, others)| !others.is_empty())
    else {
        return Ok(());
    };
    let result = |failure: crate::exit::Failure| anyhow!(failure.message);
    let admin = Client::new(
        &format!("127.0.0.1:{}", first.admin),
        &Credentials::default(),
    )
    .map_err(result)?;
    let response = admin.get("/v1/groups").map_err(result)?;
    let listed: GroupsOverview = response.parse().map_err(result)?;
    for other in others.iter().skip(listed.groups.len().saturating_sub(1)) {
        let address = json!({ "address": format!("127.0.0.1:{}", other.peers) });
        let added = admin.post("/v1/groups", &address);
        added
            .and_then(|result| result.into_result())
            .map_err(result)?;
    }
    Ok(())
}

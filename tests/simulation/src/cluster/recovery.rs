//! The conditions under which a cluster has recovered from its faults.

use std::collections::BTreeMap;

use super::world::World;

/// How long the cluster may take to recover after the faults end. This includes replacing a member
/// that lost its disk.
pub(super) const RECOVERY_TIMEOUT_MS: u64 = 60_000;

pub(super) fn all_ready(world: &mut World) -> bool {
    (0..world.clients.nodes.len()).all(|index| world.hosts[index].is_ready())
}

/// Returns whether the leader reports exactly the initial members, all as voters. The extra node is
/// ignored.
pub(super) fn all_are_voters(world: &World, extra_host: Option<usize>) -> bool {
    let Some(status) = world
        .leader()
        .and_then(|leader| world.hosts[leader].status())
    else {
        return false;
    };
    let is_extra_node =
        |name: &str| extra_host.is_some_and(|extra_host| world.hosts[extra_host].name == name);
    let others = status
        .members
        .iter()
        .filter(|member| !is_extra_node(&member.name));
    let voters: Vec<&String> = others
        .filter(|member| member.voter)
        .map(|member| &member.name)
        .collect();
    let members = status
        .members
        .iter()
        .filter(|member| !is_extra_node(&member.name));
    voters.len() == world.clients.nodes.len()
        && members.count() == voters.len()
        && world
            .clients
            .nodes
            .iter()
            .all(|name| voters.contains(&name))
}

/// Returns whether the initial members of each shard report the same applied index and digest.
pub(super) fn all_converged(world: &mut World) -> bool {
    let mut states = BTreeMap::new();
    world.hosts[..world.clients.nodes.len()].iter().all(|host| {
        let Some(status) = host.status() else {
            return false;
        };
        let state = (status.applied, status.digest.map(|digest| digest.value));
        state.1.is_some()
            && *states
                .entry(&host.initial_members)
                .or_insert_with(|| state.clone())
                == state
    })
}

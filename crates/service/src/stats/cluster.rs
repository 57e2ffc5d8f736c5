//! The nodes of all groups.

use trellis_api::{
    Problem, Request,
    cluster::{Cluster, Group, Member, Memory},
    routes,
};
use trellis_queue::{RoutingRule, RoutingTable};
use trellis_types::GroupId;

use crate::{context::Context, routing::fan_out::GROUP_TIMEOUT};

pub(crate) async fn show(
    cx: &Context<'_>,
    _: Request<routes::ShowCluster>,
) -> Result<Cluster, Problem> {
    let status = cx.local.node()?.cluster().status();
    let memory = Some(Memory {
        used: status.memory_used_bytes,
        allowed: status.memory_allowed_bytes,
    });
    let job_bytes_free = Some(if status.puts_refused {
        0
    } else {
        status.job_bytes_max.saturating_sub(status.job_bytes)
    });
    let members = status.members.into_iter().map(|member| Member {
        name: member.name,
        id: member.node,
        address: member.address,
        leader: member.leader,
        voter: member.voter,
        present: member.present,
        why_absent: member.why_absent,
        activity: member.activity,
        slow: member.slow,
        version: member.version,
        lag: member.lag,
        disk: member.disk,
    });
    let members: Vec<_> = members.collect();
    let mut groups: Vec<_> = cx
        .query_each_group::<Cluster>(GROUP_TIMEOUT)
        .await
        .into_iter()
        .map(|(group, response)| Group {
            group,
            queues: Vec::new(),
            silent: response.is_none(),
            memory: response.as_ref().and_then(|response| response.memory),
            job_bytes_free: response
                .as_ref()
                .and_then(|response| response.job_bytes_free),
            assessment: response
                .as_ref()
                .and_then(|response| response.assessment.clone()),
            leader: response
                .as_ref()
                .and_then(|response| response.leader.clone()),
            members: response
                .map(|response| response.members)
                .unwrap_or_default(),
        })
        .collect();
    if !groups.is_empty()
        && let Some((home, table)) = cx.local.routing()
    {
        groups.push(Group {
            group: home,
            queues: Vec::new(),
            silent: false,
            memory,
            job_bytes_free,
            assessment: Some(status.assessment.clone()),
            leader: status.leader.clone(),
            members: members.clone(),
        });
        groups.sort_by_key(|group| group.group);
        for group in &mut groups {
            group.queues = patterns(&table, group.group);
        }
    }
    let name = match &*cx.local.node()?.data_plane().settings().cluster_name {
        "" => status.cluster.unwrap_or_default().chars().take(8).collect(),
        name => name.to_owned(),
    };
    Ok(Cluster {
        name,
        members,
        memory,
        job_bytes_free,
        assessment: Some(status.assessment),
        groups,
        node: status.name,
        version: status.version,
        ready: status.ready,
        not_ready: status.not_ready,
        leader: status.leader,
    })
}

/// Returns the queue name patterns that are assigned to a group, including those that it shares
/// with other groups.
fn patterns(table: &RoutingTable, group: GroupId) -> Vec<String> {
    let is_assigned = |rule: &&RoutingRule| rule.from.as_ref().unwrap_or(&rule.to).contains(&group);
    let patterns = table.rules().filter(is_assigned);
    patterns.map(|rule| rule.pattern.clone()).collect()
}

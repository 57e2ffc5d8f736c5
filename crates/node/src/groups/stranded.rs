//! Finds *stranded* tubes: those whose jobs or queue lie in a group that does not own them, where
//! no worker looks. A restore leaves them if a tube has changed its owner since the backup.

use trellis_cluster::ClusterContext;
use trellis_queue::TubeCursor;
use trellis_rpc::pb::{StrandedTube, StrandedTubes};
use trellis_types::{GroupId, limits, manual_link};

use super::table::with_machine;

/// How many tubes a message names. It only counts the others.
const NAMED_MAX: usize = 20;

/// Scans all tubes of this group. Returns `None` if this node is starting.
pub(super) async fn find(context: &ClusterContext) -> Option<StrandedTubes> {
    let mut found = StrandedTubes::default();
    let mut next = Some(TubeCursor::default());
    while let Some(start) = next {
        next = with_machine(context, |machine| {
            let table = machine.routing()?;
            let (names, next) = machine.tube_page(start, limits::TUBES_PER_READ);
            for tube in names.iter().filter_map(|name| machine.stranded_tube(name)) {
                if found.named.len() < NAMED_MAX {
                    found.named.push(StrandedTube {
                        name: tube.name.as_str().to_owned(),
                        jobs: tube.jobs,
                        owner: table.owner(&tube.name).0.into(),
                    });
                } else {
                    found.others += 1;
                }
            }
            next
        })?;
        tokio::task::yield_now().await;
    }
    Some(found)
}

/// Names the stranded tubes of `group`, or returns `None` if there are none.
pub(super) fn cause(group: GroupId, tubes: &StrandedTubes) -> Option<String> {
    if tubes.named.is_empty() {
        return None;
    }
    let mut parts = Vec::new();
    for StrandedTube { name, jobs, owner } in &tubes.named {
        parts.push(format!("{name} (jobs: {jobs}, owner: shard {owner})"));
    }
    if tubes.others > 0 {
        parts.push(format!("and {} more", tubes.others));
    }
    Some(format!(
        "shard {group} stores tubes that it does not own, so workers do not get their jobs: {}",
        parts.join(", ")
    ))
}

/// Says how to reach the stranded tubes of `group`.
pub(super) fn next_step(group: GroupId) -> String {
    format!(
        "stop each tube's clients, run `trellis tubes place TUBE --group {group} --force`, finish or delete its \
         jobs, and assign it to its owner again; see {}",
        manual_link("docs/operations/sharding.md#stranded-jobs")
    )
}

/// Joins [`cause`] and [`next_step`].
pub(super) fn describe(group: GroupId, tubes: &StrandedTubes) -> Option<String> {
    cause(group, tubes).map(|cause| format!("{cause}; {}", next_step(group)))
}

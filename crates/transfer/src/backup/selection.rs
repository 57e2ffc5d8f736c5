//! Decides which backups in a directory may stand in for each other.
//!
//! A restore or recovery gives a cluster a new ID, so the backups of one shard can name several
//! clusters. They share a *lineage*: the first cluster from which they all descend.

use trellis_rpc::ClusterId;
use trellis_types::GroupId;

/// Whose backup a file is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) group: GroupId,
    /// [`ClusterId::NONE`] for a file that `trellis import` wrote.
    pub(super) cluster: ClusterId,
    pub(super) lineage: ClusterId,
}

/// Returns the lineage to restore. `owners` is ordered from the newest backup to the oldest. The
/// error describes what the directory contains.
pub(super) fn choose_lineage(
    owners: &[Owner],
    group: Option<GroupId>,
) -> Result<ClusterId, String> {
    // The newest backup gives the shard, because a cluster is shard 0 until it is added to another.
    let mut newest: Vec<Owner> = Vec::new();
    for (index, owner) in owners.iter().enumerate() {
        // A cluster that was restored from an import does not record where it came from.
        let is_old_import = index > 0 && owner.cluster == ClusterId::NONE;
        if !is_old_import && newest.iter().all(|other| other.lineage != owner.lineage) {
            newest.push(*owner);
        }
    }
    let describe = |owners: &[Owner]| {
        let names = owners
            .iter()
            .map(|owner| format!("shard {} of cluster {}", owner.group, owner.cluster));
        names.collect::<Vec<_>>().join(", ")
    };
    let mut candidates = newest.clone();
    candidates.retain(|owner| group.is_none_or(|group| owner.group == group));
    let chosen = match candidates[..] {
        [] => {
            let group = group.unwrap_or_default();
            return Err(format!(
                "no backup of shard {group}, only of {}",
                describe(&newest)
            ));
        }
        [chosen] => chosen,
        [first, ..] => {
            let remedy = if candidates.iter().all(|other| other.group == first.group) {
                "name a file, or move the other clusters' backups away"
            } else {
                "select a shard with --group, or name a file"
            };
            return Err(format!("backups of {}: {remedy}", describe(&candidates)));
        }
    };
    // If two copies have taken turns, both were running, and the newest backup may be that of a
    // test restore.
    let mut older = (owners.iter())
        .filter(|owner| owner.lineage == chosen.lineage)
        .skip_while(|owner| owner.cluster == chosen.cluster);
    match older.next() {
        Some(other) if older.any(|owner| owner.cluster == chosen.cluster) => Err(format!(
            "backups of two copies that ran at the same time, {}: name a file",
            describe(&[chosen, *other])
        )),
        _ => Ok(chosen.lineage),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each backup is its shard, cluster and lineage.
    fn choose(backups: &[(u16, u128, u128)], group: Option<u16>) -> Result<u128, String> {
        let owners = backups.iter().map(|&(group, cluster, lineage)| Owner {
            group: GroupId(group),
            cluster: ClusterId(cluster),
            lineage: ClusterId(lineage),
        });
        choose_lineage(&owners.collect::<Vec<_>>(), group.map(GroupId)).map(|lineage| lineage.0)
    }

    #[test]
    fn a_restored_cluster_finds_its_own_backups() {
        assert_eq!(choose(&[(0, 3, 1), (0, 2, 1), (0, 1, 1)], None), Ok(1));
        assert_eq!(choose(&[(0, 1, 1), (0, 0, 0)], None), Ok(1));
        assert_eq!(choose(&[(1, 1, 1), (0, 1, 1)], None), Ok(1));
    }

    #[test]
    fn another_shard_or_cluster_is_never_chosen() {
        let shards = [(1, 2, 2), (0, 1, 1)];
        assert_eq!(choose(&shards, Some(0)), Ok(1));
        for (backups, group, expected) in [
            (&shards[..], None, "--group"),
            (&shards, Some(2), "no backup of shard 2"),
            (&[(0, 2, 2), (0, 1, 1)], Some(0), "name a file"),
            (&[(0, 2, 1), (0, 1, 1), (0, 2, 1)], None, "at the same time"),
        ] {
            let error = choose(backups, group).expect_err("a refusal");
            assert!(error.contains(expected), "{error}");
        }
    }
}

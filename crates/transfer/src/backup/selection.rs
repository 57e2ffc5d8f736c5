//! Decides which backups in a directory may stand in for each other.
//!
//! A restore or recovery gives a cluster a new ID, so the backups of one shard can name several
//! clusters. They share a *lineage*: the first cluster from which they all descend.

use anyhow::bail;
use trellis_rpc::ClusterId;
use trellis_types::GroupId;

/// The shard and cluster that a backup was taken from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) group: GroupId,
    /// [`ClusterId::NONE`] for a file that `trellis import` wrote.
    pub(super) cluster: ClusterId,
    pub(super) lineage: ClusterId,
}

/// Chooses which backups to restore from, and returns their lineage: the ID of the original
/// cluster, before any restore or recovery. `owners` is ordered from the newest backup to the
/// oldest. If there is no single choice, the error describes what the directory contains.
pub(super) fn choose_lineage(
    owners: &[Owner],
    group: Option<GroupId>,
) -> anyhow::Result<ClusterId> {
    // Among backups that descend from the same cluster, take the shard number from the newest.
    // Older ones may say 0, because a cluster is shard 0 until it joins a sharded cluster.
    let mut newest: Vec<Owner> = Vec::new();
    for (index, owner) in owners.iter().enumerate() {
        // Ignore a file written by `trellis import` unless it is the newest. A cluster restored
        // from it keeps no link to it, so the file would look like an unrelated cluster's backup.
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
            bail!("no backup of shard {group}, only of {}", describe(&newest));
        }
        [chosen] => chosen,
        [first, ..] => {
            let remedy = if candidates.iter().all(|other| other.group == first.group) {
                "name a file, or move the other clusters' backups away"
            } else {
                "select a shard with --group, or name a file"
            };
            bail!("backups of {}: {remedy}", describe(&candidates));
        }
    };
    // If the backups alternate between two cluster IDs, both clusters were running at once. Refuse
    // to choose, because the newest backup may come from a test restore.
    let mut older = (owners.iter())
        .filter(|owner| owner.lineage == chosen.lineage)
        .skip_while(|owner| owner.cluster == chosen.cluster);
    match older.next() {
        Some(other) if older.any(|owner| owner.cluster == chosen.cluster) => bail!(
            "backups of two copies that ran at the same time, {}: name a file",
            describe(&[chosen, *other])
        ),
        _ => Ok(chosen.lineage),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls `choose_lineage` for backups given as (shard, cluster ID, original cluster ID).
    fn choose(backups: &[(u16, u128, u128)], group: Option<u16>) -> Result<u128, String> {
        let owners = backups.iter().map(|&(group, cluster, lineage)| Owner {
            group: GroupId(group),
            cluster: ClusterId(cluster),
            lineage: ClusterId(lineage),
        });
        choose_lineage(&owners.collect::<Vec<_>>(), group.map(GroupId))
            .map(|lineage| lineage.0)
            .map_err(|error| format!("{error:#}"))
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

//! Warns when a backup, which always has one shard, is not the whole cluster.

use std::collections::BTreeSet;

use trellis_queue::RoutingTable;
use trellis_types::{GroupId, TubeName};

/// The command that covers every shard, for messages.
pub(crate) const SAVE_ALL: &str = "`trellis backup save DIR --all-groups`";

/// Returns the shards that a backup of `own` lacks, according to the routing table in it.
pub(crate) fn other_groups(own: GroupId, table: Option<&RoutingTable>) -> Vec<GroupId> {
    // The entry of a removed shard stays in the table, without addresses.
    let mut groups: BTreeSet<GroupId> = (table.iter())
        .flat_map(|table| &table.groups)
        .filter(|entry| !entry.addresses.is_empty())
        .map(|entry| entry.number)
        .collect();
    // Shard 0 always exists, even if a salvaged backup has lost its table.
    groups.insert(GroupId(0));
    groups.remove(&own);
    groups.into_iter().collect()
}

/// Says that the backup `name` lacks the shards `others`, if there are any.
pub(crate) fn partial_warning(name: &str, own: GroupId, others: &[GroupId]) -> Option<String> {
    if others.is_empty() {
        return None;
    }
    Some(format!(
        "warning: {name} covers only shard {own}, not {}. {SAVE_ALL} saves one backup of each shard",
        shard_list(others)
    ))
}

/// Returns the warning for an import or export of `tubes`, or of all tubes if that is empty. There
/// is none if the backup's shard owns every requested tube.
pub(crate) fn transfer_warning(
    name: &str,
    own: GroupId,
    table: Option<&RoutingTable>,
    tubes: &[TubeName],
) -> Option<String> {
    if tubes.is_empty() {
        let warning = partial_warning(name, own, &other_groups(own, table))?;
        return Some(format!("{warning}; transfer each of them"));
    }
    let table = table?;
    let foreign = tubes.iter().find(|tube| table.owner(tube) != own)?;
    let owners: BTreeSet<GroupId> = tubes.iter().map(|tube| table.owner(tube)).collect();
    let others: Vec<GroupId> = owners.into_iter().filter(|owner| *owner != own).collect();
    let warning = partial_warning(name, own, &others)?;
    Some(format!(
        "{warning}; {foreign} is in that of shard {}",
        table.owner(foreign)
    ))
}

/// Formats shard numbers, as in `shard 1` or `shards 1, 2`.
pub(crate) fn shard_list(groups: &[GroupId]) -> String {
    let numbers: Vec<String> = groups.iter().map(ToString::to_string).collect();
    let noun = if groups.len() == 1 { "shard" } else { "shards" };
    format!("{noun} {}", numbers.join(", "))
}

#[cfg(test)]
mod tests {
    use trellis_queue::{GroupEntry, RoutingRule};

    use super::*;

    /// Returns a table of the shards 0 to 2, of which `removed` are gone. Shard 1 owns `far`.
    fn table(removed: &[u16]) -> RoutingTable {
        let entry = |number: u16| GroupEntry {
            number: GroupId(number),
            addresses: vec!["node:1".to_owned(); usize::from(!removed.contains(&number))],
            ..GroupEntry::default()
        };
        let rule = RoutingRule {
            pattern: "far".to_owned(),
            to: vec![GroupId(1)],
            from: None,
        };
        RoutingTable::new(1, (0..3).map(entry).collect(), [rule])
    }

    fn warning(own: u16, table: Option<&RoutingTable>, tubes: &[&str]) -> String {
        let parse = |name: &&str| TubeName::parse(name.as_bytes()).expect("a valid name");
        let tubes: Vec<TubeName> = tubes.iter().map(parse).collect();
        transfer_warning("file", GroupId(own), table, &tubes).unwrap_or_default()
    }

    #[test]
    fn a_complete_transfer_gets_no_warning() {
        assert_eq!(warning(0, None, &[]), "");
        assert_eq!(warning(0, None, &["far"]), "");
        assert_eq!(warning(0, Some(&table(&[1, 2])), &[]), "");
        assert_eq!(warning(1, Some(&table(&[])), &["far"]), "");
    }

    #[test]
    fn the_warning_names_the_shards_that_are_missing() {
        for (text, expected) in [
            (warning(1, Some(&table(&[])), &[]), "1, not shards 0, 2."),
            (warning(0, Some(&table(&[2])), &[]), "0, not shard 1."),
            (warning(2, None, &[]), "2, not shard 0."),
            (
                warning(0, Some(&table(&[])), &["near", "far"]),
                "far is in that of shard 1",
            ),
        ] {
            assert!(text.contains(expected), "{text}");
        }
    }
}

//! Hashes the rows that apply to a whole Raft group, such as its routing table, for the state
//! digest.

use trellis_types::GroupId;

use crate::{
    GroupEntry, IncarnationRow, MetaRow, ReplacedCluster, RetentionPause, RoutingRule,
    RoutingTable,
    machine::hash::RowHasher,
    managed::{Document, DocumentKind, DocumentRow},
};

pub(super) fn meta(row: &MetaRow) -> u64 {
    let MetaRow {
        now,
        next_job,
        next_tube,
        next_sequence,
        total_jobs,
        job_timeouts,
        puts_refused,
        jobs_max,
        job_bytes_max,
        tubes_max,
        watch_names_max,
        feature_level,
        retired,
        fault_sequence,
        health_confirmed,
        first_level_3_job,
        history_bytes_max,
        history_cluster_id,
        retention_pauses,
        default_messages_max,
        replaced_clusters,
        outage_end,
    } = row;
    let mut hash = RowHasher::new(1);
    hash.write_u64(now.0);
    hash.write_u64(*next_job);
    hash.write_u64(*next_tube);
    hash.write_u64(*next_sequence);
    hash.write_u64(*total_jobs);
    hash.write_u64(*job_timeouts);
    hash.write_u64(u64::from(*puts_refused));
    hash.write_u64(*jobs_max);
    hash.write_u64(*job_bytes_max);
    hash.write_u64(*tubes_max);
    hash.write_u64(u64::from(*watch_names_max));
    hash.write_u64(u64::from(*feature_level));
    retired.iter().for_each(|node| hash.write_u64(node.0));
    hash.write_tagged(1, *fault_sequence);
    hash.write_tagged(2, health_confirmed.0);
    hash.write_tagged(3, *first_level_3_job);
    hash.write_tagged_option(4, *history_bytes_max);
    hash.write_tagged(5, *history_cluster_id);
    for RetentionPause { from, until } in retention_pauses {
        hash.write_tagged(6, from.0);
        hash.write_tagged(7, until.0);
    }
    hash.write_tagged(8, *default_messages_max);
    for ReplacedCluster { group, cluster_id } in replaced_clusters {
        hash.write_tagged_option(12, Some(u64::from(group.0)));
        hash.write_words(*cluster_id);
    }
    hash.write_tagged(13, outage_end.0);
    hash.finish()
}

pub(super) fn incarnation(row: &IncarnationRow) -> u64 {
    let IncarnationRow {
        node,
        highest_epoch,
        open,
        last_seq,
        suspended,
        lagging,
        lag_ms,
    } = *row;
    let mut hash = RowHasher::new(4);
    hash.write_u64(node.0);
    hash.write_u64(highest_epoch.0);
    hash.write_u64(open.into());
    hash.write_u64(last_seq);
    hash.write_u64(suspended.into());
    hash.write_tagged(1, lagging.into());
    hash.write_tagged(2, lag_ms);
    hash.finish()
}

pub(super) fn routing(table: &RoutingTable) -> u64 {
    let (version, groups, rules) = table.parts();
    let mut hash = RowHasher::new(13);
    hash.write_u64(version);
    for GroupEntry {
        number,
        cluster_id,
        addresses,
    } in groups
    {
        hash.write_u64(number.0.into());
        hash.write_words(*cluster_id);
        addresses.iter().for_each(|address| hash.write_str(address));
    }
    for RoutingRule { pattern, to, from } in rules {
        hash.write_str(pattern);
        hash_groups(to, &mut hash);
        hash.write_u64(from.is_some().into());
        hash_groups(from.as_deref().unwrap_or_default(), &mut hash);
    }
    hash.finish()
}

fn hash_groups(groups: &[GroupId], hash: &mut RowHasher) {
    hash.write_length(groups.len());
    groups
        .iter()
        .for_each(|group| hash.write_u64(group.0.into()));
}

pub(super) fn document(row: &DocumentRow) -> u64 {
    let DocumentRow { id, document } = row;
    let Document {
        kind,
        name,
        version,
        value,
    } = document;
    let mut hash = RowHasher::new(12);
    hash.write_u64(id.0);
    hash.write_u64(match kind {
        DocumentKind::Token => 1,
        DocumentKind::Schedule => 2,
        DocumentKind::Setting => 3,
        DocumentKind::Pull => 4,
        DocumentKind::Task => 5,
    });
    hash.write_str(name);
    hash.write_u64(*version);
    hash.write_bytes(value);
    hash.finish()
}

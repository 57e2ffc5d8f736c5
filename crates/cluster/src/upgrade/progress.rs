//! Derives the progress of an upgrade from the members' reports.

use trellis_api::admin::UpgradeStatus;
use trellis_queue::FEATURE_LEVEL;

use super::tracker::AUTO_FINISH_DELAY;
use crate::ClusterContext;

/// Returns `None` if no member supports a higher level than the cluster's, or the cluster has no
/// level yet.
pub(crate) fn upgrade_status(context: &ClusterContext) -> Option<UpgradeStatus> {
    let cluster_level = *context.watch_level().borrow();
    let levels = member_levels(context);
    let newest = levels.iter().filter_map(|(_, level)| *level).max()?;
    if cluster_level == 0 || newest <= cluster_level {
        return None;
    }
    let behind = levels.into_iter();
    let behind = behind.filter(|(_, level)| level.is_none_or(|level| level < newest));
    let supported = context.upgrade.supported();
    Some(UpgradeStatus {
        level: newest,
        behind: behind.map(|(member, _)| member).collect(),
        rises_in_s: supported
            .filter(|(level, _)| *level == newest)
            .map(|(_, age)| AUTO_FINISH_DELAY.saturating_sub(age).as_secs()),
    })
}

/// Returns a label for each member, and the highest level that it supports if that is known.
pub(super) fn member_levels(context: &ClusterContext) -> Vec<(String, Option<u32>)> {
    let members = context.membership().members.into_values();
    let levels_by_member = members.map(|member| {
        if member.id == context.id() {
            return (member.name, Some(FEATURE_LEVEL));
        }
        match context.member_table.get(member.id) {
            Some((report, _)) if report.level > 0 => (
                format!("{} ({})", member.name, report.version),
                Some(report.level),
            ),
            _ => (format!("{} (no contact yet)", member.name), None),
        }
    });
    levels_by_member.collect()
}

/// Updates the record of how long all members have supported a higher level.
pub(crate) fn track_supported_level(context: &ClusterContext) {
    let levels = member_levels(context).into_iter().map(|(_, level)| level);
    let common = levels.collect::<Option<Vec<u32>>>();
    let common = common.and_then(|levels| levels.into_iter().min());
    let cluster_level = *context.watch_level().borrow();
    context.upgrade.update(common, cluster_level);
}

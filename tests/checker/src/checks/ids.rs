//! Checks I7: job IDs are unique and increase in commit order.

use std::collections::HashMap;

use trellis_types::JobId;

use crate::{
    Coverage, Finding, Invariant, Run, display,
    history::{Call, Reply},
};

/// Checks that no two puts get the same ID, and that IDs increase within each group.
pub(super) fn check(run: &Run, coverage: &mut Coverage) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut puts = Vec::new();
    let mut puts_by_id: HashMap<u64, usize> = HashMap::new();
    for (index, op) in run.ops.iter().enumerate() {
        if !matches!(op.call, Call::Put { .. }) {
            continue;
        }
        let Some(Reply::Inserted { job }) = op.reply() else {
            continue;
        };
        if let Some(first) = puts_by_id.insert(job.0, index) {
            findings.push(Finding::new(
                run,
                Invariant::I7,
                op.completed_at,
                format!("two puts got the ID {job}"),
                display::format_ops(run, [first, index]),
            ));
        }
        puts.push((index, job.0));
    }
    coverage
        .conditions
        .insert("IDs checked for order".to_owned(), puts.len() as u64);

    for group in run.groups.all() {
        let group_puts = puts.iter().copied();
        let group_puts = group_puts.filter(|(_, id)| JobId(*id).group() == *group);
        findings.extend(check_increasing(run, group_puts.collect()));
    }
    findings
}

/// Checks that a put gets no smaller ID than any put that completed before it was invoked.
fn check_increasing(run: &Run, puts: Vec<(usize, u64)>) -> Option<Finding> {
    // `puts` is in order of invocation. Walk through it and track the largest ID among the puts
    // completed so far.
    let mut by_completion = puts.clone();
    by_completion.sort_by_key(|(index, _)| run.ops[*index].completed_at);
    let mut by_completion = by_completion.into_iter().peekable();
    let mut largest: Option<(usize, u64)> = None;
    for (index, id) in puts {
        while let Some((earlier, earlier_id)) = by_completion
            .next_if(|(earlier, _)| run.ops[*earlier].completed_at < run.ops[index].invoked_at)
        {
            if largest.is_none_or(|(_, id)| id < earlier_id) {
                largest = Some((earlier, earlier_id));
            }
        }
        if let Some((earlier, largest_id)) = largest
            && largest_id > id
        {
            return Some(Finding::new(
                run,
                Invariant::I7,
                run.ops[index].completed_at,
                format!("a later put got the smaller ID {id}, after {largest_id}"),
                display::format_ops(run, [earlier, index]),
            ));
        }
    }
    None
}

//! Repeats the most expensive form of every route, SQS action and beanstalkd command, and checks
//! that other clients do not notice. The load that tests one of them is called an *entry*.

mod beanstalk;
mod caller;
mod data;
mod entry;
mod routes;
mod sqs;

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::{Context, ensure};

use self::caller::Caller;
use self::data::{CLIENTS, DataSet};
use self::entry::Entry;
use super::constrained::{ConstrainedCluster, Observation};
use super::context::{ExperimentContext, ScaleArgs};
use super::verdict::Verdict;
use crate::parallel;

const WORST_ROWS: usize = 5;
/// How long other clients' latency is still measured after the test of one command ends. It is
/// short, because about a hundred commands are tested.
const AFTERMATH: Duration = Duration::from_millis(250);

pub(super) fn estimate_seconds(args: &ScaleArgs) -> f64 {
    let entries = select(&args.entries).map_or(0, |entries| entries.len());
    20.0 * args.jobs_factor + entries as f64 * (args.entry_seconds + 0.5 + args.jobs_factor)
}

pub(super) fn every_command(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    let duration =
        Duration::try_from_secs_f64(context.args.entry_seconds).context("--entry-seconds")?;
    let mut observations = Vec::new();
    let mut reusable = None;
    for (name, entry) in select(&context.args.entries)? {
        let (nodes, data) = reusable.take().map_or_else(|| start(context), Ok)?;
        let mut observation =
            measure(&nodes, &data, &name, &entry, duration).unwrap_or_else(|error| {
                let mut verdict = Verdict::without_target(&name, "not measured");
                verdict.error = Some(format!("{error:#}"));
                Observation {
                    verdict,
                    longest_wait: Duration::ZERO,
                }
            });
        eprintln!("    {}", observation.verdict.row().join(" | "));
        match nodes
            .check_alive()
            .and_then(|()| data::clean_up(&nodes, entry.data))
        {
            Ok(()) => reusable = Some((nodes, data)),
            Err(error) => {
                eprintln!("    replacing the cluster: {error:#}");
                observation
                    .verdict
                    .error
                    .get_or_insert(format!("afterward: {error:#}"));
            }
        }
        observations.push(observation);
    }
    let mut verdicts: Vec<_> = observations.iter().map(|row| row.verdict.clone()).collect();
    verdicts.extend(worst_rows(observations));
    Ok(verdicts)
}

/// Returns the benchmark cases called `names`, or all cases if `names` is empty. Fails if the
/// server has a command that no case tests.
fn select(names: &[String]) -> anyhow::Result<Vec<(String, Entry)>> {
    let mut entries = routes::entries();
    entries.extend(sqs::entries()?);
    entries.extend(beanstalk::entries());
    let known: Vec<_> = entries.iter().map(|(name, _)| name.clone()).collect();
    for name in names {
        ensure!(
            known.contains(name),
            "unknown entry '{name}'; the entries are {}",
            known.join(", ")
        );
    }
    entries.retain(|(name, _)| names.is_empty() || names.contains(name));
    Ok(entries)
}

fn start(context: &ExperimentContext) -> anyhow::Result<(ConstrainedCluster, DataSet)> {
    let nodes = ConstrainedCluster::start(context, "commands", None)?;
    let data =
        DataSet::create(&nodes, context.args.jobs_factor).context("can't create the data")?;
    Ok((nodes, data))
}

fn measure(
    nodes: &ConstrainedCluster,
    data: &DataSet,
    name: &str,
    entry: &Entry,
    duration: Duration,
) -> anyhow::Result<Observation> {
    let subjects = data.prepare(nodes, entry.data)?;
    // Send the commands to the leader, because blocking it delays other clients the most.
    let leader = nodes.cluster.leader()?;
    let callers = parallel::map(0..CLIENTS, |index| {
        Caller::connect(&leader, index, subjects[index % subjects.len()].clone())
    })?;
    nodes.observe(name, AFTERMATH, || entry.repeat(callers, duration))
}

fn worst_rows(mut observations: Vec<Observation>) -> Vec<Verdict> {
    observations.sort_by_key(|row| Reverse(row.longest_wait));
    let (mut names, mut rows) = (Vec::new(), Vec::new());
    for (rank, Observation { verdict, .. }) in (1..=WORST_ROWS).zip(observations) {
        names.push(verdict.description.clone());
        rows.push(Verdict {
            description: format!("worst {rank}: {}", verdict.description),
            ..verdict
        });
    }
    let options = format!("ONLY=commands FACTOR=10 ENTRIES={}", names.join(","));
    rows.push(Verdict::without_target("to repeat the worst", options));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_action_and_command_has_an_entry() {
        let names = ["http:Work", "sqs:GetCallerIdentity", "beanstalk:Quit"].map(String::from);
        assert_eq!(select(&names).unwrap().len(), names.len());
    }

    #[test]
    fn an_unknown_entry_is_an_error() {
        assert!(select(&["http:Unknown".to_owned()]).is_err());
    }
}

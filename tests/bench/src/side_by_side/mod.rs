//! `trellis-bench side-by-side`: starts Trellis on this machine and compares it with beanstalkd,
//! with another build, and with itself on more runtime threads or with shards.

mod cost;
mod delays;
mod deployment;
mod frameworks;
mod options;
mod pairs;
mod patterns;
mod proxy;
mod proxy_delays;
mod scenarios;
mod shards;

pub(crate) use self::options::SideBySideArgs;
use self::options::{Report, Table};
use crate::servers::WorkDir;

/// Measures and prints the selected tables. Returns false if an operation failed.
pub(crate) fn run(args: &SideBySideArgs) -> anyhow::Result<bool> {
    let work_dir = WorkDir::new(&args.comparison.data_dir)?;
    let mut report = Report::new();
    let mut all_succeeded = true;
    for table in args.selected_tables() {
        match table {
            Table::Delays => delays::run(args, &work_dir, &mut report)?,
            Table::Scenarios => all_succeeded &= scenarios::run(args, &work_dir, &mut report)?,
            Table::Frameworks => frameworks::run(args, &work_dir, &mut report)?,
            Table::Proxy => proxy::run(args, &work_dir, &mut report)?,
            Table::ProxyDelays => proxy_delays::run(args, &work_dir, &mut report)?,
            Table::Baseline => cost::compare_builds(args, &work_dir, &mut report)?,
            Table::Runtime => cost::compare_runtimes(args, &work_dir, &mut report)?,
            Table::Shards => shards::run(args, &work_dir, &mut report)?,
        }
        // An error in a later table must not lose these results.
        args.comparison.write_json(&report)?;
    }
    Ok(all_succeeded)
}

//! The proxy table: how much longer the operations of one client take through `trellis proxy`.

use std::collections::BTreeMap;

use super::deployment::Deployment;
use super::frameworks::{DEFAULT_SECONDS, Runner};
use super::options::{Report, SideBySideArgs};
use super::pairs::Pairs;
use super::patterns::Pattern;
use crate::servers::{Server, WorkDir};
use crate::table;

const PATTERNS: [Pattern; 3] = [Pattern::Producer, Pattern::WebRequest, Pattern::Laravel];
const HEADER: [&str; 4] = [
    "Pattern",
    "Direct, µs",
    "Through the proxy, µs",
    "Ratio (range)",
];

/// Measures the selected patterns and prints the table. A failed operation is an error.
pub(super) fn run(
    args: &SideBySideArgs,
    work_dir: &WorkDir,
    report: &mut Report,
) -> anyhow::Result<()> {
    let seconds = args.pair_seconds.unwrap_or(DEFAULT_SECONDS);
    println!(
        "proxy: time per operation of one client on a follower; medians of {} pairs of about {seconds} s",
        args.pairs
    );
    let (program, nodes) = (&args.comparison.trellis, args.comparison.nodes);
    let cluster = Deployment::new(Server::trellis(
        program,
        nodes,
        &work_dir.launcher("trellis")?,
    )?)?;
    let follower = cluster.roles()?.follower().clone();
    let proxy = Server::trellis_proxy(program, &follower, None, &work_dir.launcher("proxy")?)?;

    let (mut cells, mut rows) = (Vec::new(), BTreeMap::new());
    for pattern in PATTERNS
        .into_iter()
        .filter(|pattern| args.selects(pattern.name()))
    {
        let [mut proxied, mut direct] = [(); 2].map(|()| Runner::new(pattern, 1, seconds));
        let pairs = Pairs::measure(
            args.pairs,
            || proxied.measure_rate(&proxy.targets[0]),
            || direct.measure_rate(&follower),
        )?;
        let microseconds = |rate: &f64| 1e6 / rate;
        let [proxied, direct] = pairs.medians(microseconds).map(|time| format!("{time:.0}"));
        cells.push(vec![
            pattern.name().to_owned(),
            direct,
            proxied,
            pairs.format_ratio(microseconds),
        ]);
        rows.insert(pattern.name(), pairs);
    }
    println!("{}", table::format_table(&HEADER, cells.into_iter()));
    report.insert("proxy".to_owned(), serde_json::to_value(rows)?);
    Ok(())
}

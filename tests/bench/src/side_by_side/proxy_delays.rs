//! The table for the proxy in a typical deployment. The proxy is on the client's machine, so only
//! its connections to the node are delayed.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, ensure};

use super::delays::{ROUND_TRIP, measure_delays, start_trellis};
use super::deployment::Deployment;
use super::frameworks::{DEFAULT_SECONDS, Runner};
use super::options::{Report, SideBySideArgs};
use super::pairs::Pairs;
use super::patterns::Pattern;
use crate::servers::{Launcher, Relay, Server, WorkDir, create_certificate, tls_address};
use crate::table;

const HEADER: [&str; 4] = [
    "Pattern and routes",
    "First route",
    "Second route",
    "Ratio of rates (range)",
];

/// The way from a client to a follower.
struct Route<'a> {
    name: &'static str,
    /// Declared before the relay, so that the proxy can still reach its node while it stops.
    proxy: Option<Server>,
    relay: Relay,
    cluster: &'a Deployment,
    follower: String,
}

impl<'a> Route<'a> {
    fn direct(cluster: &'a Deployment) -> anyhow::Result<Self> {
        let follower = cluster.roles()?.follower().clone();
        let relay = Relay::start(std::slice::from_ref(&follower), ROUND_TRIP)?;
        Ok(Self {
            name: "direct",
            proxy: None,
            relay,
            cluster,
            follower,
        })
    }

    fn proxied(
        name: &'static str,
        cluster: &'a Deployment,
        program: &Path,
        tls_dir: Option<&Path>,
        launcher: &Launcher,
    ) -> anyhow::Result<Self> {
        let follower = cluster.roles()?.follower().clone();
        let listener = if tls_dir.is_some() {
            tls_address(&follower)?
        } else {
            follower.clone()
        };
        let relay = Relay::start(&[listener], ROUND_TRIP)?;
        let proxy = Server::trellis_proxy(program, &relay.addresses[0], tls_dir, launcher)?;
        Ok(Self {
            name,
            proxy: Some(proxy),
            relay,
            cluster,
            follower,
        })
    }

    fn measure_rate(&self, runner: &mut Runner) -> anyhow::Result<f64> {
        let target = match &self.proxy {
            Some(proxy) => &proxy.targets[0],
            None => &self.relay.addresses[0],
        };
        let rate = runner.measure_rate(target)?;
        // A client of the leader saves a round trip, which would distort the ratio.
        let roles = self.cluster.roles()?;
        ensure!(
            roles.followers.is_empty() || roles.leader != self.follower,
            "the client's node became the leader"
        );
        Ok(rate)
    }
}

/// Measures the selected rows and prints the table. A failed operation is an error.
pub(super) fn run(
    args: &SideBySideArgs,
    work_dir: &WorkDir,
    report: &mut Report,
) -> anyhow::Result<()> {
    let seconds = args.pair_seconds.unwrap_or(DEFAULT_SECONDS);
    let [round_trip, sync] = measure_delays(args, work_dir)?.map(table::format_micros);
    println!(
        "proxy-delays: time per operation of one client on a follower, with round trips of \
         {round_trip} and syncs of {sync}; TCP's handshake with a node adds {ROUND_TRIP:?}; no \
         delay between client and proxy; medians of {} pairs of about {seconds} s",
        args.pairs
    );
    let program = &args.comparison.trellis;
    let nodes = args.comparison.nodes;
    let certificate = work_dir.launcher("certificate")?;
    create_certificate(&certificate)?;
    let tls_dir = Some(certificate.dir.as_path());
    let cluster = start_trellis(program, nodes, tls_dir, work_dir.launcher("trellis")?)?;
    let direct = Route::direct(&cluster)?;
    let launcher = work_dir.launcher("proxy")?;
    let proxied = Route::proxied("proxy", &cluster, program, None, &launcher)?;
    let launcher = work_dir.launcher("proxy-tls")?;
    let encrypted = Route::proxied("proxy with TLS", &cluster, program, tls_dir, &launcher)?;

    let mut cells = Vec::new();
    let mut rows = BTreeMap::new();
    let mut compare = |pattern: Pattern, first: &Route<'_>, second: &Route<'_>| {
        let name = format!("{} ({} / {})", pattern.name(), first.name, second.name);
        if args.selects(&name) {
            let mut first_runner = Runner::new(pattern, 1, seconds);
            let mut second_runner = Runner::new(pattern, 1, seconds);
            let pairs = Pairs::measure(
                args.pairs,
                || first.measure_rate(&mut first_runner),
                || second.measure_rate(&mut second_runner),
            )
            .with_context(|| name.clone())?;
            cells.push(format_row(&name, &pairs));
            rows.insert(name, pairs);
        }
        anyhow::Ok(())
    };
    // Workers come first, because web requests leave their jobs in the tube.
    compare(Pattern::LaravelThreeQueues, &proxied, &direct)?;
    if let Some(baseline) = &args.baseline {
        let cluster = start_trellis(baseline, nodes, tls_dir, work_dir.launcher("baseline")?)?;
        let launcher = work_dir.launcher("proxy-baseline")?;
        let other_build = Route::proxied("baseline's proxy", &cluster, baseline, None, &launcher)?;
        compare(Pattern::LaravelThreeQueues, &proxied, &other_build)?;
    }
    compare(Pattern::WebRequest, &proxied, &direct)?;
    compare(Pattern::WebRequest, &encrypted, &direct)?;
    println!("{}", table::format_table(&HEADER, cells.into_iter()));
    report.insert("proxy-delays".to_owned(), serde_json::to_value(rows)?);
    Ok(())
}

fn format_row(name: &str, pairs: &Pairs<f64>) -> Vec<String> {
    let [first, second] = pairs.medians(|rate| 1e6 / rate).map(table::format_micros);
    vec![
        name.to_owned(),
        first,
        second,
        pairs.format_ratio(|rate| *rate),
    ]
}

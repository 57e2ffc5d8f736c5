//! Trellis's performance targets, and the checks of the results against them.

use super::load_spec::LoadSpec;
use super::peer::Peer;
use super::result::PeerResult;
use crate::plan::Mix;
use crate::table;

/// For a load and a peer, the target for Trellis's rate as a multiple of the peer's.
const RATE_TARGETS: &[(&str, Peer, f64)] = &[
    ("put:256", Peer::BeanstalkdF0, 10.0),
    ("put:256", Peer::Etcd, 5.0),
    ("put:256", Peer::Redis, 2.0),
    ("put:256", Peer::Rabbitmq, 3.0),
    ("put:256", Peer::NatsAlways, 5.0),
];

/// The target for a node's syncs per 1,000 puts, with 256 connections.
const SYNCS_MAX: f64 = 16.0;
/// The target for the median latency of a delivery to a waiting worker, as a multiple of that of
/// the put.
const DELIVERY_RATIO_MAX: f64 = 1.3;

/// Returns the target for Trellis's rate as a multiple of `peer`'s, if this load has one.
pub(crate) fn rate_target(spec: LoadSpec, peer: Peer) -> Option<f64> {
    let name = spec.to_string();
    RATE_TARGETS
        .iter()
        .find(|(load, other, _)| *load == name && *other == peer)
        .map(|(_, _, target)| *target)
}

/// Returns a line for each target that was measured, which states whether it was met.
pub(crate) fn verdicts(results: &[PeerResult]) -> Vec<String> {
    let mut lines = Vec::new();
    for result in results {
        if let (Some(target), Some(ratio)) = (rate_target(result.spec, result.peer), result.ratio())
        {
            lines.push(format_verdict(
                ratio >= target,
                &format!(
                    "{}: {ratio:.2} × {} (target: at least {target:.1})",
                    result.spec,
                    result.peer.title()
                ),
            ));
        }
    }
    // The remaining targets concern only Trellis. A load may have run with several peers, so use
    // its first successful result.
    let find_result = |name: &str| {
        results
            .iter()
            .find(|candidate| candidate.spec.to_string() == name && candidate.succeeded())
    };
    if let Some(result) = find_result("put:1") {
        let p50 = result.trellis_p50();
        let disk = result.disk.p50_us;
        let target = 2.0 * disk + 1500.0;
        lines.push(format_verdict(
            p50 <= target,
            &format!(
                "put:1: p50 {} (target: at most 2 × fdatasync p50 + 1.5 ms = {})",
                table::format_micros(p50),
                table::format_micros(target)
            ),
        ));
    }
    for result in results
        .iter()
        .filter(|candidate| {
            candidate.spec.mix == Mix::Delivery
                && candidate.spec.connections == 1
                && candidate.succeeded()
        })
        .take(1)
    {
        let (put, delivery) = (result.trellis_put_p50(), result.trellis_p50());
        let ratio = delivery / put;
        lines.push(format_verdict(
            ratio <= DELIVERY_RATIO_MAX,
            &format!(
                "{}: put → delivered p50 {} = {ratio:.2} × put p50 (target: at most {DELIVERY_RATIO_MAX})",
                result.spec,
                table::format_micros(delivery)
            ),
        ));
    }
    if let Some(syncs) =
        find_result("put:256").and_then(|candidate| candidate.trellis_syncs_per_node())
    {
        lines.push(format_verdict(
            syncs <= SYNCS_MAX,
            &format!(
                "put:256: {syncs:.1} fsyncs of a node per 1,000 puts (target: at most {SYNCS_MAX})"
            ),
        ));
    }
    lines
}

fn format_verdict(is_met: bool, description: &str) -> String {
    format!("{} {description}", if is_met { "met   " } else { "MISSED" })
}

//! Measures the CPU time of every remote command and every route at a usual size and at ten times
//! that size, to find costs that grow faster than the data.

mod data;
mod entry;
mod site;

use self::entry::Entry;
use self::site::Site;
use super::context::ExperimentContext;
use super::verdict::Verdict;
use crate::measurement::median;
use crate::table::format_micros;

const SIZES: [usize; 2] = [1, 10];
/// Ten times the data may cost this much more, which allows for sorting and for cache misses.
const RATIO_MAX: f64 = 15.0;
/// A lower cost at the usual size counts as this one, because timers of the nodes cost as much.
const FLOOR_MICROS: f64 = 500.0;
/// An entry is not repeated once it has cost this much. Noise is small beside such a cost.
const REPEAT_BELOW_MICROS: f64 = 500_000.0;

/// Returns a row for each entry, the highest ratio first.
pub(super) fn tenfold(context: &ExperimentContext) -> anyhow::Result<Vec<Verdict>> {
    let entries = entry::select(&context.args.entries)?;
    let mut sites = [
        Site::create(context, SIZES[0])?,
        Site::create(context, SIZES[1])?,
    ];
    let mut rows = Vec::new();
    for entry in entries {
        let mut costs = [Vec::new(), Vec::new()];
        let result = measure(&mut sites, &entry, &mut costs);
        let (ratio, verdict) = judge(entry.line, &costs, result);
        eprintln!("    {}", verdict.row().join(" | "));
        rows.push((ratio, verdict));
    }
    rows.sort_by(|(first, _), (second, _)| second.total_cmp(first));
    let unmeasured = entry::unmeasured()
        .map(|(name, reason)| Verdict::without_target(name, format!("not measured: {reason}")));
    let measured = rows.into_iter().map(|(_, verdict)| verdict);
    Ok(measured.chain(unmeasured).collect())
}

/// Adds the cost of each repetition at each site to `costs`. The sites take turns, so that both
/// have the same share of cold runs, and see the same drift in the machine's speed.
fn measure(sites: &mut [Site; 2], entry: &Entry, costs: &mut [Vec<f64>; 2]) -> anyhow::Result<()> {
    for round in 0..entry.repetitions {
        for (site, costs) in sites.iter_mut().zip(&mut *costs) {
            if round == 0 {
                site.wait_until_quiet()?;
            }
            let (cost, result) = site.measure(entry.line, round)?;
            costs.push(cost);
            result?;
        }
        if costs.iter().flatten().sum::<f64>() > REPEAT_BELOW_MICROS {
            break;
        }
    }
    Ok(())
}

/// Returns the ratio of an entry's costs, and its row. For an unfinished entry, the ratio is a
/// lower bound.
fn judge(line: &str, costs: &[Vec<f64>; 2], result: anyhow::Result<()>) -> (f64, Verdict) {
    let mut ratio = f64::INFINITY;
    let mut verdict = Verdict::without_target(line, "not measured");
    if costs.iter().all(|costs| !costs.is_empty()) {
        let [usual, large] = costs.clone().map(median);
        ratio = large / usual.max(FLOOR_MICROS);
        let [usual, large] = [usual, large].map(format_micros);
        let value = format!("{usual:>9}, then {large:>9}: {ratio:>5.1} times");
        let target = format!("at most {RATIO_MAX} times");
        verdict = Verdict::new(line, value, target, ratio <= RATIO_MAX);
    }
    if let Err(error) = result {
        verdict.error = Some(format!("{error:#}"));
    } else if ratio > RATIO_MAX {
        verdict.error = Some("grows too fast".to_owned());
    }
    (ratio, verdict)
}

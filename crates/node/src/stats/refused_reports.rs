//! The plain tubes for which a worker has reported a failure. A plain tube has no replicated place
//! for this, and disappears when it is empty, so the nodes keep it in memory and pass it on.

use std::collections::{BTreeMap, HashMap};

use trellis_types::{Timestamp, TubeName};

/// How long a tube needs attention after its latest report, in seconds.
const KEPT_S: u64 = 3_600;
/// A further report within this many seconds is not recorded, which limits the calls to peers.
const RESOLUTION_S: u64 = 10;
/// Further tubes are not recorded, so that a client cannot displace the tubes of another.
const TUBES_MAX: usize = 1_000;

/// The cluster time of each tube's latest report.
#[derive(Default)]
pub(crate) struct RefusedReports(BTreeMap<TubeName, Timestamp>);

impl RefusedReports {
    /// Returns whether the report has changed the table.
    pub(crate) fn record(&mut self, tube: &TubeName, at: Timestamp) -> bool {
        let is_new = match self.0.get(tube) {
            Some(earlier) => at.seconds_since(*earlier) >= RESOLUTION_S,
            None => self.0.len() < TUBES_MAX,
        };
        if is_new {
            self.0.insert(tube.clone(), at);
        }
        is_new
    }

    /// Adds the table of another node.
    pub(crate) fn merge(&mut self, reports: &HashMap<String, u64>) {
        for (name, at) in reports {
            if let Ok(tube) = TubeName::parse(name.as_bytes()) {
                self.record(&tube, Timestamp(*at));
            }
        }
    }

    /// Removes the reports that have expired, and those of tubes that are no longer plain.
    pub(crate) fn expire(&mut self, now: Timestamp, is_plain: impl Fn(&TubeName) -> bool) {
        self.0
            .retain(|tube, at| now.seconds_since(*at) < KEPT_S && is_plain(tube));
    }

    pub(crate) fn tubes(&self) -> impl Iterator<Item = &TubeName> {
        self.0.keys()
    }

    pub(crate) fn encode(&self) -> HashMap<String, u64> {
        self.0
            .iter()
            .map(|(tube, at)| (tube.to_string(), at.0))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tube_is_kept_for_an_hour_after_its_latest_report() {
        let tube = TubeName::default_tube();
        let mut reports = RefusedReports::default();
        assert!(reports.record(&tube, Timestamp(0)));
        let outdated = reports.encode();
        assert!(!reports.record(&tube, Timestamp(1_000)));
        assert!(reports.record(&tube, Timestamp(60_000)));
        reports.merge(&outdated);
        for (now, expected) in [(3_659_000, 1), (3_660_000, 0)] {
            reports.expire(Timestamp(now), |_| true);
            assert_eq!(reports.tubes().count(), expected);
        }
    }
}

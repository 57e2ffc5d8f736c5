//! The tubes that a session has polled for jobs. A poll that finds no job writes nothing to the
//! log, so only the session's own node knows of it.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use trellis_types::TubeName;

/// How long a poll is remembered. Worker frameworks sleep for a few seconds between two polls.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);
/// The maximum number of tubes remembered per session. It limits memory and the work for each poll.
const TUBES_MAX: usize = 64;

/// When a session last polled each tube for jobs. The session's watch list does not show all of
/// these tubes, because some workers watch only one tube at a time.
#[derive(Clone, Default)]
pub(crate) struct RecentPolls(BTreeMap<TubeName, Instant>);

impl RecentPolls {
    pub(crate) fn record(&mut self, tubes: &[TubeName], now: Instant) {
        if self.0.len() == TUBES_MAX {
            self.0.retain(|_, at| is_recent(*at, now));
        }
        for tube in tubes.iter().take(TUBES_MAX) {
            if let Some(at) = self.0.get_mut(tube) {
                *at = now;
            } else if self.0.len() < TUBES_MAX {
                self.0.insert(tube.clone(), now);
            }
        }
    }

    pub(crate) fn tubes(&self, now: Instant) -> impl Iterator<Item = &TubeName> {
        self.0
            .iter()
            .filter_map(move |(tube, at)| is_recent(*at, now).then_some(tube))
    }
}

fn is_recent(at: Instant, now: Instant) -> bool {
    now.saturating_duration_since(at) < REMEMBERED_FOR
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_polls_make_room_for_new_ones() {
        let tube = |number: usize| TubeName::parse(number.to_string().as_bytes()).expect("a name");
        let (mut polls, start) = (RecentPolls::default(), trellis_consensus::time::now());
        (0..100).for_each(|number| polls.record(&[tube(number)], start));
        assert_eq!(polls.tubes(start).count(), TUBES_MAX);
        let later = start + REMEMBERED_FOR;
        polls.record(&[tube(99)], later);
        assert!(polls.tubes(later).eq([&tube(99)]));
    }
}

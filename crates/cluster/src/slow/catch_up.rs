//! Tells whether a member that is behind *gains* on the log: whether it receives more than the
//! leader appends (design 18.6).

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use trellis_consensus::SnapshotProgress;

/// The period over which [`CatchUp::is_gaining`] checks whether a lagging member receives entries
/// faster than the leader appends them. The leader does not resign because of such a member's lag.
const SHORT_PERIOD: Duration = Duration::from_secs(2);

/// The period over which [`CatchUp::deserves_log`] measures progress. It is longer than a typical
/// burst of writes.
const LONG_PERIOD: Duration = Duration::from_secs(30);

/// How long the leader retains log entries for a lagging member before it requires the lag to
/// shrink.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// How fast a lagging member must advance through the log, relative to real time, for its delay to
/// count as shrinking. At 125%, it receives in 2 s the entries that the leader appended over 2.5 s.
/// The margin above 100% excludes members that merely keep pace on a saturated leader's link.
const PACE_PERCENT_MIN: u32 = 125;

/// The margin used when the bytes that a member received are compared with the bytes that the
/// leader appended. Log sizes are exact only to a MiB, so a smaller difference may be due to
/// rounding.
const LEAD_BYTES_MIN: u64 = 3 * 512 * 1024;

/// A gap of this length between two samples means that the member was absent.
const ABSENCE_MIN: Duration = Duration::from_secs(1);

/// The positions of the leader and of one member at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) at: Instant,
    /// The last index in the leader's log.
    pub(crate) appended: u64,
    /// The last index in the member's log.
    pub(crate) received: u64,
    /// The size of the entries that the member lacks. It cannot be measured later, because the
    /// leader purges them as the member receives them.
    pub(crate) missing_bytes: u64,
    /// Whether the member lacks an entry that was committed a while ago.
    pub(crate) is_behind: bool,
    /// When the first entry that the member lacks was appended, if the leader still knows.
    pub(crate) missing_since: Option<Instant>,
    pub(crate) needs_snapshot: bool,
    /// Whether the leader is verifying the snapshot that the member needs, before sending it.
    pub(crate) is_verifying: bool,
    /// The member's progress in receiving snapshots.
    pub(crate) snapshot: SnapshotProgress,
}

impl Sample {
    fn snapshot_bytes(&self) -> u64 {
        self.snapshot.received_bytes
    }

    fn is_installing(&self) -> bool {
        self.snapshot.is_installing
    }

    /// Whether the member may be busy with a snapshot, in a way that the leader cannot measure.
    fn has_hidden_progress(&self) -> bool {
        self.is_verifying || self.is_installing()
    }
}

/// Returns the approximate size of the leader's log after an index.
pub(crate) type BytesAfter<'a> = &'a dyn Fn(u64) -> u64;

/// Returns the approximate size of the entries after `from` and up to `to` that are still in the
/// log.
pub(crate) fn bytes_between(from: u64, to: u64, bytes_after: BytesAfter<'_>) -> u64 {
    bytes_after(from).saturating_sub(bytes_after(to))
}

/// Whether a member needs a snapshot. `received` is from its last heartbeat. The log is purged up
/// to the `matched` index, which can be newer.
pub(crate) fn lacks_purged_entry(received: u64, matched: Option<u64>, purged: Option<u64>) -> bool {
    let position = received.max(matched.unwrap_or_default());
    purged.is_some_and(|purged| position < purged)
}

/// The progress of one member.
#[derive(Debug)]
pub(crate) struct CatchUp {
    latest: Sample,
    /// The samples of the last [`LONG_PERIOD`], oldest first. Only the latest is kept while the
    /// member is up to date, or while its snapshot is being verified or installed.
    samples: VecDeque<Sample>,
    advanced_at: Instant,
    /// When the member last returned from an absence. See [`ABSENCE_MIN`].
    returned_at: Option<Instant>,
    /// Whether the member has received a snapshot since it fell behind.
    had_snapshot: bool,
}

impl CatchUp {
    pub(crate) fn new(first: Sample) -> Self {
        Self {
            latest: first,
            samples: VecDeque::new(),
            advanced_at: first.at,
            returned_at: None,
            had_snapshot: false,
        }
    }

    pub(crate) fn record(&mut self, sample: Sample) {
        let previous = std::mem::replace(&mut self.latest, sample);
        let has_new_entries = sample.received != previous.received;
        let has_returned = sample.at > previous.at + ABSENCE_MIN;
        if has_returned {
            self.returned_at = Some(sample.at);
        }
        if has_new_entries
            || has_returned
            || previous.received >= previous.appended
            || sample.snapshot_bytes() != previous.snapshot_bytes()
            || sample.has_hidden_progress()
        {
            self.advanced_at = sample.at;
        }
        let has_installed = previous.needs_snapshot && (has_new_entries || !sample.needs_snapshot);
        self.had_snapshot = sample.is_behind && (self.had_snapshot || has_installed);

        if !sample.is_behind || sample.is_verifying || sample.is_installing() {
            self.samples.clear();
        }
        self.samples.push_back(sample);
        let is_old = |oldest: &mut Sample| oldest.at + LONG_PERIOD < sample.at;
        while self.samples.pop_front_if(is_old).is_some() {}
    }

    pub(crate) fn sampled_at(&self) -> Instant {
        self.latest.at
    }

    /// How long the member has been waiting for missing entries or a snapshot without any progress.
    pub(crate) fn blocked_for(&self) -> Duration {
        self.latest.at - self.advanced_at
    }

    /// Whether the member is behind, but receives entries faster than the leader appends them. This
    /// is assumed for a member that has just become reachable again, because replication takes a
    /// moment to resume.
    pub(crate) fn is_gaining(&self, bytes_after: BytesAfter<'_>) -> bool {
        let has_just_returned = self
            .returned_at
            .is_some_and(|at| self.latest.at < at + SHORT_PERIOD);
        self.latest.is_behind
            && (has_just_returned
                || self.latest.has_hidden_progress()
                || (self.has_gained(SHORT_PERIOD, bytes_after)
                    && self.has_own_bandwidth(bytes_after)))
    }

    /// Whether the member catches up fast enough to rule out a saturated network link at the
    /// leader. Such a link also slows incoming writes, so the member's lag could shrink only
    /// because the leader appends less.
    fn has_own_bandwidth(&self, bytes_after: BytesAfter<'_>) -> bool {
        let (start, end) = (self.first_within(SHORT_PERIOD), &self.latest);
        let (Some(from), Some(to), false) =
            (start.missing_since, end.missing_since, start.needs_snapshot)
        else {
            return true;
        };
        let delay_shrinks =
            to.saturating_duration_since(from) * 100 >= (end.at - start.at) * PACE_PERCENT_MIN;
        // Also compare byte counts. While the member receives entries that were written in a burst,
        // its lag in seconds grows even on a fast link.
        let leads_by_far = self.log_bytes_received_since(start, bytes_after)
            > 2 * bytes_between(start.appended, end.appended, bytes_after) + LEAD_BYTES_MIN;
        delay_shrinks || leads_by_far
    }

    /// Whether the member is behind, and can be expected to catch up if the log is kept for it.
    pub(crate) fn deserves_log(&self, bytes_after: BytesAfter<'_>) -> bool {
        let is_in_grace = self
            .samples
            .front()
            .is_none_or(|first| self.latest.at < first.at + GRACE_PERIOD);
        self.latest.is_behind && (is_in_grace || self.has_gained(LONG_PERIOD, bytes_after))
    }

    /// Returns why the member does not catch up, or `None` if it does or is not behind.
    pub(crate) fn failure(&self, bytes_after: BytesAfter<'_>) -> Option<&'static str> {
        let latest = &self.latest;
        if self.had_snapshot && latest.needs_snapshot && !latest.is_installing() {
            Some(
                "it needs another snapshot, because the leader could not keep the log after the last one",
            )
        } else if latest.is_behind
            && !latest.has_hidden_progress()
            && !self.deserves_log(bytes_after)
        {
            Some(if self.blocked_for() > GRACE_PERIOD / 2 {
                "it receives no entries"
            } else {
                "it receives less than the cluster writes"
            })
        } else {
            None
        }
    }

    fn first_within(&self, period: Duration) -> &Sample {
        let position = self
            .samples
            .partition_point(|sample| sample.at + period < self.latest.at);
        self.samples.get(position).unwrap_or(&self.latest)
    }

    fn has_gained(&self, period: Duration, bytes_after: BytesAfter<'_>) -> bool {
        let (start, end) = (self.first_within(period), &self.latest);
        let snapshot_bytes = end.snapshot_bytes().saturating_sub(start.snapshot_bytes());
        // Sizes are exact only to a MiB, so the number of entries breaks a tie.
        let received = (
            self.log_bytes_received_since(start, bytes_after) + snapshot_bytes,
            end.received.saturating_sub(start.received),
        );
        let appended = (
            bytes_between(start.appended, end.appended, bytes_after),
            end.appended.saturating_sub(start.appended),
        );
        received > appended
    }

    fn log_bytes_received_since(&self, start: &Sample, bytes_after: BytesAfter<'_>) -> u64 {
        let end = &self.latest;
        // A purge that overtakes the member also lowers `missing_bytes`, but is not progress.
        if end.needs_snapshot || end.received == start.received {
            return 0;
        }
        let appended = bytes_between(start.appended, end.appended, bytes_after);
        (start.missing_bytes + appended).saturating_sub(end.missing_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY_BYTES: u64 = 1_000;

    fn bytes_after(index: u64) -> u64 {
        (1_000_000 - index) * ENTRY_BYTES
    }

    fn far_behind(needs_snapshot: bool) -> CatchUp {
        CatchUp::new(Sample {
            at: Instant::now(),
            appended: 100_000,
            received: 0,
            missing_bytes: 100_000 * ENTRY_BYTES,
            is_behind: true,
            missing_since: None,
            needs_snapshot,
            is_verifying: false,
            snapshot: SnapshotProgress::default(),
        })
    }

    /// Records ten samples per second. Before each, the leader appends ten entries.
    fn run(member: &mut CatchUp, seconds: u32, advance: impl Fn(&mut Sample)) {
        for _ in 0..seconds * 10 {
            let mut sample = member.latest;
            sample.at += Duration::from_millis(100);
            sample.appended += 10;
            advance(&mut sample);
            sample.missing_bytes = bytes_between(sample.received, sample.appended, &bytes_after);
            member.record(sample);
        }
    }

    fn download(entries: u64) -> impl Fn(&mut Sample) {
        move |sample| sample.snapshot.received_bytes += entries * ENTRY_BYTES
    }

    fn assert_catches_up(member: &CatchUp, expected: bool) {
        assert_eq!(member.is_gaining(&bytes_after), expected);
        assert_eq!(member.deserves_log(&bytes_after), expected);
        assert_eq!(member.failure(&bytes_after).is_none(), expected);
    }

    #[test]
    fn a_member_catches_up_if_it_receives_more_than_the_leader_appends() {
        for (entries, expected) in [(9, false), (11, true)] {
            let (mut from_log, mut from_snapshot) = (far_behind(false), far_behind(true));
            run(&mut from_log, 60, |sample| sample.received += entries);
            run(&mut from_snapshot, 60, download(entries));
            for member in [from_log, from_snapshot] {
                assert_catches_up(&member, expected);
                assert_eq!(member.blocked_for(), Duration::ZERO);
            }
        }
    }

    #[test]
    fn received_entries_count_after_they_are_purged() {
        for (entries, expected) in [(9, false), (11, true)] {
            let mut member = far_behind(false);
            run(&mut member, 60, |sample| sample.received += entries);
            let after_purge = |index: u64| bytes_after(index.max(member.latest.received));
            assert_eq!(member.is_gaining(&after_purge), expected);
            assert_eq!(member.deserves_log(&after_purge), expected);
        }
    }

    #[test]
    fn the_log_is_kept_through_an_interruption_and_a_long_install() {
        let mut member = far_behind(true);
        run(&mut member, 30, download(30));
        run(&mut member, 5, |_| {});
        assert_eq!(member.blocked_for(), Duration::from_secs(5));
        assert!(member.deserves_log(&bytes_after) && !member.is_gaining(&bytes_after));
        run(&mut member, 120, |sample| {
            sample.snapshot.is_installing = true
        });
        assert_catches_up(&member, true);
    }

    #[test]
    fn a_member_that_returns_has_two_seconds_to_start_gaining() {
        let mut member = far_behind(false);
        member.record(Sample {
            at: member.sampled_at() + Duration::from_secs(4),
            ..member.latest
        });
        run(&mut member, 1, |_| {});
        assert!(member.is_gaining(&bytes_after));
        run(&mut member, 1, |_| {});
        assert!(!member.is_gaining(&bytes_after));
        assert_eq!(member.blocked_for(), Duration::from_secs(2));
    }

    #[test]
    fn a_member_does_not_gain_merely_because_writes_have_slowed_down() {
        // Every 100 ms, the member receives `entries` entries, which the leader appended over a
        // period of `appended_in_ms`.
        for (entries, appended_in_ms, expected) in [
            (20, 15, false),
            (20, 100, false),
            (20, 200, true),
            (500, 15, true),
        ] {
            let mut member = far_behind(false);
            run(&mut member, 5, |sample| {
                sample.received += entries;
                *sample.missing_since.get_or_insert(sample.at) +=
                    Duration::from_millis(appended_in_ms);
            });
            assert_eq!(member.is_gaining(&bytes_after), expected);
            assert!(member.deserves_log(&bytes_after));
        }
    }

    #[test]
    fn a_purge_of_acknowledged_entries_requires_no_snapshot() {
        assert!(!lacks_purged_entry(90, Some(100), Some(100)));
        assert!(lacks_purged_entry(90, Some(99), Some(100)));
        // A new leader has no matched index yet.
        assert!(!lacks_purged_entry(100, None, Some(100)));
        assert!(lacks_purged_entry(99, None, Some(100)));
        assert!(!lacks_purged_entry(0, None, None));
    }

    #[test]
    fn a_second_snapshot_in_a_row_is_reported() {
        let mut member = far_behind(true);
        run(&mut member, 5, download(30));
        run(&mut member, 1, |sample| sample.received = 90_000);
        run(&mut member, 5, download(30));
        let failure = member.failure(&bytes_after);
        assert!(failure.is_some_and(|reason| reason.contains("another snapshot")));
    }
}

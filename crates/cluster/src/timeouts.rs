//! The timeouts by which nodes judge whether a leader or a member is live, and how long they wait
//! for a change.
//!
//! They are ordered, and the assertions at the end of this file keep them so:
//!
//! - A follower suspects a silent leader first, in a fast election. The leader then stops
//!   considering itself valid, before its followers stop considering it active.
//! - A member whose reports are missing is first contacted. Its last report then stops showing that
//!   it is live, first for promotions and log retention, and later for the status. Its disk space
//!   remains valid the longest.
//! - A leadership transfer, or one wait for a drain, fits within a membership change, because a
//!   removal includes them.
//!
//! The node lease, after which an unreachable node loses its sessions, is a setting of the data
//! plane.

use std::time::Duration;

/// After this time without contact, three heartbeats by default, a follower agrees in a fast
/// election that the leader is gone.
pub(crate) const LEADER_SILENCE_THRESHOLD: Duration = Duration::from_millis(300);

/// A leader is valid only if a majority has acknowledged it within this time (design 7.5).
pub(crate) const QUORUM_ACK_AGE_MAX: Duration = Duration::from_secs(1);

/// A follower considers its leader active if they have been in contact within this time.
pub(crate) const LEADER_CONTACT_AGE_MAX: Duration = Duration::from_millis(1_500);

/// The leader suspends an incarnation whose latest answered ping is older than this (design 7.4).
pub const LIVE_AGE_MAX: Duration = Duration::from_millis(1_500);

/// How often a node reports. This determines how recent the progress in hello responses is.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// A member is missing if its latest report is older than this, which is two report intervals.
pub(crate) const MISSING_REPORT_AGE: Duration = Duration::from_secs(1);

/// A report is evidence that its member is live for this long.
pub(crate) const LIVE_REPORT_AGE_MAX: Duration = Duration::from_millis(1_500);

/// A member takes part in replication if its latest report or Raft acknowledgement is at most this
/// old. The status also uses this to decide whether a report is recent.
pub(crate) const STATUS_REPORT_AGE_MAX: Duration = Duration::from_secs(2);

/// How long a voter's report of its disk space remains valid. This is longer than a new leader
/// takes to receive all reports.
pub(crate) const DISK_REPORT_AGE_MAX: Duration = Duration::from_secs(5);

/// How long the leader waits for a leadership transfer, or for a member's response.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a leader waits after a failed leadership transfer before it starts another. Each
/// attempt stops all writes and begins a new term. With frequent attempts, no term would last long
/// enough for a faulty leader to resign.
pub(crate) const TRANSFER_RETRY_DELAY: Duration = Duration::from_secs(4);

/// How long a member that is being removed waits for its drain before it responds to the leader.
pub(crate) const DRAIN_WAIT: Duration = Duration::from_secs(5);

/// How long a node waits for a change to commit, or for the leader's response to a forwarded
/// request.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long load balancers may take to notice that this node is not ready. Once a draining node
/// that has peers starts to disconnect its clients, it accepts new ones for at most this long.
pub const LOAD_BALANCER_DELAY: Duration = Duration::from_secs(5);

const _: () = {
    assert!(LEADER_SILENCE_THRESHOLD.as_millis() < QUORUM_ACK_AGE_MAX.as_millis());
    assert!(QUORUM_ACK_AGE_MAX.as_millis() < LEADER_CONTACT_AGE_MAX.as_millis());
    assert!(REPORT_INTERVAL.as_millis() < MISSING_REPORT_AGE.as_millis());
    assert!(MISSING_REPORT_AGE.as_millis() < LIVE_REPORT_AGE_MAX.as_millis());
    assert!(LIVE_REPORT_AGE_MAX.as_millis() < STATUS_REPORT_AGE_MAX.as_millis());
    assert!(STATUS_REPORT_AGE_MAX.as_millis() < DISK_REPORT_AGE_MAX.as_millis());
    assert!(DRAIN_WAIT.as_millis() + TRANSFER_TIMEOUT.as_millis() < CHANGE_TIMEOUT.as_millis());
};

//! The rules by which a draining node disconnects its clients.
//!
//! The node *refuses* reserves: it does not execute them, and it withholds their `TIMED_OUT`,
//! because the client would only retry. It closes a connection once the client has no reserved job
//! and has been quiet for a while. A client that has a job, or has pipelined more commands, must be
//! able to continue, so its reserve does get a reply. Plain sessions and routers share these rules.

use std::time::{Duration, Instant};

use trellis_queue::Command;
use trellis_types::{ConnectionId, Seconds};
use trellis_wire::beanstalk::Request;

use crate::{SessionReply, SessionRequest};

/// The interval at which the rules are applied.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a connection must be idle before it is closed. This exceeds the usual gap between `use`
/// and `put`, or between a `delete` and the next command.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_secs(2);

/// How long after the start of a drain the first connection is closed. Symfony and Pheanstalk
/// reconnect only once, so load balancers must have noticed by then. Workers get no jobs meanwhile,
/// which is why this is shorter than the time for which the node accepts new connections.
const FIRST_CLOSE_DELAY: Duration = Duration::from_secs(3);

/// How long a drain waits for a pause of the clients that have no job. A producer that never pauses
/// is disconnected in the end anyway, so a longer wait would only slow down a rolling upgrade.
const PAUSE_WAIT_MAX: Duration = Duration::from_secs(30);

/// The longest delay of the reply to a refused reserve. The delay keeps a client that retries from
/// spinning.
const REPLY_DELAY_MAX: Duration = Duration::from_secs(1);

/// Connections are closed at about this interval, so that they do not all reconnect at once.
const SPREAD_PER_CONNECTION: Duration = Duration::from_millis(1);
const SPREAD_MAX: Duration = Duration::from_secs(8);

/// A drain in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientDrain {
    pub(crate) started_at: Instant,
    /// The period over which idle connections are closed.
    spread: Duration,
}

/// What the drain needs to know about one connection.
pub(crate) struct ConnectionActivity<'a> {
    pub(crate) id: ConnectionId,
    /// The oldest unanswered request, if it is a reserve whose reply is withheld.
    pub(crate) refused_reserve: Option<&'a SessionRequest>,
    /// The number of unanswered requests, including that reserve.
    pub(crate) unanswered: usize,
    pub(crate) has_jobs: bool,
    pub(crate) quiet_since: Instant,
}

/// What to do with a connection.
#[derive(Debug)]
pub(crate) enum DrainAction {
    Wait,
    /// Send this reply to the refused reserve.
    Reply(SessionReply),
    Close,
}

impl ClientDrain {
    pub(crate) fn new(started_at: Instant, connections: usize) -> Self {
        let connections = u32::try_from(connections).unwrap_or(u32::MAX);
        let spread = SPREAD_PER_CONNECTION
            .saturating_mul(connections)
            .min(SPREAD_MAX);
        Self { started_at, spread }
    }

    /// Returns whether the drain still waits for open connections, if a client last had a job at
    /// `last_job_at`.
    pub(crate) fn waits_for_connections(&self, last_job_at: Instant, now: Instant) -> bool {
        now < (self.started_at + PAUSE_WAIT_MAX).max(last_job_at + QUIET_PERIOD)
    }

    /// Returns a connection's fixed position within the spread, from the low byte of its ID.
    pub(crate) fn turn_of(&self, id: ConnectionId) -> Instant {
        self.started_at + self.spread * u32::from(id.0 as u8) / u32::from(u8::MAX)
    }

    pub(crate) fn next_action(
        &self,
        activity: &ConnectionActivity<'_>,
        now: Instant,
    ) -> DrainAction {
        let quiet_for = now.saturating_duration_since(activity.quiet_since);
        let refused = activity.refused_reserve;
        if !activity.has_jobs && activity.unanswered == usize::from(refused.is_some()) {
            let is_its_turn = now >= self.turn_of(activity.id) + FIRST_CLOSE_DELAY;
            return if quiet_for >= QUIET_PERIOD && is_its_turn {
                DrainAction::Close
            } else {
                DrainAction::Wait
            };
        }
        match refused.and_then(refused_reserve_reply) {
            Some((reply, delay)) if quiet_for >= delay => DrainAction::Reply(reply),
            _ => DrainAction::Wait,
        }
    }
}

/// Returns the reply to a refused reserve, and its delay. A pull without a timeout gets none,
/// because its caller can cancel it.
pub(crate) fn refused_reserve_reply(request: &SessionRequest) -> Option<(SessionReply, Duration)> {
    let timed_out = |Seconds(timeout)| {
        let delay = Duration::from_secs(timeout.into()).min(REPLY_DELAY_MAX);
        (SessionReply::TimedOut, delay)
    };
    match (request, request.as_beanstalk()) {
        (_, Some(Request::ReserveWithTimeout(timeout))) => Some(timed_out(*timeout)),
        // `reserve` cannot time out. `DEADLINE_SOON` asks the client to finish the jobs that it
        // has.
        (_, Some(Request::Reserve)) => Some((SessionReply::DeadlineSoon, REPLY_DELAY_MAX)),
        (SessionRequest::Command(command), _) => match &**command {
            Command::Pull(pull) => pull.wait.map(timed_out),
            _ => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the action, `ms` after the drain began, for a connection that has been quiet since
    /// then.
    fn action_after(
        reserve: Option<Request>,
        unanswered: usize,
        has_jobs: bool,
        ms: u64,
    ) -> String {
        let start = Instant::now();
        let request = reserve.map(SessionRequest::from);
        let activity = ConnectionActivity {
            id: ConnectionId(1),
            refused_reserve: request.as_ref(),
            unanswered,
            has_jobs,
            quiet_since: start,
        };
        let action =
            ClientDrain::new(start, 1).next_action(&activity, start + Duration::from_millis(ms));
        format!("{action:?}")
    }

    #[test]
    fn closes_only_quiet_connections_without_jobs_or_commands() {
        assert_eq!(action_after(None, 0, false, 2_999), "Wait");
        assert_eq!(action_after(None, 0, false, 3_001), "Close");
        assert_eq!(
            action_after(Some(Request::Reserve), 1, false, 3_001),
            "Close"
        );
        assert_eq!(action_after(None, 1, false, 60_000), "Wait");
        assert_eq!(action_after(None, 0, true, 60_000), "Wait");
    }

    #[test]
    fn replies_to_a_reserve_if_the_client_has_other_work() {
        let timed = |seconds| Some(Request::ReserveWithTimeout(Seconds(seconds)));
        assert_eq!(action_after(timed(0), 1, true, 0), "Reply(TimedOut)");
        assert_eq!(action_after(timed(30), 1, true, 999), "Wait");
        assert_eq!(action_after(timed(30), 2, false, 1_000), "Reply(TimedOut)");
        assert_eq!(
            action_after(Some(Request::Reserve), 1, true, 1_000),
            "Reply(DeadlineSoon)"
        );
    }

    #[test]
    fn only_a_job_prolongs_the_wait_beyond_30_seconds() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let waits =
            |last_job, now| ClientDrain::new(start, 1).waits_for_connections(at(last_job), at(now));
        assert_eq!(
            [waits(0, 29), waits(0, 30), waits(100, 101), waits(100, 102)],
            [true, false, true, false]
        );
    }

    #[test]
    fn spreads_the_closing_of_many_connections() {
        let start = Instant::now();
        let drain = ClientDrain::new(start, 10_000);
        let closed_after = |seconds| {
            let actions = (0..10_000).map(|id| {
                let activity = ConnectionActivity {
                    id: ConnectionId(id),
                    refused_reserve: None,
                    unanswered: 0,
                    has_jobs: false,
                    quiet_since: start,
                };
                drain.next_action(&activity, start + Duration::from_secs(seconds))
            });
            actions
                .filter(|action| matches!(action, DrainAction::Close))
                .count()
        };
        assert!((4_500..5_500).contains(&closed_after(7)));
        assert_eq!(closed_after(11), 10_000);
    }
}

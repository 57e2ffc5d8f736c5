//! What a session does while the proxy shuts down.
//!
//! While the proxy is *stopping*, it refuses reserves as a draining node does, and passes on all
//! other commands. Once no client has a job, and recent producers have had a few seconds, it is
//! *closing*, and disconnects each client between two commands. Idle workers stay connected until
//! then, because they would only reconnect.
//!
//! If a service manager can keep the client's socket, the proxy instead *hands it over* to its next
//! process, with the commands that restore the session.

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;
use trellis_types::Seconds;
use trellis_wire::beanstalk::{Reply, Request, client::encode_request, proxy::ProxyMessage};

use super::{CommandKind, Link, RefusedReserve, Session};

/// A closing proxy disconnects a producer after it has been idle for this long, and at the latest
/// this long after closing began. This exceeds the usual gap between `use` and `put`.
pub(super) const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// Takes the place of [`QUIET_PERIOD`] for a handover. There may be no next process, so even that
/// waits for the put after a `use`. The rest of the quiet period is for a command in progress.
pub(super) const HANDOVER_QUIET_PERIOD: Duration = Duration::from_millis(300);

/// The delay of the reply to a refused reserve, which keeps a worker that retries from spinning.
const REPLY_DELAY: Duration = Duration::from_secs(1);

impl Session {
    pub(crate) fn on_stopping(&mut self) {
        self.shutdown.is_stopping = true;
    }

    pub(crate) fn on_closing(&mut self, can_hand_over: bool, now: Instant) {
        self.shutdown.closing_since = Some(now);
        self.shutdown.can_hand_over = can_hand_over;
    }

    /// Returns the argument for [`Self::take_over`] if the session has ended for a handover.
    pub(crate) fn handover(&self) -> Option<String> {
        self.shutdown.handover.clone()
    }

    /// Continues a session of the previous process. `commands` are separated by commas, which no
    /// tube name contains. Only a `reserve` among them is the client's own.
    pub(crate) fn take_over(&mut self, commands: &str) {
        for command in commands.split_terminator(',') {
            self.requests.feed(format!("{command}\r\n").as_bytes());
            self.hidden_replies += usize::from(command != "reserve");
        }
    }

    /// Ends the session, and leaves the client's next command unread.
    fn hand_over(&mut self) {
        let mut requests = self.client.restoring_requests();
        match self.shutdown.refused {
            Some(reserve) if reserve.has_timeout => Reply::TimedOut.encode(&mut self.to_client),
            Some(_) => requests.push(Request::Reserve),
            None => {}
        }
        let mut commands = BytesMut::new();
        for request in &requests {
            encode_request(request, &mut commands);
        }
        self.shutdown.handover = Some(String::from_utf8_lossy(&commands).replace("\r\n", ","));
        self.drop_client();
    }

    /// Returns whether the client has a job, or has asked a node for one.
    pub(crate) fn is_working(&self) -> bool {
        self.client.has_jobs() || self.pipeline.ends_with_reserve()
    }

    /// Returns whether the client has sent a put.
    pub(crate) fn is_producer(&self) -> bool {
        self.client.is_producer
    }

    pub(super) fn refuse_reserve(&mut self, request: &Request, now: Instant) {
        let is_poll = *request == Request::ReserveWithTimeout(Seconds(0));
        self.shutdown.refused = Some(RefusedReserve {
            has_timeout: *request != Request::Reserve,
            reply_at: if is_poll { now } else { now + REPLY_DELAY },
        });
    }

    /// Returns when a closing proxy disconnects this client.
    pub(super) fn disconnect_at(&self) -> Option<Instant> {
        self.quiet_at(QUIET_PERIOD)
    }

    /// Returns from when a closing proxy hands this client over.
    pub(super) fn hand_over_at(&self) -> Option<Instant> {
        self.quiet_at(HANDOVER_QUIET_PERIOD)
            .filter(|_| self.shutdown.can_hand_over && self.result.is_none() && !self.has_hung_up())
    }

    fn quiet_at(&self, period: Duration) -> Option<Instant> {
        let since = self
            .shutdown
            .closing_since
            .filter(|_| !self.client.has_jobs())?;
        Some(match self.shutdown.refused {
            Some(_) => since,
            None => since.min(self.active_at) + period,
        })
    }

    /// Tells the node of the stop, answers a refused reserve, or disconnects the client.
    pub(super) fn advance_shutdown(&mut self, now: Instant) {
        // This goes out at the start of the stop, because a supervisor may kill the proxy later.
        if self.shutdown.is_stopping
            && self.is_working()
            && !matches!(self.link, Link::Ending | Link::Spare)
            && !std::mem::replace(&mut self.shutdown.has_told_node, true)
        {
            // It also ends a blocked reserve. A job may already be on its way, and the client must
            // then receive it.
            ProxyMessage::Stopping.encode(&mut self.to_node);
        }
        let is_idle =
            self.pipeline.is_empty() && self.next.is_none() && self.requests.is_between_commands();
        if is_idle && self.hand_over_at().is_some_and(|at| at <= now) {
            return self.hand_over();
        }
        if self.pipeline.is_empty() && self.disconnect_at().is_some_and(|at| at <= now) {
            return self.drop_client();
        }
        let reply = match self.shutdown.refused {
            Some(_) if self.has_hung_up() => Reply::TimedOut,
            Some(reserve) if now < reserve.reply_at => return,
            Some(reserve) if reserve.has_timeout => Reply::TimedOut,
            // `reserve` cannot time out. `DEADLINE_SOON` asks the client to finish its jobs.
            Some(_) if self.client.has_jobs() || self.next.is_some() => Reply::DeadlineSoon,
            _ => return,
        };
        self.shutdown.refused = None;
        if !self.is_client_lost() {
            reply.encode(&mut self.to_client);
        }
    }

    /// Returns whether the next command may be sent, or refused if it is a reserve.
    pub(super) fn shutdown_admits_next(&mut self, now: Instant) -> bool {
        if !self.shutdown.is_stopping {
            return true;
        }
        self.advance_shutdown(now);
        let next = self.next.as_ref();
        // The reply to a refused reserve must follow all earlier replies.
        let is_reserve = next.is_some_and(|next| next.kind() == CommandKind::Reserve);
        self.shutdown.refused.is_none()
            && (self.pipeline.is_empty() || !is_reserve)
            && self.disconnect_at().is_none_or(|at| now < at)
    }
}

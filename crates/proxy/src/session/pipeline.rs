//! The commands that have been sent to a node and have no reply yet.
//!
//! Invariants:
//! - Every command except the last is a [`CommandKind::PipelinedWrite`]. The cluster records the
//!   replies to those, so the commands that must be repeated are a suffix, and none of them has a
//!   later command that was executed.
//! - Writes are numbered from 1, without gaps.

use std::collections::VecDeque;

use bytes::BytesMut;
use tokio::time::Instant;
use trellis_types::{Seconds, Timestamp, WriteNumber, limits};
use trellis_wire::beanstalk::{
    ProtocolError, Request, StatsCounter,
    client::encode_request,
    proxy::{Heartbeat, ProxyMessage},
};

/// No further command is sent while the unanswered puts have this many bytes. They are kept so that
/// they can be repeated.
const UNANSWERED_BYTES_MAX: usize = 256 * 1024;

/// A client's command.
#[derive(Debug)]
pub(super) enum Command {
    Valid(Request),
    Invalid(ProtocolError, Option<StatsCounter>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandKind {
    /// A write whose reply the cluster always records, so that other commands may follow it at
    /// once.
    PipelinedWrite,
    /// A reserve that is not for a particular job. It can block.
    Reserve,
    /// `reserve-job`, `kick` or `pause-tube`.
    OtherWrite,
    /// A command that changes no job, and can therefore be repeated.
    Read,
    Quit,
}

impl Command {
    pub(super) fn kind(&self) -> CommandKind {
        let Self::Valid(request) = self else {
            return CommandKind::Read;
        };
        // There is no wildcard arm, so that adding a command causes a compile error here.
        match request {
            Request::Put { .. }
            | Request::Delete(_)
            | Request::Release { .. }
            | Request::Bury { .. }
            | Request::Touch(_)
            | Request::KickJob(_) => CommandKind::PipelinedWrite,
            Request::Reserve | Request::ReserveWithTimeout(_) => CommandKind::Reserve,
            Request::ReserveJob(_) | Request::Kick { .. } | Request::PauseTube { .. } => {
                CommandKind::OtherWrite
            }
            Request::Use(_)
            | Request::Watch(_)
            | Request::Ignore(_)
            | Request::Peek(_)
            | Request::PeekReady
            | Request::PeekDelayed
            | Request::PeekBuried
            | Request::StatsJob(_)
            | Request::StatsTube(_)
            | Request::Stats
            | Request::ListTubes
            | Request::ListTubesWatched
            | Request::ListTubeUsed => CommandKind::Read,
            Request::Quit => CommandKind::Quit,
        }
    }

    fn body_bytes(&self) -> usize {
        match self {
            Self::Valid(Request::Put { body, .. }) => body.len(),
            _ => 0,
        }
    }
}

struct Sent {
    command: Command,
    /// The number of a write.
    number: Option<u64>,
    /// The latest heartbeat before the first attempt. If the cluster has been sharded since, the
    /// routing version is that of the first attempt after that.
    heartbeat: Heartbeat,
    first_sent_at: Instant,
}

#[derive(Default)]
pub(super) struct Pipeline {
    unanswered: VecDeque<Sent>,
    unanswered_bytes: usize,
    /// The number of writes that have been answered.
    answered_writes: u64,
    /// The number of writes that have been sent.
    sent_writes: u64,
}

impl Pipeline {
    pub(super) fn is_empty(&self) -> bool {
        self.unanswered.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.unanswered.len()
    }

    /// Returns whether the cluster may have a record of the session.
    pub(super) fn has_sent_writes(&self) -> bool {
        self.sent_writes > 0
    }

    /// Returns the number of the first write that has no reply.
    pub(super) fn first_unanswered(&self) -> u64 {
        self.answered_writes + 1
    }

    pub(super) fn ends_with_reserve(&self) -> bool {
        let last = self.unanswered.back();
        last.is_some_and(|sent| sent.command.kind() == CommandKind::Reserve)
    }

    /// Returns whether the only unanswered command is a reserve.
    fn is_reserving(&self) -> bool {
        let first = self.unanswered.front();
        first.is_some_and(|sent| sent.command.kind() == CommandKind::Reserve)
    }

    /// Returns the time that the oldest unanswered write carries, unless that is a reserve.
    pub(super) fn oldest_write_time(&self) -> Option<Timestamp> {
        let first = self.unanswered.front()?;
        (first.number.is_some() && !self.is_reserving()).then_some(first.heartbeat.time)
    }

    /// Returns whether another command may be sent now.
    pub(super) fn has_room(&self) -> bool {
        let last = self.unanswered.back();
        last.is_none_or(|last| last.command.kind() == CommandKind::PipelinedWrite)
            && self.unanswered.len() < limits::RESUMABLE_REPLIES_MAX
            && self.unanswered_bytes < UNANSWERED_BYTES_MAX
    }

    /// Appends a command to `out`, and keeps it until it is answered.
    pub(super) fn send(
        &mut self,
        command: Command,
        heartbeat: Heartbeat,
        now: Instant,
        out: &mut BytesMut,
    ) {
        let is_write = command.kind() != CommandKind::Read;
        self.sent_writes += u64::from(is_write);
        self.unanswered_bytes += command.body_bytes();
        let sent = Sent {
            command,
            number: is_write.then_some(self.sent_writes),
            heartbeat,
            first_sent_at: now,
        };
        sent.encode(self.first_unanswered(), false, now, out);
        self.unanswered.push_back(sent);
    }

    /// Appends all unanswered commands to `out` again, for a node whose routing table has this
    /// version.
    pub(super) fn repeat(&mut self, routing_version: u64, now: Instant, out: &mut BytesMut) {
        let first_unanswered = self.first_unanswered();
        for sent in &mut self.unanswered {
            // A node without a routing table cannot have passed the command to another group.
            let was_routed = sent.heartbeat.routing_version != 0;
            if !was_routed {
                sent.heartbeat.routing_version = routing_version;
            }
            sent.encode(first_unanswered, was_routed, now, out);
        }
    }

    /// Removes the oldest command, whose reply has arrived.
    pub(super) fn pop(&mut self) -> Option<Command> {
        let sent = self.unanswered.pop_front()?;
        self.answered_writes += u64::from(sent.number.is_some());
        self.unanswered_bytes -= sent.command.body_bytes();
        if self.unanswered.is_empty() {
            self.unanswered.shrink_to(4);
        }
        Some(sent.command)
    }
}

impl Sent {
    fn encode(&self, first_unanswered: u64, is_repeated: bool, now: Instant, out: &mut BytesMut) {
        if let Some(number) = self.number {
            let Heartbeat {
                time,
                routing_version,
            } = self.heartbeat;
            let write = WriteNumber {
                number,
                first_unanswered,
                time,
            };
            ProxyMessage::Write {
                write,
                routing_version,
                is_repeated,
            }
            .encode(out);
        }
        match self.command {
            Command::Valid(Request::ReserveWithTimeout(Seconds(timeout))) => {
                // The elapsed time is rounded down, so that the reserve does not end early.
                let waited =
                    u32::try_from((now - self.first_sent_at).as_secs()).unwrap_or(u32::MAX);
                let remaining = Seconds(timeout.saturating_sub(waited));
                encode_request(&Request::ReserveWithTimeout(remaining), out);
            }
            Command::Valid(ref request) => encode_request(request, out),
            Command::Invalid(error, counter) => {
                ProxyMessage::Invalid { error, counter }.encode(out)
            }
        }
    }
}

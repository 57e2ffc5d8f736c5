//! The kernel's state of one socket: its buffer, its flags and the tasks that wait for it.

use std::task::{Context, Waker};

use bytes::BytesMut;

use super::packet::HostId;

pub(super) const READ: usize = 0;
pub(super) const WRITE: usize = 1;
pub(super) const HUNG_UP: usize = 2;
pub(super) const BROKEN: usize = 3;

/// The state of one end of a connection.
pub(super) struct SocketState {
    pub(super) host: HostId,
    /// Whether a process has this socket open.
    pub(super) open: bool,
    /// Whether this side has shut down writing.
    pub(super) write_closed: bool,
    pub(super) received: BytesMut,
    /// The number of bytes that have been sent to this side and have not arrived.
    pub(super) bytes_in_flight: usize,
    /// The arrival time of the latest ordered packet to this side. Later ones do not arrive before
    /// it.
    pub(super) last_arrival_ms: u64,
    /// Whether the peer's FIN has arrived, so that no more data will follow.
    pub(super) fin_received: bool,
    pub(super) reset_received: bool,
    /// The waiting tasks, indexed by `READ`, `WRITE`, `HUNG_UP` and `BROKEN`.
    pub(super) wakers: [Option<Waker>; 4],
}

impl SocketState {
    pub(super) fn new(host: HostId) -> Self {
        Self {
            host,
            open: false,
            write_closed: false,
            received: BytesMut::new(),
            bytes_in_flight: 0,
            last_arrival_ms: 0,
            fin_received: false,
            reset_received: false,
            wakers: Default::default(),
        }
    }

    /// Moves the wakers in the slots `which` to `woken`. The caller wakes them after unlocking the
    /// network.
    pub(super) fn wake(&mut self, which: &[usize], woken: &mut Vec<Waker>) {
        for which in which {
            woken.extend(self.wakers[*which].take());
        }
    }

    pub(super) fn register_waker(&mut self, slot: usize, context: &Context<'_>) {
        self.wakers[slot] = Some(context.waker().clone());
    }
}

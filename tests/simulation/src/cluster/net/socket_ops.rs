//! The socket operations of the simulated network: read, write, shutdown and readiness.

use std::{
    io,
    task::{Context, Poll},
};

use bytes::{Bytes, BytesMut};

use super::{
    Net, Notifications, TcpConnection, WINDOW_BYTES,
    packet::{PacketKind, TcpConnectionId},
    reset_error,
    socket_state::{BROKEN, HUNG_UP, READ, WRITE},
};

impl Net {
    pub(super) fn read(
        &self,
        connection: TcpConnectionId,
        side: usize,
        max: usize,
        buffer: &mut BytesMut,
    ) -> io::Result<usize> {
        let mut notifications = Notifications::default();
        let count = {
            let mut state = self.0.lock();
            let Some(connection) = state.connections.get_mut(&connection) else {
                return Err(reset_error());
            };
            let socket = &mut connection.sides[side];
            if socket.reset_received {
                return Err(reset_error());
            }
            if socket.received.is_empty() {
                return if socket.fin_received {
                    Ok(0)
                } else {
                    Err(io::ErrorKind::WouldBlock.into())
                };
            }
            let count = socket.received.len().min(max);
            buffer.extend_from_slice(&socket.received.split_to(count));
            connection.sides[1 - side].wake(&[WRITE], &mut notifications.wakers);
            count
        };
        notifications.deliver(self);
        Ok(count)
    }

    pub(super) fn write(
        &self,
        id: TcpConnectionId,
        side: usize,
        bytes: &[u8],
    ) -> io::Result<usize> {
        let mut state = self.0.lock();
        let Some(connection) = state.connections.get_mut(&id) else {
            return Err(reset_error());
        };
        let (from, is_reset) = (
            connection.sides[side].host,
            connection.sides[side].reset_received,
        );
        if is_reset || connection.sides[side].write_closed {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let peer = &mut connection.sides[1 - side];
        let free_bytes = WINDOW_BYTES.saturating_sub(peer.bytes_in_flight + peer.received.len());
        let count = free_bytes.min(bytes.len());
        if count == 0 && !bytes.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let to = peer.host;
        if state.hosts.get(&from).is_some_and(|host| host.muted) {
            return Ok(count);
        }
        if let Some(connection) = state.connections.get_mut(&id) {
            connection.sides[1 - side].bytes_in_flight += count;
        }
        let bytes = Bytes::copy_from_slice(&bytes[..count]);
        state.send_from_process(from, to, id, PacketKind::Data(1 - side, bytes));
        Ok(count)
    }

    pub(super) fn shutdown_write(&self, id: TcpConnectionId, side: usize) {
        let mut state = self.0.lock();
        let Some(connection) = state.connections.get_mut(&id) else {
            return;
        };
        if std::mem::replace(&mut connection.sides[side].write_closed, true) {
            return;
        }
        let (from, to) = (connection.sides[side].host, connection.sides[1 - side].host);
        state.send_from_process(from, to, id, PacketKind::Fin(1 - side));
    }

    pub(super) fn close(&self, id: TcpConnectionId, side: usize) {
        self.shutdown_write(id, side);
        let mut state = self.0.lock();
        if let Some(connection) = state.connections.get_mut(&id) {
            connection.sides[side].open = false;
            connection.sides[side].received.clear();
            connection.sides[side].wakers = Default::default();
        }
    }

    /// Returns the result of `ready` if it has one, and otherwise registers the waker in `slot`.
    /// Returns `if_closed` if the connection no longer exists.
    fn poll<T>(
        &self,
        connection: TcpConnectionId,
        side: usize,
        slot: usize,
        context: &Context<'_>,
        if_closed: T,
        ready: impl FnOnce(&TcpConnection) -> Option<T>,
    ) -> Poll<T> {
        let mut state = self.0.lock();
        let Some(connection) = state.connections.get_mut(&connection) else {
            return Poll::Ready(if_closed);
        };
        match ready(connection) {
            Some(value) => Poll::Ready(value),
            None => {
                connection.sides[side].register_waker(slot, context);
                Poll::Pending
            }
        }
    }

    pub(super) fn poll_readable(
        &self,
        connection: TcpConnectionId,
        side: usize,
        context: &Context<'_>,
    ) -> Poll<()> {
        self.poll(connection, side, READ, context, (), |connection| {
            let side = &connection.sides[side];
            (side.reset_received || side.fin_received || !side.received.is_empty()).then_some(())
        })
    }

    pub(super) fn poll_writable(
        &self,
        connection: TcpConnectionId,
        side: usize,
        context: &Context<'_>,
    ) -> Poll<()> {
        self.poll(connection, side, WRITE, context, (), |connection| {
            let peer = &connection.sides[1 - side];
            let has_space = peer.bytes_in_flight + peer.received.len() < WINDOW_BYTES;
            (connection.sides[side].reset_received || has_space).then_some(())
        })
    }

    /// Waits for the peer's FIN or a reset. The result is true for a reset.
    pub(super) fn poll_hung_up(
        &self,
        connection: TcpConnectionId,
        side: usize,
        context: &Context<'_>,
    ) -> Poll<bool> {
        self.poll(connection, side, HUNG_UP, context, true, |connection| {
            let side = &connection.sides[side];
            (side.reset_received || side.fin_received).then_some(side.reset_received)
        })
    }

    pub(super) fn poll_broken(
        &self,
        connection: TcpConnectionId,
        side: usize,
        context: &Context<'_>,
    ) -> Poll<()> {
        self.poll(connection, side, BROKEN, context, (), |connection| {
            connection.sides[side].reset_received.then_some(())
        })
    }
}

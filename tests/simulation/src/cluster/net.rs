//! A simulated TCP network.
//!
//! Each write becomes a packet, which the link delays by a random time of at least one millisecond.
//! The bytes of a connection arrive in order, and packet loss appears only as delay. A cut link
//! holds data until it is healed, and drops handshakes and resets. The kernel of a powered host
//! resets the connections of a killed process, while a host without power does not respond at all.
//! Bandwidth is unlimited, except at a [`Bottleneck`].
//!
//! One mutex protects all state. Wakers and new sockets are handed out only after it is released,
//! because dropping a socket locks it again.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    task::Waker,
};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::sync::{mpsc, oneshot};

use self::{
    bottleneck::Bottleneck,
    link::Link,
    packet::{Packet, PacketKind, TcpConnectionId},
    socket_state::{BROKEN, HUNG_UP, READ, SocketState, WRITE},
};
pub(super) use self::{
    bottleneck::{Capacity, Direction},
    link::LinkQuality,
    packet::HostId,
    socket::frontend_stream,
};

mod bottleneck;
mod link;
mod packet;
mod socket;
mod socket_ops;
mod socket_state;

/// The host on which all clients run.
pub(super) const CLIENT_HOST: HostId = 1_000;
pub(super) const CLIENT_HOST_NAME: &str = "clients";

/// The maximum number of bytes that are sent but unread in one direction of a connection. It stands
/// for the socket buffers.
const WINDOW_BYTES: usize = 512 * 1024;

/// A port on which a host can listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Port {
    /// gRPC between nodes.
    Peers,
    /// The beanstalkd protocol.
    Clients,
    /// The HTTP API.
    Api,
}

/// A handle to the network, which also keeps the simulated time in milliseconds. Clones share the
/// network.
#[derive(Clone)]
pub(super) struct Net(Arc<Mutex<NetState>>);

/// One end of a simulated TCP connection. Dropping it closes that end.
pub(super) struct Socket {
    net: Net,
    connection: TcpConnectionId,
    /// 0 for the end that connected, and 1 for the end that accepted.
    side: usize,
}

impl Socket {
    fn new(net: Net, connection: TcpConnectionId, side: usize) -> Self {
        Self {
            net,
            connection,
            side,
        }
    }
}

struct NetState {
    now: u64,
    random: StdRng,
    seq: u64,
    /// The packets by arrival time. The second part of the key is `seq`, which orders simultaneous
    /// arrivals.
    in_flight: BTreeMap<(u64, u64), Packet>,
    hosts: BTreeMap<HostId, HostState>,
    names: BTreeMap<String, HostId>,
    links: BTreeMap<(HostId, HostId), Link>,
    bottlenecks: BTreeMap<(HostId, Direction), Bottleneck>,
    connections: BTreeMap<TcpConnectionId, TcpConnection>,
    next_connection_id: TcpConnectionId,
    /// The number of packets that have reached a cut link or a congested bottleneck. It shows that
    /// such a fault took effect.
    blocked_packets: u64,
}

#[derive(Default)]
struct HostState {
    /// Whether the host has power, so that its kernel responds to packets.
    powered: bool,
    /// Whether the packets that the process sends are dropped. Set when it fail-stops or exits.
    muted: bool,
    /// Whether the host fails to resolve names. It still accepts connections.
    has_no_dns: bool,
    listeners: BTreeMap<Port, mpsc::UnboundedSender<Socket>>,
}

struct TcpConnection {
    port: Port,
    /// Receives the result of the handshake. `None` once that has been sent.
    connecting: Option<oneshot::Sender<io::Result<Socket>>>,
    /// The socket of the host that connected, then that of the host that accepted.
    sides: [SocketState; 2],
}

/// The wakeups and new sockets to deliver after the network's mutex is released.
#[derive(Default)]
struct Notifications {
    wakers: Vec<Waker>,
    accepted: Vec<(mpsc::UnboundedSender<Socket>, TcpConnectionId)>,
    connected: Vec<(
        oneshot::Sender<io::Result<Socket>>,
        io::Result<TcpConnectionId>,
    )>,
}

impl Notifications {
    fn deliver(self, net: &Net) {
        for waker in self.wakers {
            waker.wake();
        }
        for (listener, connection) in self.accepted {
            // If the listener has been dropped, the socket is dropped too, which closes it.
            drop(listener.send(Socket::new(net.clone(), connection, 1)));
        }
        for (caller, result) in self.connected {
            let socket = result.map(|connection| Socket::new(net.clone(), connection, 0));
            drop(caller.send(socket));
        }
    }
}

fn reset_error() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

impl NetState {
    fn link(&mut self, from: HostId, to: HostId) -> &mut Link {
        self.links.entry((from, to)).or_default()
    }

    /// Sends a packet with the link's random delay, unless the host is powered off or muted.
    fn send_from_process(
        &mut self,
        from: HostId,
        to: HostId,
        connection: TcpConnectionId,
        kind: PacketKind,
    ) {
        let host = self.hosts.entry(from).or_default();
        if !host.powered || host.muted {
            return;
        }
        self.send_from_kernel(from, to, connection, kind);
    }

    fn send_from_kernel(
        &mut self,
        from: HostId,
        to: HostId,
        connection: TcpConnectionId,
        kind: PacketKind,
    ) {
        let quality = self.link(from, to).quality;
        let mut arrival_ms = self.now + quality.delay_ms(&mut self.random);
        let ordered_side = match kind {
            PacketKind::Data(side, _) | PacketKind::Fin(side) => Some(side),
            // The server's first bytes must not overtake the SYN-ACK, or the client would reset the
            // connection.
            PacketKind::SynAck => Some(0),
            _ => None,
        };
        if let Some(side) = ordered_side
            && let Some(connection) = self.connections.get_mut(&connection)
        {
            let side = &mut connection.sides[side];
            arrival_ms = arrival_ms.max(side.last_arrival_ms);
            side.last_arrival_ms = arrival_ms;
        }
        self.schedule(
            arrival_ms,
            Packet {
                from,
                to,
                connection,
                kind,
            },
        );
    }

    fn schedule(&mut self, arrival_ms: u64, packet: Packet) {
        self.seq += 1;
        self.in_flight.insert((arrival_ms, self.seq), packet);
    }

    /// Queues `packet` at the first bandwidth-limited link in `path`. If there is no such link, or
    /// the packet is not data between cluster nodes, it is delivered at once.
    fn forward(&mut self, packet: Packet, path: &[Direction], notifications: &mut Notifications) {
        let connection = self.connections.get(&packet.connection);
        let is_peer_data = matches!(packet.kind, PacketKind::Data(..) | PacketKind::Fin(_))
            && connection.is_some_and(|connection| connection.port == Port::Peers);
        for direction in path.iter().filter(|_| is_peer_data) {
            let host = match direction {
                Direction::Out => packet.from,
                Direction::In => packet.to,
            };
            if let Some(bottleneck) = self.bottlenecks.get_mut(&(host, *direction)) {
                self.blocked_packets += u64::from(bottleneck.is_congested(self.now));
                return bottleneck.push(self.now, packet);
            }
        }
        self.arrive(packet, notifications);
    }

    /// Forwards the packets that leave the bottlenecks in this millisecond.
    fn transmit(&mut self, notifications: &mut Notifications) {
        let connections = &self.connections;
        // The kernel discards what it has queued for a connection that was reset.
        let is_reset = |id| {
            let connection = connections.get(&id);
            connection
                .is_none_or(|connection| connection.sides.iter().any(|side| side.reset_received))
        };
        let passed: Vec<_> = (self.bottlenecks.iter_mut())
            .map(|((_, direction), bottleneck)| (*direction, bottleneck.transmit(is_reset)))
            .collect();
        for (direction, packets) in passed {
            for packet in packets {
                self.forward(packet, direction.rest_of_path(), notifications);
            }
        }
    }

    fn arrive(&mut self, packet: Packet, notifications: &mut Notifications) {
        let Packet {
            from,
            to,
            connection: id,
            kind,
        } = packet.clone();
        if self.link(from, to).cut {
            self.blocked_packets += 1;
            // TCP retransmits data and FINs until the link is healed. Handshake packets and resets
            // are lost.
            if matches!(kind, PacketKind::Data(..) | PacketKind::Fin(_)) {
                self.link(from, to).held.push(packet);
            }
            return;
        }
        if !self.hosts.entry(to).or_default().powered {
            if let (PacketKind::Data(side, bytes), Some(connection)) =
                (&kind, self.connections.get_mut(&id))
            {
                connection.sides[*side].bytes_in_flight -= bytes.len();
            }
            return;
        }
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        match kind {
            PacketKind::Syn => {
                let listener = self
                    .hosts
                    .get(&to)
                    .and_then(|host| host.listeners.get(&connection.port));
                match listener {
                    Some(listener) if !listener.is_closed() => {
                        notifications.accepted.push((listener.clone(), id));
                        connection.sides[1].open = true;
                        self.send_from_kernel(to, from, id, PacketKind::SynAck);
                    }
                    _ => self.send_from_kernel(to, from, id, PacketKind::Refused),
                }
            }
            PacketKind::SynAck => {
                connection.sides[0].open = true;
                if let Some(caller) = connection.connecting.take() {
                    notifications.connected.push((caller, Ok(id)));
                }
            }
            PacketKind::Refused => {
                if let Some(caller) = connection.connecting.take() {
                    let refused = io::ErrorKind::ConnectionRefused.into();
                    notifications.connected.push((caller, Err(refused)));
                }
                self.connections.remove(&id);
            }
            PacketKind::Data(to_side, bytes) => {
                let side = &mut connection.sides[to_side];
                side.bytes_in_flight -= bytes.len();
                if side.open {
                    side.received.extend_from_slice(&bytes);
                    side.wake(&[READ], &mut notifications.wakers);
                } else {
                    self.send_from_kernel(to, from, id, PacketKind::Reset(1 - to_side));
                }
            }
            PacketKind::Fin(to_side) => {
                let side = &mut connection.sides[to_side];
                side.fin_received = true;
                side.wake(&[READ, HUNG_UP], &mut notifications.wakers);
            }
            PacketKind::Reset(to_side) => {
                let side = &mut connection.sides[to_side];
                side.reset_received = true;
                side.wake(&[READ, WRITE, HUNG_UP, BROKEN], &mut notifications.wakers);
            }
        }
    }

    /// Removes the connections whose handshake has ended, whose sockets are both closed, and that
    /// have no data in flight.
    fn remove_closed_connections(&mut self) {
        self.connections.retain(|_, connection| {
            connection.connecting.is_some()
                || connection
                    .sides
                    .iter()
                    .any(|side| side.open || side.bytes_in_flight > 0)
        });
    }
}

impl Net {
    /// Creates a network without hosts.
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(NetState {
            now: 0,
            random: StdRng::seed_from_u64(seed ^ 0x6e65_7477_6f72_6b00),
            seq: 0,
            in_flight: BTreeMap::new(),
            hosts: BTreeMap::new(),
            names: BTreeMap::new(),
            links: BTreeMap::new(),
            bottlenecks: BTreeMap::new(),
            connections: BTreeMap::new(),
            next_connection_id: 1,
            blocked_packets: 0,
        })))
    }

    pub(super) fn now(&self) -> u64 {
        self.0.lock().now
    }

    /// Returns the number of packets that have reached a cut link or a congested bottleneck so far.
    pub(super) fn blocked_packets(&self) -> u64 {
        self.0.lock().blocked_packets
    }

    /// Advances the simulated time to `now` and delivers the packets that are due.
    pub(super) fn advance(&self, now: u64) {
        let mut notifications = Notifications::default();
        {
            let mut state = self.0.lock();
            state.now = now;
            while let Some(first) = state.in_flight.first_entry() {
                if first.key().0 > now {
                    break;
                }
                let packet = first.remove();
                state.forward(packet, &[Direction::Out, Direction::In], &mut notifications);
            }
            state.transmit(&mut notifications);
            if now.is_multiple_of(1_000) {
                state.remove_closed_connections();
            }
        }
        notifications.deliver(self);
    }

    /// Powers on and unmutes a host, and registers its name.
    pub(super) fn power_on(&self, host: HostId, name: &str) {
        let mut state = self.0.lock();
        let host_state = state.hosts.entry(host).or_default();
        (host_state.powered, host_state.muted) = (true, false);
        state.names.insert(name.to_owned(), host);
    }

    /// Makes `name` resolve to no host.
    pub(super) fn forget_name(&self, name: &str) {
        self.0.lock().names.remove(name);
    }

    /// Makes the host fail to resolve any name from now on.
    pub(super) fn break_dns(&self, host: HostId) {
        self.0.lock().hosts.entry(host).or_default().has_no_dns = true;
    }

    /// Drops all packets that the host's process sends from now on.
    pub(super) fn mute(&self, host: HostId) {
        self.0.lock().hosts.entry(host).or_default().muted = true;
    }

    /// Closes the listeners and sockets of the host's process. If the host stays powered, its
    /// kernel resets the connections. Otherwise the peers are not notified.
    pub(super) fn on_process_exit(&self, host: HostId, stays_powered: bool) {
        let mut state = self.0.lock();
        let host_state = state.hosts.entry(host).or_default();
        host_state.listeners.clear();
        host_state.muted = true;
        host_state.powered = stays_powered;
        let mut resets = Vec::new();
        for (id, connection) in &mut state.connections {
            for side in 0..2 {
                if connection.sides[side].host == host && connection.sides[side].open {
                    connection.sides[side].open = false;
                    connection.sides[side].received.clear();
                    resets.push((connection.sides[1 - side].host, *id, 1 - side));
                }
            }
        }
        if stays_powered {
            for (to, id, side) in resets {
                state.send_from_kernel(host, to, id, PacketKind::Reset(side));
            }
        }
    }

    /// Opens a port, and returns the channel of its accepted sockets.
    pub(super) fn listen(&self, host: HostId, port: Port) -> mpsc::UnboundedReceiver<Socket> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut state = self.0.lock();
        let host_state = state.hosts.entry(host).or_default();
        host_state.listeners.insert(port, sender);
        receiver
    }

    /// Stops listening on a port. Established connections stay open.
    pub(super) fn close_port(&self, host: HostId, port: Port) {
        let mut state = self.0.lock();
        state.hosts.entry(host).or_default().listeners.remove(&port);
    }

    /// Starts to connect to the host called `name`. The handshake is not retransmitted, so the
    /// result may never arrive.
    pub(super) fn connect(
        &self,
        from: HostId,
        name: &str,
        port: Port,
    ) -> oneshot::Receiver<io::Result<Socket>> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.0.lock();
        let has_no_dns = state.hosts.get(&from).is_some_and(|host| host.has_no_dns);
        let (Some(to), false) = (state.names.get(name).copied(), has_no_dns) else {
            drop(sender.send(Err(io::ErrorKind::NotFound.into())));
            return receiver;
        };
        let id = state.next_connection_id;
        state.next_connection_id += 1;
        state.connections.insert(
            id,
            TcpConnection {
                port,
                connecting: Some(sender),
                sides: [SocketState::new(from), SocketState::new(to)],
            },
        );
        state.send_from_process(from, to, id, PacketKind::Syn);
        receiver
    }

    /// Sets the latency and loss rate of the link in one direction.
    pub(super) fn set_quality(&self, from: HostId, to: HostId, quality: LinkQuality) {
        self.0.lock().link(from, to).quality = quality;
    }

    /// Limits the combined traffic of the host's peer connections in one direction. A `capacity` of
    /// `None` removes the limit, and forwards the waiting packets at once.
    pub(super) fn set_bottleneck(
        &self,
        host: HostId,
        direction: Direction,
        capacity: Option<Capacity>,
    ) {
        let mut notifications = Notifications::default();
        {
            let mut state = self.0.lock();
            if let Some(capacity) = capacity {
                let entry = state.bottlenecks.entry((host, direction));
                entry.or_insert_with(|| Bottleneck::new(capacity)).capacity = capacity;
            } else if let Some(bottleneck) = state.bottlenecks.remove(&(host, direction)) {
                for packet in bottleneck.into_packets() {
                    state.forward(packet, direction.rest_of_path(), &mut notifications);
                }
            }
        }
        notifications.deliver(self);
    }

    /// Cuts the link in one direction.
    pub(super) fn cut(&self, from: HostId, to: HostId) {
        self.0.lock().link(from, to).cut = true;
    }

    /// Ends the cut of a link in one direction. The packets that it held arrive after a random
    /// delay.
    pub(super) fn heal(&self, from: HostId, to: HostId) {
        let mut state = self.0.lock();
        let link = state.link(from, to);
        link.cut = false;
        let held = std::mem::take(&mut link.held);
        // Each connection has its own retransmission timer.
        let mut retransmit_at: BTreeMap<TcpConnectionId, u64> = BTreeMap::new();
        let connections: BTreeSet<TcpConnectionId> =
            held.iter().map(|packet| packet.connection).collect();
        for connection in connections {
            let wait = state.random.random_range(5..400);
            retransmit_at.insert(connection, state.now + wait);
        }
        for packet in held {
            let mut arrival_ms = retransmit_at
                .get(&packet.connection)
                .copied()
                .unwrap_or(state.now);
            if let PacketKind::Data(side, _) | PacketKind::Fin(side) = &packet.kind
                && let Some(connection) = state.connections.get_mut(&packet.connection)
            {
                let side = &mut connection.sides[*side];
                arrival_ms = arrival_ms.max(side.last_arrival_ms);
                side.last_arrival_ms = arrival_ms;
            }
            state.schedule(arrival_ms, packet);
        }
    }
}

#[cfg(test)]
mod tests;

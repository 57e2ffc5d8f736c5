//! A TCP relay that adds a fixed delay in each direction, without root or `netem`.
//!
//! One thread serves all connections, so that it takes little CPU time from the servers. It waits
//! on a `timerfd`, because the timeouts of `epoll` and tokio are rounded up to milliseconds.
//!
//! The kernel completes TCP's handshake with the relay at once. To account for the handshake, a new
//! connection carries nothing during its first round trip.

use std::collections::{HashMap, VecDeque};
use std::io::{PipeReader, PipeWriter, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};

/// Writes block, which bounds the bytes in flight. A receiver that stops reading would delay all
/// connections, so it is disconnected after this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// A running relay. Dropping it closes its listeners and connections.
#[derive(Debug)]
pub(crate) struct Relay {
    /// The address that leads to each target.
    pub(crate) addresses: Vec<String>,
    _stop_on_drop: PipeWriter,
}

impl Relay {
    /// Starts a relay to `targets`, which adds `round_trip` to a request and its reply together.
    pub(crate) fn start(targets: &[String], round_trip: Duration) -> anyhow::Result<Self> {
        let mut forwarder = Forwarder {
            delay: round_trip / 2,
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            timer: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            sources: HashMap::new(),
            last_key: TIMER_KEY,
            in_flight: VecDeque::new(),
        };
        let timer_key = EventData::new_u64(TIMER_KEY);
        // Edge-triggered, so that an expired timer does not have to be read.
        let flags = EventFlags::IN | EventFlags::ET;
        epoll::add(&forwarder.epoll, &forwarder.timer, timer_key, flags)?;
        let (stop, stop_on_drop) = std::io::pipe()?;
        forwarder.watch(Source::Stop(stop))?;
        let mut addresses = Vec::new();
        for target in targets {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            addresses.push(listener.local_addr()?.to_string());
            forwarder.watch(Source::Listener(listener, target.clone()))?;
        }
        std::thread::spawn(move || {
            if let Err(error) = forwarder.run() {
                eprintln!("trellis-bench: the relay failed: {error:#}");
            }
        });
        Ok(Self {
            addresses,
            _stop_on_drop: stop_on_drop,
        })
    }
}

const TIMER_KEY: u64 = 0;

/// Something that the relay waits to read from.
enum Source {
    Stop(PipeReader),
    /// A listener, and the address of its target.
    Listener(TcpListener, String),
    /// One direction of a connection.
    Stream {
        from: Arc<TcpStream>,
        to: Arc<TcpStream>,
        /// When TCP's handshake would have ended on a real network.
        established: Instant,
    },
}

/// The result of one read. Empty `bytes` stand for the end of the stream.
struct Chunk {
    due: Instant,
    to: Arc<TcpStream>,
    bytes: Vec<u8>,
}

struct Forwarder {
    delay: Duration,
    epoll: OwnedFd,
    timer: OwnedFd,
    /// The sources by their key in `epoll`.
    sources: HashMap<u64, Source>,
    last_key: u64,
    /// Ordered by `due`, and then by arrival.
    in_flight: VecDeque<Chunk>,
}

impl Forwarder {
    fn watch(&mut self, source: Source) -> anyhow::Result<()> {
        let file = match &source {
            Source::Stop(pipe) => pipe.as_fd(),
            Source::Listener(listener, _) => listener.as_fd(),
            Source::Stream { from, .. } => from.as_fd(),
        };
        self.last_key += 1;
        let key = EventData::new_u64(self.last_key);
        epoll::add(&self.epoll, file, key, EventFlags::IN)?;
        self.sources.insert(self.last_key, source);
        Ok(())
    }

    fn run(mut self) -> anyhow::Result<()> {
        let (mut events, mut buffer) = (Vec::with_capacity(256), vec![0; 256 << 10]);
        loop {
            match epoll::wait(&self.epoll, spare_capacity(&mut events), None) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            let now = Instant::now();
            for key in events.drain(..).map(|event| event.data.u64()) {
                match self.sources.get(&key) {
                    None => {}
                    Some(Source::Stop(_)) => return Ok(()),
                    Some(Source::Listener(listener, target)) => {
                        let (client, _) = listener.accept()?;
                        // The target may not have started yet. Its client then sees a close.
                        if let Ok(server) = TcpStream::connect(target) {
                            self.join(Arc::new(client), Arc::new(server), now)?;
                        }
                    }
                    Some(Source::Stream {
                        from,
                        to,
                        established,
                    }) => {
                        let count = (&**from).read(&mut buffer).unwrap_or(0);
                        let (to, bytes) = (Arc::clone(to), buffer[..count].to_vec());
                        let due = now.max(*established) + self.delay;
                        let position = self.in_flight.partition_point(|chunk| chunk.due <= due);
                        self.in_flight.insert(position, Chunk { due, to, bytes });
                        if count == 0 {
                            epoll::delete(&self.epoll, from)?;
                            self.sources.remove(&key);
                        }
                    }
                }
            }
            self.deliver()?;
        }
    }

    fn join(
        &mut self,
        client: Arc<TcpStream>,
        server: Arc<TcpStream>,
        now: Instant,
    ) -> anyhow::Result<()> {
        let established = now + self.delay * 2;
        for (from, to) in [(client.clone(), server.clone()), (server, client)] {
            to.set_nodelay(true)?;
            to.set_write_timeout(Some(WRITE_TIMEOUT))?;
            self.watch(Source::Stream {
                from,
                to,
                established,
            })?;
        }
        Ok(())
    }

    /// Writes the chunks that are due, and sets the timer for the next one.
    fn deliver(&mut self) -> anyhow::Result<()> {
        while let Some(Chunk { due, to, bytes }) = self.in_flight.front() {
            let left = due.saturating_duration_since(Instant::now());
            if !left.is_zero() {
                let time = Itimerspec {
                    it_interval: Default::default(),
                    it_value: left.try_into()?,
                };
                timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &time)?;
                break;
            }
            if bytes.is_empty() || (&**to).write_all(bytes).is_err() {
                let _ = to.shutdown(Shutdown::Both);
            }
            self.in_flight.pop_front();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_bytes_wait_for_the_handshake_and_keep_their_order() {
        let round_trip = Duration::from_millis(40);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = listener.local_addr().unwrap().to_string();
        let relay = Relay::start(&[target], round_trip).unwrap();
        let start = Instant::now();
        let mut client = TcpStream::connect(&relay.addresses[0]).unwrap();
        client.write_all(b"request").unwrap();
        drop(client);
        let (mut server, _) = listener.accept().unwrap();
        let mut received = String::new();
        server.read_to_string(&mut received).unwrap();
        assert_eq!(received, "request");
        assert!(start.elapsed() >= round_trip + round_trip / 2);
    }
}

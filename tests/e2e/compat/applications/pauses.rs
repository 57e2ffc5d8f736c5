//! Measures the longest time for which a client waits for a write.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use trellis_testkit::Client;
use trellis_types::JobId;
use trellis_wire::beanstalk::{Reply, Request};

/// The proxy spreads this many connections over three nodes, two to each.
const CLIENTS: usize = 6;
const INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct PauseMeter {
    is_stopped: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Duration>>,
}

impl PauseMeter {
    pub(super) fn start(address: SocketAddr) -> Self {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let start_client = |_| {
            let (mut client, is_stopped) = (
                Client::connect(address).expect("a client"),
                is_stopped.clone(),
            );
            // This goes through the log, and changes no job.
            let write = Request::KickJob(JobId(0));
            thread::spawn(move || {
                let mut longest = Duration::ZERO;
                while !is_stopped.load(Ordering::Relaxed) {
                    let start = Instant::now();
                    client
                        .expect_reply(&write, &Reply::NotFound)
                        .expect("a reply");
                    longest = longest.max(start.elapsed());
                    thread::sleep(INTERVAL);
                }
                longest
            })
        };
        let clients = (0..CLIENTS).map(start_client).collect();
        Self {
            is_stopped,
            clients,
        }
    }

    /// Returns the longest pause. Panics if a client has lost its connection.
    pub(super) fn stop(self) -> Duration {
        self.is_stopped.store(true, Ordering::Relaxed);
        let pauses = self
            .clients
            .into_iter()
            .map(|client| client.join().expect("a client without errors"));
        pauses.max().unwrap_or_default()
    }
}

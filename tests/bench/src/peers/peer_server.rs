//! Starts and stops a peer's server between loads.

use super::peer::Peer;
use crate::servers::{Launcher, Server, WorkDir};

/// A peer's server, started on demand. Each load gets a new instance, unless the peer is slow to
/// start.
#[derive(Debug)]
pub(super) struct PeerServer<'a> {
    peer: Peer,
    work_dir: &'a WorkDir,
    traced: bool,
    running: Option<(Server, Launcher)>,
}

impl<'a> PeerServer<'a> {
    /// If `traced` is set, the server runs under `strace`, which records its sync calls.
    pub(super) fn new(peer: Peer, work_dir: &'a WorkDir, traced: bool) -> Self {
        Self {
            peer,
            work_dir,
            traced,
            running: None,
        }
    }

    pub(super) fn peer(&self) -> Peer {
        self.peer
    }

    pub(super) fn get_or_start(&mut self) -> anyhow::Result<&(Server, Launcher)> {
        let running = match self.running.take() {
            Some(running) => running,
            None => {
                let mut launcher = self.work_dir.launcher("peer")?;
                if self.traced {
                    launcher = launcher.traced();
                }
                (self.peer.start(&launcher)?, launcher)
            }
        };
        Ok(self.running.insert(running))
    }

    /// Stops the server, unless it is slow to start and can be reused. A server is not reused after
    /// a failed load.
    pub(super) fn on_load_finished(&mut self, succeeded: bool) {
        if !succeeded || !self.peer.starts_slowly() {
            self.running = None;
        }
    }
}

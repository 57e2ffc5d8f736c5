use super::peer::Peer;
use crate::servers::{Launcher, Server, WorkDir};

/// A peer that is started when it is needed: a new one for each load, or for all of them if starting takes long.
#[derive(Debug)]
pub(super) struct PeerServer<'a> {
    peer: Peer,
    work_dir: &'a WorkDir,
    traced: bool,
    running: Option<(Server, Launcher)>,
}

impl<'a> PeerServer<'a> {
    /// With `traced`, its calls that make data durable are written down.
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

    /// It, running.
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

    /// A load has ended, well or not. What failed once is not trusted with the next one.
    pub(super) fn on_load_finished(&mut self, succeeded: bool) {
        if !succeeded || !self.peer.starts_slowly() {
            self.running = None;
        }
    }
}

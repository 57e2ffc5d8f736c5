//! A worker's subscriptions in other groups. A node of each group runs a session, and this node
//! relays the frames.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;
use serde::{Deserialize, de::IgnoredAny};
use tokio::sync::mpsc;
use trellis_api::{Code, Problem};
use trellis_node::{ForwardedCaller, WorkerUpstream};
use trellis_types::GroupId;

use super::auth::WorkerAuth;
use crate::{auth::access::Caller, error::forward_problem, local::LocalQueues};

/// The number of relayed frames that are buffered for the worker. It is small because a frame can
/// take megabytes, which no memory budget covers.
const BUFFERED_FRAMES: usize = 1;

/// Returns the base of the batch numbers in a forwarded session, so that a batch number identifies
/// its group. The numbers stay below 2^53, the limit for exact integers in JavaScript.
pub(super) fn first_batch(group: GroupId) -> u64 {
    (u64::from(group.0) + 1) << 32
}

/// The group of a forwarded batch; `None` for a local one.
pub(super) fn group_of(batch: u64) -> Option<GroupId> {
    let group = (batch >> 32).checked_sub(1)?;
    u16::try_from(group).ok().map(GroupId)
}

/// The parts of a relayed frame that show whether it delivers or settles a batch.
#[derive(Default, Deserialize)]
struct FrameHead {
    batch: Option<u64>,
    messages: Option<IgnoredAny>,
    results: Option<IgnoredAny>,
}

/// A frame from the session in a group, or `None` when that session has ended.
type RelayedFrame = (GroupId, Option<String>);

pub(super) struct RemoteSessions {
    sessions: BTreeMap<GroupId, mpsc::Sender<WorkerUpstream>>,
    /// The identity with which the sessions were opened.
    caller: Option<ForwardedCaller>,
    sender: mpsc::Sender<RelayedFrame>,
    receiver: mpsc::Receiver<RelayedFrame>,
    /// The batches that the worker has received and not settled.
    unsettled: BTreeSet<u64>,
    /// Whether new batches are withheld from the worker. Their messages are released when the
    /// remote session closes.
    is_draining: bool,
}

impl Default for RemoteSessions {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(BUFFERED_FRAMES);
        Self {
            sessions: BTreeMap::new(),
            caller: None,
            sender,
            receiver,
            unsettled: BTreeSet::new(),
            is_draining: false,
        }
    }
}

impl RemoteSessions {
    pub(super) fn has_session(&self, group: GroupId) -> bool {
        self.sessions.contains_key(&group)
    }

    /// The next frame for the worker; `None` if a session has ended. Cancel-safe.
    pub(super) async fn receive(&mut self) -> Option<String> {
        loop {
            let (group, text) = self.receiver.recv().await?;
            let Some(text) = text else {
                self.sessions.remove(&group);
                self.unsettled
                    .retain(|batch| group_of(*batch) != Some(group));
                return None;
            };
            let head: FrameHead = serde_json::from_str(&text).unwrap_or_default();
            match head.batch {
                Some(_) if head.messages.is_some() && self.is_draining => continue,
                Some(batch) if head.messages.is_some() => drop(self.unsettled.insert(batch)),
                Some(batch) if head.results.is_some() => drop(self.unsettled.remove(&batch)),
                _ => {}
            }
            return Some(text);
        }
    }

    /// Stops relaying new batches, and ends the sessions whose batches are all settled. Returns
    /// whether all sessions have ended.
    pub(super) fn drain(&mut self) -> bool {
        self.is_draining = true;
        let is_idle = |group: &GroupId, _: &mut _| {
            !self
                .unsettled
                .iter()
                .any(|batch| group_of(*batch) == Some(*group))
        };
        for (_, outgoing) in self.sessions.extract_if(.., is_idle) {
            end_session(&outgoing, true);
        }
        self.sessions.is_empty()
    }

    /// Whether the worker still has the permissions with which the sessions were opened.
    pub(super) async fn is_authorized(&self, auth: &WorkerAuth) -> bool {
        let current = auth.caller().await.map(|caller| caller.to_peer());
        current.is_ok_and(|current| self.caller.as_ref() == Some(&current))
    }

    /// Forwards a frame, opening the session if necessary.
    pub(super) async fn forward(
        &mut self,
        local: &LocalQueues,
        to: GroupId,
        caller: &Caller,
        text: &[u8],
    ) -> Result<(), Problem> {
        if !self.has_session(to) {
            let caller = self.caller.get_or_insert_with(|| caller.to_peer()).clone();
            let opened = local.node()?.groups().forward_worker(to, caller).await;
            let (outgoing, mut incoming) = opened.map_err(|error| forward_problem(to, error))?;
            let sender = self.sender.clone();
            tokio::spawn(async move {
                while let Some(frame) = incoming.next().await {
                    if sender.send((to, Some(frame.text))).await.is_err() {
                        return;
                    }
                }
                // Sending fails if the worker has disconnected, and then nothing needs to be
                // reported.
                let _ = sender.send((to, None)).await;
            });
            self.sessions.insert(to, outgoing);
        }
        let frame = WorkerUpstream {
            text: String::from_utf8_lossy(text).into_owned(),
            ..WorkerUpstream::default()
        };
        // Do not wait for space in the channel. That could deadlock, because the other node may be
        // waiting for this one to read.
        let sent = self
            .sessions
            .get(&to)
            .map(|outgoing| outgoing.try_send(frame).is_ok());
        match sent {
            Some(true) => Ok(()),
            _ => {
                let detail = format!(
                    "shard {to} cannot accept more frames from this worker at the moment: send the frame again"
                );
                Err(Problem::new(Code::NotServing, detail))
            }
        }
    }

    /// Ends all sessions.
    pub(super) fn close(&mut self, is_clean: bool) {
        for (_, outgoing) in std::mem::take(&mut self.sessions) {
            end_session(&outgoing, is_clean);
        }
        self.receiver.close();
    }
}

fn end_session(outgoing: &mpsc::Sender<WorkerUpstream>, is_clean: bool) {
    // If this frame is lost, the other node sees only the end of the stream, and does not count the
    // deliveries as failed.
    let _ = outgoing.try_send(WorkerUpstream {
        closed_cleanly: is_clean,
        disconnected: !is_clean,
        ..WorkerUpstream::default()
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_number_identifies_its_group() {
        assert_eq!(group_of(1), None);
        for group in [0, 1, 511].map(GroupId) {
            let batch = first_batch(group) + 7;
            assert!(batch < 1 << 53);
            assert_eq!(group_of(batch), Some(group));
        }
        assert_eq!(group_of(u64::MAX), None);
    }
}

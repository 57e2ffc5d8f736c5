//! Handles the events of the forward streams, and sends pings on them.

use std::collections::VecDeque;

use tokio::sync::mpsc;
use tracing::debug;
use trellis_consensus::time;
use trellis_rpc::pb::{self, forward_downstream::FromLeader, forward_end::Reason};

use super::{LeaderTask, NodeStream, SentPing};
use crate::leader::LeaderEvent;

/// The number of unanswered pings kept per stream, which covers one minute.
const UNANSWERED_PINGS_MAX: usize = 300;

impl LeaderTask {
    pub(super) async fn on_event(&mut self, event: LeaderEvent) {
        match event {
            LeaderEvent::Open {
                stream,
                incarnation,
                downstream,
            } => {
                if self.quorum_lost() {
                    send_end(&downstream, Reason::NotLeader);
                    return;
                }
                if let Some(previous) = self.batcher.open(incarnation, stream)
                    && let Some(previous) = self.streams.remove(&previous)
                {
                    send_end(&previous.downstream, Reason::Reset);
                }
                debug!(origin = %incarnation, stream, "stream opened");
                let at = self.next_timestamp();
                self.leases.renew(incarnation, at);
                self.streams.insert(
                    stream,
                    NodeStream {
                        incarnation,
                        downstream,
                        last_ping_number: 0,
                        unanswered: VecDeque::new(),
                    },
                );
                self.send_ping(stream);
                self.open_incarnation(incarnation).await;
            }
            LeaderEvent::Batch {
                stream,
                incarnation,
                seq,
                commands,
                bytes,
            } => {
                if self.streams.contains_key(&stream)
                    && let Err(reason) =
                        self.batcher
                            .accept(incarnation, stream, seq, commands, bytes)
                {
                    self.close_stream(stream, reason);
                }
            }
            LeaderEvent::Pong {
                stream,
                number,
                applied,
                next_sequence,
                incidents,
            } => {
                if let Some(stream) = self.streams.get_mut(&stream) {
                    self.confirmed.on_pong(stream.incarnation, next_sequence);
                    while let Some(sent) =
                        stream.unanswered.pop_front_if(|sent| sent.number <= number)
                    {
                        if sent.number == number {
                            self.faults.on_pong(
                                stream.incarnation,
                                (sent.committed, sent.timestamp),
                                applied,
                                incidents.clone(),
                            );
                        }
                        if sent.number == number
                            && self.liveness.on_pong(
                                stream.incarnation,
                                sent.sent_at,
                                sent.committed,
                                applied,
                                time::now(),
                            )
                        {
                            self.leases.renew(stream.incarnation, sent.timestamp);
                        }
                    }
                }
            }
            LeaderEvent::Probed { at, faults } => self.faults.on_probed(at, faults),
            LeaderEvent::Closed { stream } => {
                if let Some(closed) = self.streams.remove(&stream) {
                    self.batcher.close(closed.incarnation);
                    self.faults.report_cluster_fault();
                    self.suspend_dead(|incarnation| incarnation == closed.incarnation)
                        .await;
                }
            }
            LeaderEvent::Propose { commands, done } => {
                self.propose_commands(commands, Some(done)).await;
            }
        }
    }

    pub(super) fn send_ping(&mut self, id: u64) {
        let at = self.now();
        let now = time::now();
        let Some(incarnation) = self.streams.get(&id).map(|stream| stream.incarnation) else {
            return;
        };
        let incarnation_ended = self.consensus.with_machine(|machine| {
            machine.incarnation(incarnation.node).is_some_and(|view| {
                view.highest_epoch >= incarnation.epoch && view.open != Some(incarnation)
            })
        });
        let committed = self.consensus.committed();
        let timestamp = self.next_timestamp();
        let (lease_expiry, min_applied_index) = self.leases.current(incarnation);
        let age = self.quorum_age(now);
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        // A stream that is already late needs no test, and must not be delayed further.
        let wants_padding = stream.unanswered.is_empty()
            && self.state.padded_nodes.lock().contains(&incarnation.node);
        stream.last_ping_number += 1;
        stream.unanswered.push_back(SentPing {
            number: stream.last_ping_number,
            sent_at: now,
            timestamp,
            committed,
        });
        if stream.unanswered.len() > UNANSWERED_PINGS_MAX {
            stream.unanswered.pop_front();
        }
        let ping = pb::Ping {
            number: stream.last_ping_number,
            cluster_time_ms: at.0,
            quorum_age_ms: time::millis(age),
            commit_index: committed,
            last_accepted_seq: self.batcher.last_accepted_seq(incarnation),
            incarnation_ended,
            lease_expiry_ms: lease_expiry.0,
            lease_min_applied_index: min_applied_index,
            wants_padding,
            wall_ms: Some(self.context.clock.own_wall_ms()),
        };
        if stream.downstream.try_send(FromLeader::Ping(ping)).is_err() {
            // The node has disconnected or is not reading.
            self.close_stream(id, Reason::Reset);
        }
    }

    pub(super) fn close_stream(&mut self, id: u64, reason: Reason) {
        if let Some(stream) = self.streams.remove(&id) {
            debug!(origin = %stream.incarnation, stream = id, ?reason, "stream ended");
            self.batcher.close(stream.incarnation);
            send_end(&stream.downstream, reason);
        }
    }

    pub(super) fn close_all_streams(&mut self, reason: Reason) {
        let streams: Vec<u64> = self.streams.keys().copied().collect();
        for stream in streams {
            self.close_stream(stream, reason);
        }
    }
}

/// Asks the node to close the stream. If the channel is full, the node notices that the pings have
/// stopped instead.
fn send_end(downstream: &mpsc::Sender<FromLeader>, reason: Reason) {
    let _ = downstream.try_send(FromLeader::End(pb::ForwardEnd {
        reason: reason.into(),
    }));
}

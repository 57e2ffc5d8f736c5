//! The leader's end of a forward stream. It validates incoming messages and passes them to the
//! leader task.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{Stream, StreamExt, stream::BoxStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use trellis_rpc::{
    codec::check_batch,
    pb::{self, forward_downstream::FromLeader, forward_end::Reason, forward_upstream::ToLeader},
};
use trellis_types::{IncarnationId, NodeId};

use crate::{
    context::NodeContext,
    incidents::IncidentReport,
    leader::{LeaderEvent, LeaderHandle, handle::DOWNSTREAM_MESSAGES_MAX},
};

/// A newly elected leader starts its task only after applying the log. A stream waits up to one
/// second for that.
const LEADER_POLLS_MAX: u32 = 200;
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The messages from the leader on a forward stream.
pub(crate) type Downstream = BoxStream<'static, Result<pb::ForwardDownstream, Status>>;

/// Serves the forward stream of another node. If `from` is given, the stream must belong to an
/// incarnation of that node.
pub(crate) fn serve_forward(
    context: Arc<NodeContext>,
    from: Option<NodeId>,
    upstream: impl Stream<Item = Result<pb::ForwardUpstream, Status>> + Send + 'static,
) -> Downstream {
    let (sender, downstream) = downstream_channel();
    tokio::spawn(async move {
        if let Err(reason) = receive_messages(&context, from, &sender, upstream).await {
            let _ = sender.try_send(FromLeader::End(pb::ForwardEnd {
                reason: reason.into(),
            }));
        }
    });
    downstream
}

/// Opens the leader's own stream. Its forwarder calls [`IncomingStream::receive`] directly, which
/// saves a task wakeup per batch.
pub(crate) async fn open_local_stream(
    context: &NodeContext,
    incarnation: IncarnationId,
    term: u64,
) -> Result<(IncomingStream, Downstream), Reason> {
    let (sender, downstream) = downstream_channel();
    let stream = IncomingStream::open(context, incarnation, term, sender).await?;
    Ok((stream, downstream))
}

fn downstream_channel() -> (mpsc::Sender<FromLeader>, Downstream) {
    let (sender, receiver) = mpsc::channel(DOWNSTREAM_MESSAGES_MAX);
    let messages = ReceiverStream::new(receiver).map(|message| {
        Ok(pb::ForwardDownstream {
            from_leader: Some(message),
        })
    });
    (sender, messages.boxed())
}

/// Returns the leader task of `term`, or `None` if this node does not lead that term or the task
/// does not start in time.
async fn wait_for_leader_task(context: &NodeContext, term: u64) -> Option<LeaderHandle> {
    for _ in 0..LEADER_POLLS_MAX {
        let leader = context.leader.lock().clone();
        match leader {
            Some(leader) => return (leader.term == term).then_some(leader),
            None if context.is_leader_in(term) => tokio::time::sleep(LEADER_POLL_INTERVAL).await,
            None => return None,
        }
    }
    None
}

async fn receive_messages(
    context: &NodeContext,
    from: Option<NodeId>,
    downstream: &mpsc::Sender<FromLeader>,
    upstream: impl Stream<Item = Result<pb::ForwardUpstream, Status>>,
) -> Result<(), Reason> {
    let mut upstream = pin!(upstream);
    let first = upstream.next().await;
    let Some(Ok(pb::ForwardUpstream {
        to_leader: Some(ToLeader::Open(open)),
    })) = first
    else {
        return Err(Reason::Reset);
    };
    let incarnation = open
        .incarnation
        .map(IncarnationId::from)
        .filter(|incarnation| from.is_none_or(|from| from == incarnation.node))
        .ok_or(Reason::Reset)?;
    let stream = IncomingStream::open(context, incarnation, open.term, downstream.clone()).await?;
    let result = loop {
        let message = tokio::select! {
            message = upstream.next() => message,
            // The receiver of the pings is gone.
            () = downstream.closed() => break Ok(()),
        };
        let received = match message {
            Some(Ok(pb::ForwardUpstream {
                to_leader: Some(message),
            })) => stream.receive(message).await,
            Some(Ok(_)) => Err(Reason::Reset),
            Some(Err(_)) | None => break Ok(()),
        };
        if received.is_err() {
            break received;
        }
    };
    stream.close().await;
    result
}

/// A forward stream that the leader task has been told of. Errors are the reason for which the
/// stream must be closed.
pub(crate) struct IncomingStream {
    id: u64,
    incarnation: IncarnationId,
    leader: LeaderHandle,
}

impl IncomingStream {
    async fn open(
        context: &NodeContext,
        incarnation: IncarnationId,
        term: u64,
        downstream: mpsc::Sender<FromLeader>,
    ) -> Result<Self, Reason> {
        static NEXT_STREAM_ID: AtomicU64 = AtomicU64::new(1);
        let id = NEXT_STREAM_ID.fetch_add(1, Ordering::Relaxed);
        let leader = wait_for_leader_task(context, term).await;
        let stream = Self {
            id,
            incarnation,
            leader: leader.ok_or(Reason::NotLeader)?,
        };
        let open = LeaderEvent::Open {
            stream: id,
            incarnation,
            downstream,
        };
        stream.send_event(open).await?;
        Ok(stream)
    }

    /// Validates a batch or a pong, and passes it to the leader task.
    pub(crate) async fn receive(&self, message: ToLeader) -> Result<(), Reason> {
        let (stream, incarnation) = (self.id, self.incarnation);
        let event = match message {
            ToLeader::Batch(bytes) => match check_batch(&bytes) {
                Ok(header) if header.incarnation == incarnation => LeaderEvent::Batch {
                    stream,
                    incarnation,
                    seq: header.seq,
                    commands: header.commands,
                    bytes,
                },
                _ => return Err(Reason::Reset),
            },
            ToLeader::Pong(pong) => LeaderEvent::Pong {
                stream,
                number: pong.number,
                applied: pong.applied,
                next_sequence: pong.next_sequence,
                incidents: IncidentReport {
                    total: pong.incidents,
                    queues: pong.queue_incidents,
                },
            },
            ToLeader::Open(_) => return Err(Reason::Reset),
        };
        self.send_event(event).await
    }

    pub(crate) async fn close(self) {
        // After an error, the leader task has ended and there is nothing to close.
        let _ = self
            .send_event(LeaderEvent::Closed { stream: self.id })
            .await;
    }

    async fn send_event(&self, event: LeaderEvent) -> Result<(), Reason> {
        let sent = self.leader.events.send(event).await;
        sent.map_err(|_| Reason::NotLeader)
    }
}

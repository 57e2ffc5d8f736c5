//! The leader's end of a forward stream. It validates incoming messages and passes them to the leader task.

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
use trellis_types::{Epoch, IncarnationId, NodeId};

use crate::{
    context::NodeContext,
    incidents::IncidentReport,
    leader::{LeaderEvent, LeaderHandle, handle::DOWNSTREAM_MESSAGES_MAX},
};

/// A newly elected leader starts its task only after applying the log. A stream waits up to one second for that.
const LEADER_POLLS_MAX: u32 = 200;
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Serves a forward stream, from another node or in-process from the leader itself. If `from` is given, the stream must
/// belong to an incarnation of that node.
pub(crate) fn serve_forward(
    context: Arc<NodeContext>,
    from: Option<NodeId>,
    upstream: impl Stream<Item = Result<pb::ForwardUpstream, Status>> + Send + 'static,
) -> BoxStream<'static, Result<pb::ForwardDownstream, Status>> {
    static NEXT_STREAM_ID: AtomicU64 = AtomicU64::new(1);
    let stream = NEXT_STREAM_ID.fetch_add(1, Ordering::Relaxed);
    let (downstream, receiver) = mpsc::channel(DOWNSTREAM_MESSAGES_MAX);
    tokio::spawn(async move {
        if let Err(reason) = receive_messages(&context, from, stream, &downstream, upstream).await {
            let _ = downstream.try_send(FromLeader::End(pb::ForwardEnd {
                reason: reason.into(),
            }));
        }
    });
    ReceiverStream::new(receiver)
        .map(|downstream| {
            Ok(pb::ForwardDownstream {
                from_leader: Some(downstream),
            })
        })
        .boxed()
}

/// Returns the leader task of `term`, or `None` if this node does not lead that term or the task does not start in
/// time.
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
    stream: u64,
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
        .map(|incarnation| IncarnationId {
            node: NodeId(incarnation.node),
            epoch: Epoch(incarnation.epoch),
        })
        .filter(|incarnation| from.is_none_or(|from| from == incarnation.node))
        .ok_or(Reason::Reset)?;
    let leader = wait_for_leader_task(context, open.term)
        .await
        .ok_or(Reason::NotLeader)?;
    let send_event = async |event| {
        leader
            .events
            .send(event)
            .await
            .map_err(|_| Reason::NotLeader)
    };
    send_event(LeaderEvent::Open {
        stream,
        incarnation,
        downstream: downstream.clone(),
    })
    .await?;
    let result = loop {
        let message = tokio::select! {
            message = upstream.next() => message,
            // The receiver of the pings is gone.
            () = downstream.closed() => break Ok(()),
        };
        let event = match message {
            Some(Ok(pb::ForwardUpstream {
                to_leader: Some(ToLeader::Batch(bytes)),
            })) => match check_batch(&bytes) {
                Ok(header) if header.incarnation == incarnation => LeaderEvent::Batch {
                    stream,
                    incarnation,
                    seq: header.seq,
                    commands: header.commands,
                    bytes,
                },
                _ => break Err(Reason::Reset),
            },
            Some(Ok(pb::ForwardUpstream {
                to_leader: Some(ToLeader::Pong(pong)),
            })) => LeaderEvent::Pong {
                stream,
                number: pong.number,
                applied: pong.applied,
                incidents: IncidentReport {
                    total: pong.incidents,
                    queues: pong.queue_incidents,
                },
            },
            Some(Ok(_)) => break Err(Reason::Reset),
            Some(Err(_)) | None => break Ok(()),
        };
        send_event(event).await?;
    };
    let _ = send_event(LeaderEvent::Closed { stream }).await;
    result
}

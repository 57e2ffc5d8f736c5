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
    pb::{self, forward_down::Down, forward_end::Reason, forward_up::Up},
    queue::check_batch,
};
use trellis_types::{NodeId, OriginId, Run};

use super::{LeaderEvent, LeaderHandle, handle::DOWN_MAX};
use crate::core::Inner;
use crate::incidents::IncidentReport;

/// How long, and how often, the task of a leader that has just been elected is looked for.
const OPENING_STEPS: u32 = 200;
const OPENING_STEP: Duration = Duration::from_millis(5);

/// Serves one stream of batches and pings from `from`. The same for other nodes and, in-process,
/// for the leader's own origin.
pub(crate) fn serve_forward(
    core: Arc<Inner>,
    from: Option<NodeId>,
    up: impl Stream<Item = Result<pb::ForwardUp, Status>> + Send + 'static,
) -> BoxStream<'static, Result<pb::ForwardDown, Status>> {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let stream = NEXT.fetch_add(1, Ordering::Relaxed);
    let (down, answers) = mpsc::channel(DOWN_MAX);
    tokio::spawn(async move {
        if let Err(reason) = listen(&core, from, stream, &down, up).await {
            let _ = down.try_send(Down::End(pb::ForwardEnd {
                reason: reason.into(),
            }));
        }
    });
    ReceiverStream::new(answers)
        .map(|down| Ok(pb::ForwardDown { down: Some(down) }))
        .boxed()
}

/// The way to the leader of that term. One that has only just been elected is waited for.
async fn leader_of(core: &Inner, term: u64) -> Option<LeaderHandle> {
    for _ in 0..OPENING_STEPS {
        let leading = core.leading.lock().clone();
        match leading {
            Some(leading) => return (leading.term == term).then_some(leading),
            None if core.leads(term) => tokio::time::sleep(OPENING_STEP).await,
            None => return None,
        }
    }
    None
}

async fn listen(
    core: &Inner,
    from: Option<NodeId>,
    stream: u64,
    down: &mpsc::Sender<Down>,
    up: impl Stream<Item = Result<pb::ForwardUp, Status>>,
) -> Result<(), Reason> {
    let mut up = pin!(up);
    let first = up.next().await;
    let Some(Ok(pb::ForwardUp {
        up: Some(Up::Open(open)),
    })) = first
    else {
        return Err(Reason::Doubt);
    };
    let origin = open
        .origin
        .map(|origin| OriginId {
            node: NodeId(origin.node),
            run: Run(origin.run),
        })
        .filter(|origin| from.is_none_or(|from| from == origin.node))
        .ok_or(Reason::Doubt)?;
    let leading = leader_of(core, open.term).await.ok_or(Reason::NotLeader)?;
    let tell = async |event| {
        leading
            .events
            .send(event)
            .await
            .map_err(|_| Reason::NotLeader)
    };
    tell(LeaderEvent::Open {
        stream,
        origin,
        down: down.clone(),
    })
    .await?;
    let result = loop {
        let message = tokio::select! {
            message = up.next() => message,
            // The leader has ended the stream.
            () = down.closed() => break Ok(()),
        };
        let event = match message {
            Some(Ok(pb::ForwardUp {
                up: Some(Up::Batch(bytes)),
            })) => match check_batch(&bytes) {
                Ok(checked) if checked.origin == origin => LeaderEvent::Batch {
                    stream,
                    origin,
                    seq: checked.seq,
                    commands: checked.commands,
                    bytes,
                },
                _ => break Err(Reason::Doubt),
            },
            Some(Ok(pb::ForwardUp {
                up: Some(Up::Pong(pong)),
            })) => LeaderEvent::Pong {
                stream,
                number: pong.number,
                applied: pong.applied,
                incidents: IncidentReport {
                    total: pong.incidents,
                    queues: pong.queue_incidents,
                },
            },
            Some(Ok(_)) => break Err(Reason::Doubt),
            Some(Err(_)) | None => break Ok(()),
        };
        tell(event).await?;
    };
    let _ = tell(LeaderEvent::Closed { stream }).await;
    result
}

//! Converts [`WorkerInfo`] to and from protobuf.

use std::sync::Arc;

use trellis_queue::{Protocol, WorkerInfo};

use crate::pb;

pub(super) fn encode(worker: &WorkerInfo) -> pb::WorkerInfo {
    pb::WorkerInfo {
        protocol: worker.protocol as u32,
        address: worker.address.clone(),
        name: worker.name.clone(),
        token: worker.token.clone(),
    }
}

/// Returns `None` if the protocol is unknown.
pub(super) fn decode(worker: pb::WorkerInfo) -> Option<Arc<WorkerInfo>> {
    use Protocol::{Beanstalk, Http, Sqs, WebSocket, Webhook};

    let mut protocols = [Beanstalk, Http, Sqs, WebSocket, Webhook].into_iter();
    Some(Arc::new(WorkerInfo {
        protocol: protocols.find(|protocol| *protocol as u32 == worker.protocol)?,
        address: worker.address,
        name: worker.name,
        token: worker.token,
    }))
}

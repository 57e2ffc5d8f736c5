//! Limits how many tubes and queues a client can create if its permissions cover only some names.
//! That limit is the client's *share*.

use trellis_api::{Code, Problem, permissions::Permission, tokens::Access};
use trellis_node::TubeKind;
use trellis_types::TubeName;

use crate::{auth::access::Caller, local::LocalQueues};

/// Fails if creating the tube would exceed the caller's tube quota. The error code is `QueueFull`,
/// as for a put that reaches any other limit.
pub(crate) async fn claim_tube(
    local: &LocalQueues,
    caller: &Caller,
    name: &TubeName,
) -> Result<(), Problem> {
    claim(local, caller, (TubeKind::Tube, name), Code::QueueFull).await
}

/// Fails if creating the queue would exceed the caller's quota of queues or of tubes.
pub async fn claim_queue(
    local: &LocalQueues,
    caller: &Caller,
    name: &TubeName,
) -> Result<(), Problem> {
    claim(local, caller, (TubeKind::Queue, name), Code::MemoryFull).await?;
    claim(local, caller, (TubeKind::Tube, name), Code::MemoryFull).await
}

async fn claim(
    local: &LocalQueues,
    caller: &Caller,
    tube: (TubeKind, &TubeName),
    code: Code,
) -> Result<(), Problem> {
    let access = match tube.0 {
        TubeKind::Tube => Access::Produce,
        TubeKind::Queue => Access::Admin,
    };
    let may_create = |name: &str| caller.may(Permission::Queue(access, name));
    if may_create("*") {
        return Ok(());
    }
    local
        .node()?
        .data_plane()
        .claim_tube(&caller.budget_owner(), tube, |name| {
            may_create(name.as_str())
        })
        .await
        .map_err(|error| Problem::new(code, error.to_string()))
}

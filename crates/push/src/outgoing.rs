//! The replicated switch that enables or pauses all webhooks and schedules.
//!
//! Its document records the ID of the cluster that may send. A cluster that was restored from a
//! backup, or recovered, has a new ID, and so sends nothing until an operator resumes it. This
//! keeps a restore drill from sending webhooks to real receivers.

use serde::{Deserialize, Serialize};
use trellis_node::{CommandError, Node};
use trellis_queue::{
    Machine,
    managed::{DocumentKind, QueueError, ReplaceDocument},
};

/// The name of the settings document that holds the switch.
const DOCUMENT_NAME: &str = "outgoing";

/// The maximum number of attempts at a change that conflicts with concurrent ones.
const ATTEMPTS_MAX: usize = 5;

/// The stored switch. The field names are a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OutgoingDocument {
    /// The ID of the cluster that may send.
    cluster: String,
    #[serde(default)]
    paused: bool,
}

/// Whether webhooks are delivered and schedules run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutgoingMode {
    /// Webhooks and schedules are enabled.
    On,
    /// An operator has paused them.
    Paused,
    /// The cluster was restored or recovered, and no operator has resumed them since.
    Restored,
}

impl OutgoingMode {
    /// Returns the mode as this node has applied it.
    pub fn of(node: &Node) -> Self {
        let cluster_id = node.cluster().cluster_id().unwrap_or_default();
        let state = node
            .data_plane()
            .with_machine(|machine| mode(machine, &cluster_id));
        state.unwrap_or(Self::Paused)
    }
}

fn read_document(machine: &Machine) -> Option<(OutgoingDocument, u64)> {
    let document = machine.document(DocumentKind::Setting, DOCUMENT_NAME)?;
    let stored = serde_json::from_slice(&document.value).ok()?;
    Some((stored, document.version))
}

/// Returns the mode for the cluster with this ID.
pub(crate) fn mode(machine: &Machine, cluster_id: &str) -> OutgoingMode {
    match read_document(machine) {
        Some((stored, _)) if stored.cluster != cluster_id => OutgoingMode::Restored,
        Some((stored, _)) if stored.paused => OutgoingMode::Paused,
        // The switch is on, or there is no document yet.
        _ => OutgoingMode::On,
    }
}

/// Pauses or resumes webhooks and schedules, and records this cluster's ID. With `only_if_unset`,
/// an existing document is left unchanged.
pub(crate) async fn set_paused(
    node: &Node,
    paused: bool,
    only_if_unset: bool,
) -> Result<(), CommandError> {
    let cluster = node.cluster().cluster_id().unwrap_or_default();
    let wanted = OutgoingDocument { cluster, paused };
    let value = serde_json::to_vec(&wanted).unwrap_or_default();
    for _ in 0..ATTEMPTS_MAX {
        node.data_plane().catch_up().await?;
        let found = node.data_plane().with_machine(read_document).flatten();
        let version = match found {
            Some((found, _)) if only_if_unset || found == wanted => return Ok(()),
            Some((_, version)) => version,
            None => 0,
        };
        let replace = ReplaceDocument {
            kind: DocumentKind::Setting,
            name: DOCUMENT_NAME.to_owned(),
            version,
            value: Some(value.clone().into()),
            send: None,
        };
        match node.data_plane().execute(replace).await {
            Err(CommandError::Refused(QueueError::Conflict(_))) => {}
            result => return result.map(drop),
        }
    }
    Err(CommandError::Contended)
}

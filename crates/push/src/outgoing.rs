//! Whether this cluster sends anything by itself. One that was restored from a backup, or recovered, has a name of its
//! own, and sends nothing before somebody says so: a drill must not write to customers.

use serde::{Deserialize, Serialize};
use trellis_node::{CommandError, ManagedCommand as _, Node};
use trellis_queue::{
    Machine,
    managed::{DocumentKind, QueueError, ReplaceDocument},
};

/// Of the document that says it.
const DOCUMENT_NAME: &str = "outgoing";

/// How often a change is tried again when somebody else was quicker.
const ATTEMPTS_MAX: usize = 5;

/// What is said of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OutgoingDocument {
    /// The cluster that may send.
    cluster: String,
    #[serde(default)]
    paused: bool,
}

/// Whether messages go out by themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutgoingMode {
    /// They do.
    On,
    /// Somebody has paused them.
    Paused,
    /// The cluster was restored or recovered, and nobody has said yet that it is to send.
    Restored,
}

fn read_document(machine: &Machine) -> Option<(OutgoingDocument, u64)> {
    let document = machine.document(DocumentKind::Setting, DOCUMENT_NAME)?;
    let stored = serde_json::from_slice(&document.value).ok()?;
    Some((stored, document.version))
}

/// As a node of `cluster` sees it.
pub(crate) fn mode(machine: &Machine, cluster_id: &str) -> OutgoingMode {
    match read_document(machine) {
        Some((stored, _)) if stored.cluster != cluster_id => OutgoingMode::Restored,
        Some((stored, _)) if stored.paused => OutgoingMode::Paused,
        // Nothing was ever to be sent.
        _ => OutgoingMode::On,
    }
}

/// Pauses what goes out, or lets it go on. If `only_first`, nothing happens if that was ever said.
///
/// # Errors
///
/// [`CommandError`]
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
        let command = replace.clone().into_command();
        node.cluster().require_level(command.level()).await?;
        match node.data_plane().execute(replace).await {
            Err(CommandError::Refused(QueueError::Conflict(_))) => {}
            result => return result.map(drop),
        }
    }
    Err(QueueError::Conflict(0).into())
}

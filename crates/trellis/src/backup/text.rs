//! What a backup is, for people and programs.

use serde_json::{Value, json};
use trellis_rpc::{ClusterId, pb};
use trellis_types::NodeId;

use crate::utc;

/// All that its head and end say.
pub(crate) fn facts(
    name: &str,
    head: &pb::BackupHead,
    end: Option<&pb::BackupEnd>,
    bytes: u64,
) -> Value {
    let position = head.position.unwrap_or_default();
    let mut said = json!({
        "file": name,
        "bytes": bytes,
        "whole": end.is_some(),
        "written": utc::shown(head.written),
        "written_ms": head.written,
        "version": head.version,
        "feature_level": head.level,
        "cluster": cluster(head).map(|cluster| cluster.to_string()),
        "node": NodeId(head.node).to_string(),
        "name": head.node_name,
        "term": position.term,
        "index": position.index,
        "digest": format!("{:016x}", head.digest),
    });
    if let Some(end) = end {
        said["jobs"] = (end.ready + end.reserved + end.delayed + end.buried).into();
        said["ready"] = end.ready.into();
        said["reserved"] = end.reserved.into();
        said["delayed"] = end.delayed.into();
        said["buried"] = end.buried.into();
        said["job_bytes"] = end.body_bytes.into();
    }
    said
}

/// The cluster that it is of.
pub(crate) fn cluster(head: &pb::BackupHead) -> Option<ClusterId> {
    let bytes = head.cluster[..].try_into().ok()?;
    Some(ClusterId(u128::from_be_bytes(bytes)))
}

/// Whose it is, how old, and what is in it.
pub(crate) fn described(said: &Value) -> String {
    let text = |key: &str| said[key].as_str().unwrap_or("unknown").to_owned();
    let age = utc::age(said["written_ms"].as_u64().unwrap_or_default());
    let jobs = match said["jobs"].as_u64() {
        Some(jobs) => format!(
            "{jobs} jobs: {} ready, {} reserved, {} delayed, {} buried; {} bytes of bodies",
            said["ready"], said["reserved"], said["delayed"], said["buried"], said["job_bytes"]
        ),
        None => "the number of jobs is unknown".to_owned(),
    };
    format!(
        "{jobs}\nwritten {} ({age} ago) by {}, Trellis {}\ncluster {}, entry {}/{}, digest {}\n{} bytes\n",
        text("written"),
        text("name"),
        text("version"),
        text("cluster"),
        said["term"],
        said["index"],
        text("digest"),
        said["bytes"],
    )
}

/// What `save` has done.
pub(crate) fn saved(said: &Value) -> String {
    let mut text = format!(
        "{} jobs saved to {} in {} s ({} MiB)\n",
        said["jobs"],
        said["file"].as_str().unwrap_or_default(),
        said["seconds"],
        said["bytes"].as_u64().unwrap_or_default() >> 20,
    );
    let removed = said["removed"].as_array().into_iter().flatten();
    for name in removed.filter_map(Value::as_str) {
        text.push_str(&format!("deleted {name}\n"));
    }
    text
}

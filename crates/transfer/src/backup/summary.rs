//! Describes a backup as JSON, and formats that description as text.

use serde_json::{Value, json};
use trellis_cli::{output::job_count, utc};
use trellis_rpc::{ClusterId, pb};
use trellis_store::BackupLineage;
use trellis_types::NodeId;

/// Describes a backup from its header and trailer. Without a trailer, the backup is incomplete and
/// the job counts are omitted.
pub fn to_json(
    name: &str,
    header: &pb::BackupHeader,
    lineage: Option<&BackupLineage>,
    trailer: Option<&pb::BackupTrailer>,
    bytes: u64,
) -> Value {
    let position = header.position.unwrap_or_default();
    let mut report = json!({
        "file": name,
        "bytes": bytes,
        "whole": trailer.is_some(),
        "written": utc::format_time(header.written_at_ms),
        "written_ms": header.written_at_ms,
        "version": header.version,
        "feature_level": header.feature_level,
        "cluster": cluster_id(header).map(|cluster| cluster.to_string()),
        "node": NodeId(header.node).to_string(),
        "name": header.node_name,
        "term": position.term,
        "index": position.index,
        "digest": format!("{:016x}", header.digest),
    });
    if let Some(lineage) = lineage {
        let ancestors = lineage.ancestors.iter();
        report["group"] = lineage.group.0.into();
        report["ancestors"] = ancestors.map(ToString::to_string).collect();
    }
    if let Some(trailer) = trailer {
        report["jobs"] =
            (trailer.ready + trailer.reserved + trailer.delayed + trailer.buried).into();
        report["ready"] = trailer.ready.into();
        report["reserved"] = trailer.reserved.into();
        report["delayed"] = trailer.delayed.into();
        report["buried"] = trailer.buried.into();
        report["job_bytes"] = trailer.body_bytes.into();
    }
    report
}

/// Returns the ID of the cluster that wrote the backup, or `None` if the field is malformed.
pub(crate) fn cluster_id(header: &pb::BackupHeader) -> Option<ClusterId> {
    let bytes = header.cluster[..].try_into().ok()?;
    Some(ClusterId(u128::from_be_bytes(bytes)))
}

/// Formats the result of [`to_json`] for `backup info` and `backup verify`.
pub(crate) fn format_info(report: &Value) -> String {
    let text = |key: &str| report[key].as_str().unwrap_or("unknown").to_owned();
    let age = utc::format_age(report["written_ms"].as_u64().unwrap_or_default());
    let group = report["group"]
        .as_u64()
        .map_or("unknown".to_owned(), |group| group.to_string());
    let jobs = match report["jobs"].as_u64() {
        Some(jobs) => format!(
            "{}: {} ready, {} reserved, {} delayed, {} buried; {} bytes of bodies",
            job_count(jobs),
            report["ready"],
            report["reserved"],
            report["delayed"],
            report["buried"],
            report["job_bytes"]
        ),
        None => "the number of jobs is unknown".to_owned(),
    };
    format!(
        "{jobs}\nwritten {} ({age} ago) by {}, Trellis {}\nshard {group}, cluster {}, entry {}/{}, digest {}\n{} bytes\n",
        text("written"),
        text("name"),
        text("version"),
        text("cluster"),
        report["term"],
        report["index"],
        text("digest"),
        report["bytes"],
    )
}

/// Formats the report of `backup save`, including the old backups that it deleted.
pub(crate) fn format_saved(report: &Value) -> String {
    let mut text = format!(
        "{} saved to {} in {} s ({} MiB)\n",
        job_count(report["jobs"].as_u64().unwrap_or_default()),
        report["file"].as_str().unwrap_or_default(),
        report["seconds"],
        report["bytes"].as_u64().unwrap_or_default() >> 20,
    );
    let removed = report["removed"].as_array().into_iter().flatten();
    for name in removed.filter_map(Value::as_str) {
        text.push_str(&format!("deleted {name}\n"));
    }
    text
}

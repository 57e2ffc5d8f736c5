//! The description of a backup that commands print, as text or as JSON.

use std::io::Read;

use bytesize::ByteSize;
use serde::Serialize;
use trellis_cli::{
    output::{failed_job_count, job_count},
    utc,
};
use trellis_rpc::{ClusterId, pb};
use trellis_store::{BackupLineage, BackupReader};
use trellis_types::{GroupId, NodeId};

use super::coverage;

/// A backup as its header and trailer describe it. The field names are the keys of `--json`.
#[derive(Debug, Serialize)]
pub struct BackupSummary {
    /// The path, or the name of a standard stream.
    pub(super) file: String,
    pub(super) bytes: u64,
    /// Whether the backup is complete, that is, it ends with a trailer.
    pub(super) whole: bool,
    pub(super) written: String,
    written_ms: u64,
    version: String,
    pub(super) feature_level: u32,
    /// The ID of the cluster, or `None` if that field of the header is malformed.
    pub(super) cluster: Option<String>,
    /// The ID of the node that wrote the backup.
    node: String,
    /// The name of the node that wrote the backup.
    name: String,
    term: u64,
    index: u64,
    digest: String,
    /// The pattern of its tubes, if it is the copy of a move.
    #[serde(skip_serializing_if = "String::is_empty")]
    only_tubes: String,
    /// The backup's shard and the clusters from which its cluster descends, or `None` if the first
    /// block is unreadable.
    #[serde(flatten)]
    lineage: Option<Lineage>,
    /// The cluster's other shards, which the backup does not cover. `None` if that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) other_groups: Option<Vec<GroupId>>,
    /// The counts from the backup's trailer, or `None` if the trailer is missing.
    #[serde(flatten)]
    counts: Option<Counts>,
}

#[derive(Debug, Serialize)]
struct Lineage {
    group: GroupId,
    ancestors: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Counts {
    jobs: u64,
    ready: u64,
    reserved: u64,
    delayed: u64,
    buried: u64,
    job_bytes: u64,
    /// `None` if the backup's writer did not save failed jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    failed_jobs: Option<u64>,
}

impl BackupSummary {
    /// Describes the backup called `name`, which `reader` has read to its end.
    pub fn from_reader(name: &str, reader: &BackupReader<impl Read>) -> Self {
        Self::new(
            name,
            reader.header(),
            reader.lineage(),
            reader.trailer(),
            reader.bytes_read(),
        )
    }

    pub(super) fn new(
        name: &str,
        header: &pb::BackupHeader,
        lineage: Option<&BackupLineage>,
        trailer: Option<&pb::BackupTrailer>,
        bytes: u64,
    ) -> Self {
        let position = header.position.unwrap_or_default();
        Self {
            file: name.to_owned(),
            bytes,
            whole: trailer.is_some(),
            written: utc::format_time(header.written_at_ms),
            written_ms: header.written_at_ms,
            version: header.version.clone(),
            feature_level: header.feature_level,
            cluster: cluster_id(header).map(|cluster| cluster.to_string()),
            node: NodeId(header.node).to_string(),
            name: header.node_name.clone(),
            term: position.term,
            index: position.index,
            digest: format!("{:016x}", header.digest),
            only_tubes: header.only_tubes.clone(),
            lineage: lineage.map(|lineage| Lineage {
                group: lineage.group,
                ancestors: lineage.ancestors.iter().map(ToString::to_string).collect(),
            }),
            other_groups: None,
            counts: trailer.map(|trailer| Counts {
                jobs: trailer.ready + trailer.reserved + trailer.delayed + trailer.buried,
                ready: trailer.ready,
                reserved: trailer.reserved,
                delayed: trailer.delayed,
                buried: trailer.buried,
                job_bytes: trailer.body_bytes,
                failed_jobs: trailer.failed_jobs,
            }),
        }
    }

    pub(super) fn group(&self) -> Option<GroupId> {
        self.lineage.as_ref().map(|lineage| lineage.group)
    }

    /// Returns a warning if the backup is known to lack other shards.
    pub(super) fn partial_warning(&self) -> Option<String> {
        coverage::partial_warning(&self.file, self.group()?, self.other_groups.as_ref()?)
    }

    pub(super) fn jobs(&self) -> Option<u64> {
        self.counts.as_ref().map(|counts| counts.jobs)
    }

    fn failed_jobs(&self) -> u64 {
        let counts = self.counts.as_ref();
        counts.and_then(|counts| counts.failed_jobs).unwrap_or(0)
    }

    /// Formats the text of `backup info` and `backup verify`.
    pub(super) fn to_text(&self) -> String {
        let Self {
            bytes,
            written,
            version,
            feature_level,
            name,
            term,
            index,
            digest,
            ..
        } = self;
        let jobs = match &self.counts {
            Some(counts) => format!(
                "{}: {} ready, {} reserved, {} delayed, {} buried; {} bytes of bodies",
                job_count(counts.jobs),
                counts.ready,
                counts.reserved,
                counts.delayed,
                counts.buried,
                counts.job_bytes
            ),
            None => "the number of jobs is unknown".to_owned(),
        };
        let failed = match self.failed_jobs() {
            0 => String::new(),
            count => format!("; also {}", failed_job_count(count)),
        };
        let age = utc::format_age(self.written_ms);
        let group = self
            .group()
            .map_or("unknown".to_owned(), |group| group.to_string());
        let cluster = self.cluster.as_deref().unwrap_or("unknown");
        let scope = match self.only_tubes.as_str() {
            "" => String::new(),
            pattern => format!("the copy of a move, with only the tubes {pattern:?}\n"),
        };
        format!(
            "{scope}{jobs}{failed}\n\
             written {written} ({age} ago) by {name}, Trellis {version}, feature level {feature_level}\n\
             shard {group}, cluster {cluster}, entry {term}/{index}, digest {digest}\n\
             {bytes} bytes\n"
        )
    }
}

/// The report of `backup save`.
#[derive(Debug, Serialize)]
pub(super) struct SavedBackup {
    #[serde(flatten)]
    pub(super) summary: BackupSummary,
    /// The duration of the command, rounded to tenths.
    pub(super) seconds: f64,
    /// The names of the files that `--keep` deleted.
    pub(super) removed: Vec<String>,
}

impl SavedBackup {
    pub(super) fn to_text(&self) -> String {
        let mut text = format!(
            "{} saved to {} in {:.1} s ({})\n",
            job_counts(
                self.summary.jobs().unwrap_or_default(),
                self.summary.failed_jobs()
            ),
            self.summary.file,
            self.seconds,
            ByteSize(self.summary.bytes),
        );
        for name in &self.removed {
            text.push_str(&format!("deleted {name}\n"));
        }
        text
    }
}

/// Formats the size of a backup, as in `3 jobs` or `3 jobs and 1 failed job`.
pub fn job_counts(jobs: u64, failed_jobs: u64) -> String {
    match failed_jobs {
        0 => job_count(jobs),
        _ => format!("{} and {}", job_count(jobs), failed_job_count(failed_jobs)),
    }
}

/// Returns the ID of the cluster that wrote the backup, or `None` if the field is malformed.
pub(super) fn cluster_id(header: &pb::BackupHeader) -> Option<ClusterId> {
    let bytes = header.cluster[..].try_into().ok()?;
    Some(ClusterId(u128::from_be_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use trellis_cli::output::sorted_json;

    use super::*;

    /// The keys of a report, in the order in which `--json` prints them.
    fn keys(report: &impl Serialize) -> String {
        let text = sorted_json(report);
        let keys: Vec<&str> = text
            .lines()
            .filter_map(|line| line.split('"').nth(1))
            .collect();
        keys.join(" ")
    }

    #[test]
    fn the_json_keys_are_sorted_and_unknown_values_are_omitted() {
        let header = pb::BackupHeader::default();
        let truncated = BackupSummary::new("a", &header, None, None, 0);
        assert_eq!(
            keys(&truncated),
            "bytes cluster digest feature_level file index name node term version whole written \
             written_ms"
        );

        let lineage = BackupLineage {
            group: GroupId(1),
            ancestors: Vec::new(),
        };
        let trailer = pb::BackupTrailer::default();
        let saved = SavedBackup {
            summary: BackupSummary::new("a", &header, Some(&lineage), Some(&trailer), 0),
            seconds: 2.0,
            removed: Vec::new(),
        };
        assert_eq!(
            keys(&saved),
            "ancestors buried bytes cluster delayed digest feature_level file group index job_bytes \
             jobs name node ready removed reserved seconds term version whole written written_ms"
        );
        assert_eq!(saved.to_text(), "0 jobs saved to a in 2.0 s (0 B)\n");
    }
}

//! The report with which a move recreates a failed job.

use trellis_api::names::FailureReport;
use trellis_rpc::codec::history::FailedJob;

/// Keeps the short error exactly, because it determines the job's cause.
pub(super) fn failure_report(job: &FailedJob) -> FailureReport {
    let records = job.report.iter().chain([&job.exit]);
    let mut attempts = records.filter_map(|stored| stored.record.attempt.as_ref());
    let attempt = attempts.find(|attempt| !attempt.error.is_empty());
    let error = attempt.map_or("", |attempt| attempt.error.as_str());
    let full_error = attempt.map_or("", |attempt| attempt.full_error.as_str());
    let trace = full_error.strip_prefix(&format!("{error}\n"));
    FailureReport {
        error: error.to_owned(),
        trace: trace.unwrap_or(full_error).to_owned(),
        will_retry: false,
        attempt: None,
    }
}

/// Estimates the bytes of history that a job takes once it has been recreated.
pub(super) fn history_size(job: &FailedJob) -> u64 {
    /// Its two records, with a key, labels and the short error.
    const RECORDS_BYTES: usize = 1_024;
    (RECORDS_BYTES + job.body.len() + failure_report(job).trace.len()) as u64
}

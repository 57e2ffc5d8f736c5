//! Derives the cluster's limits on jobs, tubes and body bytes from the memory and disks that its
//! members report.

use trellis_queue::{Key, Machine, Row, ServerView};
use trellis_types::limits;

use super::disk::DiskThreshold;
use crate::health::member_table::MemberReport;

/// The tube limit is the job limit divided by this. The job capacity that a member reports leaves
/// memory for that many tubes.
const JOBS_PER_TUBE: u64 = 7;

/// The replicated limits on how much the cluster may store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CapacityLimits {
    /// The maximum number of jobs. Every member keeps the metadata of all jobs in memory.
    pub(crate) jobs: u64,
    /// The maximum number of tubes. They are also in memory, and each takes as much as two or three
    /// jobs.
    pub(crate) tubes: u64,
    /// The maximum total size of job bodies, which members store on disk.
    pub(crate) job_bytes: u64,
}

impl CapacityLimits {
    /// Returns the limits that are currently in force.
    pub(crate) fn from_machine(machine: &Machine) -> Self {
        match machine.row(Key::Meta) {
            Some(Row::Meta(meta)) => Self {
                jobs: meta.jobs_max,
                tubes: meta.tubes_max,
                job_bytes: meta.job_bytes_max,
            },
            _ => Self::default(),
        }
    }

    /// Returns the limits that suit these reports, given that `self` is in force. `None` stands for
    /// a member that has not reported.
    ///
    /// Every member must be able to hold all jobs in memory, so the smallest memory counts. One
    /// disk may be too small by accident, so the limit on bodies follows the disks of a majority.
    /// It ignores compression, so that it never promises more than a disk can hold.
    pub(crate) fn for_members(
        self,
        threshold: DiskThreshold,
        members: &[Option<MemberReport>],
        voters: &[Option<MemberReport>],
    ) -> Self {
        let reported_jobs_max = |report: &Option<MemberReport>| {
            Some(report.as_ref()?.jobs_max).filter(|jobs| *jobs > 0)
        };
        let mut jobs = members
            .iter()
            .filter_map(reported_jobs_max)
            .fold(limits::JOBS_MAX_DEFAULT, u64::min);
        if members
            .iter()
            .any(|report| reported_jobs_max(report).is_none())
        {
            // A member that has not reported may have less memory, so the limit must not rise.
            jobs = jobs.min(self.jobs);
        }
        let disk = |report: &Option<MemberReport>| {
            Some(threshold.usable_bytes(report.as_ref()?.disk.if_known()?))
        };
        let mut disks: Vec<u64> = voters.iter().filter_map(disk).collect();
        disks.sort_unstable_by(|left, right| right.cmp(left));
        let job_bytes = match disks.get(voters.len() / 2) {
            Some(bytes) => limits::JOB_BYTES_MAX_DEFAULT.min(*bytes),
            None => self.job_bytes,
        };
        Self {
            jobs,
            tubes: limits::TUBES_MAX_DEFAULT.min(jobs / JOBS_PER_TUBE),
            job_bytes,
        }
    }

    /// Returns which limit makes the cluster refuse new jobs or messages, if any.
    pub(crate) fn refusal_reason(machine: &Machine) -> Option<String> {
        if machine.is_memory_full() {
            return Some(
                "memory: jobs and managed queues have reached the capacity of the smallest member"
                    .to_owned(),
            );
        }
        Self::from_machine(machine).reached_limit(&machine.server())
    }

    /// Returns a message if the cluster has reached its job limit, or has no space left for a body
    /// of the default maximum size.
    fn reached_limit(self, server: &ServerView) -> Option<String> {
        let jobs = server.ready + server.reserved + server.delayed + server.buried;
        let body_bytes_max = u64::from(limits::BODY_BYTES_DEFAULT);
        if jobs >= self.jobs {
            return Some(format!(
                "memory: {jobs} jobs have reached the capacity of the smallest member"
            ));
        }
        (server.job_bytes + body_bytes_max > self.job_bytes).then(|| {
            format!(
                "disk: {} bytes of bodies have reached the capacity of the members",
                server.job_bytes
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DiskSpace;

    const CURRENT: CapacityLimits = CapacityLimits {
        jobs: 500,
        tubes: 70,
        job_bytes: 7,
    };

    fn report(jobs_max: u64, disk: u64) -> Option<MemberReport> {
        let disk = DiskSpace {
            free: disk,
            total: disk,
        };
        Some(MemberReport {
            jobs_max,
            disk,
            ..MemberReport::default()
        })
    }

    fn new_limits(all: &[Option<MemberReport>]) -> (u64, u64) {
        let capacity = CURRENT.for_members(DiskThreshold::default(), all, all);
        (capacity.jobs, capacity.job_bytes)
    }

    #[test]
    fn limits_follow_the_smallest_memory_and_the_disks_of_a_majority() {
        let all = [report(900, 1_000), report(800, 100), report(700, 2_000)];
        assert_eq!(
            new_limits(&all),
            (700, 900),
            "the threshold takes a tenth of the disk"
        );
        let huge = [report(u64::MAX, 1 << 50), report(u64::MAX, 1 << 50)];
        let defaults = (limits::JOBS_MAX_DEFAULT, limits::JOB_BYTES_MAX_DEFAULT);
        assert_eq!(new_limits(&huge), defaults);
    }

    #[test]
    fn limits_do_not_rise_without_enough_reports() {
        assert_eq!(new_limits(&[report(900, 1_000), None]), (500, 7));
        assert_eq!(
            new_limits(&[report(400, 1_000), None, report(0, 500)]),
            (400, 450)
        );
    }

    #[test]
    fn the_reached_limit_is_named() {
        let capacity = CapacityLimits {
            jobs: 10,
            job_bytes: 100_000,
            ..CURRENT
        };
        let server = |ready, job_bytes| ServerView {
            ready,
            job_bytes,
            ..ServerView::default()
        };
        assert_eq!(capacity.reached_limit(&server(9, 30_000)), None);
        let reason = |server| capacity.reached_limit(&server).unwrap_or_default();
        assert!(reason(server(10, 10)).starts_with("memory: 10 jobs"));
        assert!(reason(server(1, 40_000)).starts_with("disk: 40000 bytes"));
    }
}

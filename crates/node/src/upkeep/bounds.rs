use trellis_queue::{Key, Machine, Row, ServerView};
use trellis_types::limits;

use super::{DiskMark, Seen};

/// Jobs that there may be for each tube. What a member says that it can hold leaves room for so many.
const JOBS_PER_TUBE: u64 = 7;

/// The most that the cluster may have of what grows with its jobs: replicated settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// Jobs: their heads are in every member's memory.
    pub(crate) jobs: u64,
    /// Tubes: likewise, and each takes as much as two or three jobs.
    pub(crate) tubes: u64,
    /// Bytes of bodies: they are on every member's disk.
    pub(crate) job_bytes: u64,
}

impl Bounds {
    /// Those in force.
    pub(crate) fn of(machine: &Machine) -> Self {
        match machine.row(Key::Meta) {
            Some(Row::Meta(meta)) => Self {
                jobs: meta.jobs_max,
                tubes: meta.tubes_max,
                job_bytes: meta.job_bytes_max,
            },
            _ => Self::default(),
        }
    }

    /// What they should be. `None` is a member that was not heard yet.
    ///
    /// Memory is planned alike for all, so the smallest counts; a disk may be short by accident, so the
    /// smallest of a majority does. Bodies count as they are and not as the disk compresses them: it
    /// is promised no more than it has.
    pub(crate) fn for_members(
        self,
        mark: DiskMark,
        members: &[Option<Seen>],
        voters: &[Option<Seen>],
    ) -> Self {
        let told = |seen: &Option<Seen>| Some(seen.as_ref()?.jobs_max).filter(|jobs| *jobs > 0);
        let mut jobs = members
            .iter()
            .filter_map(told)
            .fold(limits::JOBS_MAX_DEFAULT, u64::min);
        if members.iter().any(|seen| told(seen).is_none()) {
            // One that was never heard, or is of an older version, may have less.
            jobs = jobs.min(self.jobs);
        }
        let disk = |seen: &Option<Seen>| Some(mark.above(seen.as_ref()?.disk.known()?));
        let mut disks: Vec<u64> = voters.iter().filter_map(disk).collect();
        disks.sort_unstable_by(|one, other| other.cmp(one));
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

    /// Which of them is reached, in words.
    pub(crate) fn reached_by(self, server: &ServerView) -> Option<String> {
        let jobs = server.ready + server.reserved + server.delayed + server.buried;
        let longest = u64::from(limits::BODY_BYTES_DEFAULT);
        if jobs >= self.jobs {
            return Some(format!(
                "memory: {jobs} jobs have reached the capacity of the smallest member"
            ));
        }
        (server.job_bytes + longest > self.job_bytes).then(|| {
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
    use crate::upkeep::DiskSpace;

    const SET: Bounds = Bounds {
        jobs: 500,
        tubes: 70,
        job_bytes: 7,
    };

    fn seen(jobs_max: u64, disk: u64) -> Option<Seen> {
        let disk = DiskSpace {
            free: disk,
            total: disk,
        };
        Some(Seen {
            jobs_max,
            disk,
            ..Seen::default()
        })
    }

    fn wanted(all: &[Option<Seen>]) -> (u64, u64) {
        let wanted = SET.for_members(DiskMark::default(), all, all);
        (wanted.jobs, wanted.job_bytes)
    }

    #[test]
    fn the_smallest_memory_counts_and_the_smallest_disk_of_a_majority() {
        let all = [seen(900, 1_000), seen(800, 100), seen(700, 2_000)];
        assert_eq!(wanted(&all), (700, 900), "a tenth of the disk is its mark");
        let huge = [seen(u64::MAX, 1 << 50), seen(u64::MAX, 1 << 50)];
        let most = (limits::JOBS_MAX_DEFAULT, limits::JOB_BYTES_MAX_DEFAULT);
        assert_eq!(wanted(&huge), most);
    }

    #[test]
    fn nothing_is_allowed_that_a_silent_member_may_not_hold() {
        assert_eq!(wanted(&[seen(900, 1_000), None]), (500, 7));
        assert_eq!(wanted(&[seen(400, 1_000), None, seen(0, 500)]), (400, 450));
    }

    #[test]
    fn it_is_said_which_bound_is_reached() {
        let bounds = Bounds {
            jobs: 10,
            job_bytes: 100_000,
            ..SET
        };
        let server = |ready, job_bytes| ServerView {
            ready,
            job_bytes,
            ..ServerView::default()
        };
        assert_eq!(bounds.reached_by(&server(9, 30_000)), None);
        let why = |server| bounds.reached_by(&server).unwrap_or_default();
        assert!(why(server(10, 10)).starts_with("memory: 10 jobs"));
        assert!(why(server(1, 40_000)).starts_with("disk: 40000 bytes"));
    }
}

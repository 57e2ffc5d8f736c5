//! The in-memory form of jobs, which is optimized for size.

use std::collections::BTreeMap;

use trellis_types::{JobId, Priority, Seconds, SessionId, Timestamp};

use super::counts::reduce;
use crate::{JobRow, JobState, TubeId};

/// A job's metadata. It is compact, because a cluster may have hundreds of millions of jobs. The
/// details of a reservation are in `Machine::reservations`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Job {
    pub(crate) id: JobId,
    pub(crate) order: u64,
    pub(crate) tube: TubeId,
    pub(crate) created: Timestamp,
    pub(crate) state: PackedState,
    pub(crate) priority: Priority,
    pub(crate) delay: Seconds,
    pub(crate) ttr: Seconds,
    pub(crate) reserves: u32,
    pub(crate) timeouts: u32,
    pub(crate) releases: u32,
    pub(crate) buries: u32,
    pub(crate) kicks: u32,
    pub(crate) body_bytes: u32,
    pub(crate) body_crc: u32,
}

/// A [`JobState`] without the details of a reservation, to keep [`Job`] small.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum PackedState {
    /// Holds [`JobRow::ready_since`].
    Ready(Timestamp),
    Delayed(Timestamp),
    Reserved,
    /// Holds the sequence number that orders buried jobs.
    Buried(u64),
}

/// The sort key of a ready job in its tube. The smallest key is served first.
///
/// `order` normally equals the job ID, which gives beanstalkd's order by (priority, ID). The ID
/// breaks ties.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReadyKey {
    pub(crate) priority: Priority,
    /// For a head in a fair queue, how many messages of its key are in flight. Otherwise 0.
    pub(crate) in_flight: u32,
    pub(crate) order: u64,
    pub(crate) job: JobId,
}

impl ReadyKey {
    /// The smallest possible key, for use as a range bound.
    pub(crate) const FIRST: Self = Self {
        priority: Priority(0),
        in_flight: 0,
        order: 0,
        job: JobId(0),
    };
}

/// A position in a scan of the jobs of a tube that are not reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingCursor {
    /// The number of the tube's index: ready without a key, ready with a key, delayed or buried.
    pub(crate) index: u8,
    /// The message group, due time or burial sequence number.
    pub(crate) major: u64,
    pub(crate) key: ReadyKey,
}

impl WaitingCursor {
    /// The start of a scan.
    pub const FIRST: Self = Self {
        index: 0,
        major: 0,
        key: ReadyKey::FIRST,
    };
}

impl Job {
    pub(crate) fn ready_key(&self) -> ReadyKey {
        ReadyKey {
            priority: self.priority,
            in_flight: 0,
            order: self.order,
            job: self.id,
        }
    }

    /// Returns when the job became ready, or `None` if it is in another state. If that is not
    /// recorded, it is estimated as the time at which the job first became due.
    pub(crate) fn ready_since(&self) -> Option<Timestamp> {
        match self.state {
            PackedState::Ready(Timestamp(0)) if self.kicks > 0 => Some(self.created),
            PackedState::Ready(Timestamp(0)) => Some(self.created.after(self.delay)),
            PackedState::Ready(since) => Some(since),
            _ => None,
        }
    }

    /// Returns the job's row, without a trailer or worker. `undelivered` is the number of its
    /// reservations that no client received.
    pub(crate) fn row(&self, state: JobState, undelivered: u32) -> JobRow {
        JobRow {
            id: self.id,
            order: self.order,
            tube: self.tube,
            priority: self.priority,
            delay: self.delay,
            ttr: self.ttr,
            created: self.created,
            state,
            ready_since: match self.state {
                PackedState::Ready(since) => since,
                _ => Timestamp(0),
            },
            reserves: self.reserves,
            undelivered,
            timeouts: self.timeouts,
            releases: self.releases,
            buries: self.buries,
            kicks: self.kicks,
            body_bytes: self.body_bytes,
            body_crc: self.body_crc,
            trailer_bytes: 0,
            worker: None,
        }
    }

    pub(crate) fn from_row(row: &JobRow) -> Self {
        Self {
            id: row.id,
            order: row.order,
            tube: row.tube,
            created: row.created,
            state: PackedState::from_state(row.state, row.ready_since),
            priority: row.priority,
            delay: row.delay,
            ttr: row.ttr,
            reserves: row.reserves,
            timeouts: row.timeouts,
            releases: row.releases,
            buries: row.buries,
            kicks: row.kicks,
            body_bytes: row.body_bytes,
            body_crc: row.body_crc,
        }
    }
}

impl PackedState {
    pub(crate) fn from_state(state: JobState, ready_since: Timestamp) -> Self {
        match state {
            JobState::Ready => Self::Ready(ready_since),
            JobState::Delayed { until } => Self::Delayed(until),
            JobState::Reserved { .. } => Self::Reserved,
            JobState::Buried { sequence } => Self::Buried(sequence),
        }
    }
}

/// A job's current reservation. It has the fields of [`JobState::Reserved`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Reservation {
    pub(crate) holder: SessionId,
    pub(crate) deadline: Timestamp,
    /// Orders reservations by when they were made.
    pub(crate) sequence: u64,
    /// 0 if it is not recorded.
    pub(crate) reserved_at: Timestamp,
    /// The TTR that was granted when the reservation began, or 0 if it is not recorded.
    pub(crate) initial_ttr: Seconds,
    /// [`JobState::Reserved`] describes this field and the next two.
    pub(crate) grace_s: u8,
    pub(crate) is_taken_over: bool,
    pub(crate) is_lost: bool,
}

impl Reservation {
    pub(crate) fn from_state(state: JobState) -> Option<Self> {
        match state {
            JobState::Reserved {
                holder,
                deadline,
                sequence,
                reserved_at,
                initial_ttr,
                grace_s,
                is_taken_over,
                is_lost,
            } => Some(Self {
                holder,
                deadline,
                sequence,
                reserved_at,
                initial_ttr,
                grace_s,
                is_taken_over,
                is_lost,
            }),
            _ => None,
        }
    }

    pub(crate) fn state(self) -> JobState {
        JobState::Reserved {
            holder: self.holder,
            deadline: self.deadline,
            sequence: self.sequence,
            reserved_at: self.reserved_at,
            initial_ttr: self.initial_ttr,
            grace_s: self.grace_s,
            is_taken_over: self.is_taken_over,
            is_lost: self.is_lost,
        }
    }
}

/// All jobs by ID, stored in pages of consecutive IDs.
///
/// IDs are assigned in ascending order, and a `BTreeMap` that grows only at its end leaves its
/// nodes half empty. Storing jobs in it directly would waste about 80 bytes per job, whereas a page
/// fills completely.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Jobs {
    /// Each page is non-empty.
    pages: BTreeMap<u64, Page>,
    len: u64,
}

/// A page covers 2^`PAGE_BITS` IDs. Larger pages make removals slower, and smaller ones make the
/// map larger.
const PAGE_BITS: u32 = 5;

#[derive(Clone, Debug, Default, PartialEq)]
struct Page {
    /// Has the [`bit_of`] each job. A search of `jobs` would miss the CPU cache at every step.
    present: u32,
    /// Sorted by ID.
    jobs: Vec<Job>,
}

impl Page {
    /// Returns the index that a job has, or would get: the number of jobs with a lower ID.
    fn rank(&self, id: JobId) -> usize {
        (self.present & bit_of(id).wrapping_sub(1)).count_ones() as usize
    }

    fn position(&self, id: JobId) -> Option<usize> {
        (self.present & bit_of(id) != 0).then(|| self.rank(id))
    }
}

impl Jobs {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn get(&self, id: JobId) -> Option<&Job> {
        let page = self.pages.get(&page_of(id))?;
        page.jobs.get(page.position(id)?)
    }

    /// Returns the jobs with a higher ID than `id`, in order.
    pub(crate) fn after(&self, id: JobId) -> impl Iterator<Item = &Job> {
        let pages = self.pages.range(page_of(id)..);
        let jobs = pages.flat_map(|(_, page)| &page.jobs);
        jobs.skip_while(move |job| job.id <= id)
    }

    pub(crate) fn get_mut(&mut self, id: JobId) -> Option<&mut Job> {
        let page = self.pages.get_mut(&page_of(id))?;
        let index = page.position(id)?;
        page.jobs.get_mut(index)
    }

    /// Adds a job. Returns `false` and changes nothing if its ID is taken.
    pub(crate) fn insert(&mut self, job: Job) -> bool {
        let page = self.pages.entry(page_of(job.id)).or_default();
        if page.position(job.id).is_some() {
            return false;
        }
        page.present |= bit_of(job.id);
        page.jobs.insert(page.rank(job.id), job);
        self.len = self.len.saturating_add(1);
        true
    }

    pub(crate) fn remove(&mut self, id: JobId) -> Option<Job> {
        let page = self.pages.get_mut(&page_of(id))?;
        let job = page.jobs.remove(page.position(id)?);
        page.present &= !bit_of(id);
        reduce(&mut self.len, 1);
        if page.jobs.is_empty() {
            self.pages.remove(&page_of(id));
        } else if page.jobs.len() <= page.jobs.capacity() / 4 {
            // A few long-lived jobs must not keep the memory of a whole page allocated.
            page.jobs.shrink_to_fit();
        }
        Some(job)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Job> {
        self.pages.values().flat_map(|page| &page.jobs)
    }
}

fn page_of(id: JobId) -> u64 {
    id.0 >> PAGE_BITS
}

/// Returns the bit that stands for a job within its page.
fn bit_of(id: JobId) -> u32 {
    1 << (id.0 % (1 << PAGE_BITS))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(id: u64) -> Job {
        Job {
            id: JobId(id),
            order: id,
            tube: TubeId(1),
            created: Timestamp(0),
            state: PackedState::Ready(Timestamp(0)),
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(1),
            reserves: 0,
            timeouts: 0,
            releases: 0,
            buries: 0,
            kicks: 0,
            body_bytes: 0,
            body_crc: 0,
        }
    }

    /// The budget of a ready job is 150 bytes: 88 for this struct, and about 48 for its entry in
    /// the tube's ready set.
    #[test]
    fn job_metadata_stays_small() {
        assert_eq!(size_of::<Job>(), 88);
        assert_eq!(size_of::<ReadyKey>(), 24);
    }

    #[test]
    fn jobs_are_found_and_listed_by_id_in_any_insertion_order() {
        let mut jobs = Jobs::default();
        for id in [70, 3, 1, 32, 31, 64, 2] {
            assert!(jobs.insert(job(id)));
        }
        assert!(!jobs.insert(job(32)), "a duplicate ID is rejected");
        assert_eq!(jobs.len(), 7);
        let listed: Vec<u64> = jobs.iter().map(|job| job.id.0).collect();
        assert_eq!(listed, [1, 2, 3, 31, 32, 64, 70]);

        assert_eq!(jobs.remove(JobId(31)).map(|job| job.id), Some(JobId(31)));
        assert_eq!(jobs.remove(JobId(31)), None);
        assert!(jobs.get(JobId(31)).is_none());
        assert!(jobs.get_mut(JobId(32)).is_some());
        assert_eq!(jobs.len(), 6);
    }

    #[test]
    fn a_job_is_found_in_a_page_with_gaps() {
        for removed in [&[0_u64, 1, 2][..], &[31, 30], &[5, 6, 20], &[0, 9, 31], &[]] {
            let mut jobs = Jobs::default();
            for id in 0..64 {
                jobs.insert(job(id));
            }
            for id in removed {
                assert_eq!(jobs.remove(JobId(*id)).map(|job| job.id.0), Some(*id));
            }
            for id in 0..70 {
                let found = jobs.get(JobId(id)).map(|job| job.id.0);
                let exists = id < 64 && !removed.contains(&id);
                assert_eq!(found, exists.then_some(id), "without {removed:?}");
                assert_eq!(jobs.get_mut(JobId(id)).is_some(), exists);
            }
        }
    }

    #[test]
    fn empty_pages_are_removed() {
        let mut jobs = Jobs::default();
        for id in 0..1_000 {
            jobs.insert(job(id));
        }
        for id in 0..1_000 {
            jobs.remove(JobId(id));
        }
        assert_eq!(jobs, Jobs::default());
    }

    #[test]
    fn a_nearly_empty_page_shrinks() {
        let mut jobs = Jobs::default();
        for id in 0..32 {
            jobs.insert(job(id));
        }
        for id in 1..32 {
            jobs.remove(JobId(id));
        }
        assert!(jobs.pages[&0].jobs.capacity() < 4);
    }
}

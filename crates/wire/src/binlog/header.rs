//! The job header of a binlog record, and its layout in each format version.

use trellis_types::{JobId, Priority};

/// The job metadata in a binlog record. Durations are in nanoseconds, and timestamps in nanoseconds
/// since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub job: JobId,
    pub priority: Priority,
    /// The delay of the latest put or release.
    pub delay_ns: u64,
    /// Time to run: how long a worker may keep the job reserved.
    pub ttr_ns: u64,
    /// The length of the body, without its CRLF.
    pub body_bytes: u32,
    /// When the job was put.
    pub created_ns: u64,
    /// When a delayed job becomes ready.
    pub deadline_ns: u64,
    /// The number of times that the job was reserved.
    pub reserves: u32,
    /// The number of reservations that timed out.
    pub timeouts: u32,
    pub releases: u32,
    pub buries: u32,
    pub kicks: u32,
    pub state: State,
}

/// The state that a job has after beanstalkd restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Deleted,
    /// The job was ready or reserved.
    Ready,
    Buried,
    /// The job becomes ready at `deadline_ns`.
    Delayed,
}

/// The properties in which the two format versions differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    /// The width of the field that holds the length of the tube name.
    pub(super) name_length_bytes: usize,
    pub(super) header_bytes: usize,
    /// The number of nanoseconds in the version's unit of time.
    time_unit_ns: u64,
}

pub(super) const VERSION_7: Layout = Layout {
    name_length_bytes: 4,
    header_bytes: 80,
    time_unit_ns: 1,
};

pub(super) const VERSION_5: Layout = Layout {
    name_length_bytes: 8,
    header_bytes: 77,
    time_unit_ns: 1_000,
};

/// The offset of the state byte in a header. Only padding follows it.
pub(super) const STATE_OFFSET: usize = 76;

impl Layout {
    /// Parses a header. Returns `None` if it is truncated or has values that beanstalkd would not
    /// write.
    pub(super) fn parse_header(self, bytes: &[u8]) -> Option<Header> {
        let time = |offset| u64_at(bytes, offset)?.checked_mul(self.time_unit_ns);
        let state = match bytes.get(STATE_OFFSET)? {
            0 => State::Deleted,
            // State 2 is "reserved", but a reservation does not survive a restart.
            1 | 2 => State::Ready,
            3 => State::Buried,
            4 => State::Delayed,
            _ => return None,
        };
        let header = Header {
            job: JobId(u64_at(bytes, 0)?),
            priority: Priority(u32_at(bytes, 8)?),
            delay_ns: time(16)?,
            ttr_ns: time(24)?,
            body_bytes: u32_at(bytes, 32)?.checked_sub(2)?,
            created_ns: time(40)?,
            deadline_ns: time(48)?,
            reserves: u32_at(bytes, 56)?,
            timeouts: u32_at(bytes, 60)?,
            releases: u32_at(bytes, 64)?,
            buries: u32_at(bytes, 68)?,
            kicks: u32_at(bytes, 72)?,
            state,
        };
        let is_valid = header.job.0 > 0 && is_valid_ttr(header.ttr_ns) && header.created_ns > 0;
        is_valid.then_some(header)
    }

    /// Whether `bytes` look like a header from a 32-bit machine, on which 8-byte fields need not be
    /// aligned to 8 bytes.
    pub(super) fn is_32_bit_header(self, bytes: &[u8]) -> bool {
        let ttr = u64_at(bytes, 20).and_then(|ttr| ttr.checked_mul(self.time_unit_ns));
        let state = bytes.get(68);
        ttr.is_some_and(is_valid_ttr) && state.is_some_and(|state| (1..=4).contains(state))
    }
}

/// Whether `ns` is a possible time to run: a whole number of seconds from 1 to 2^32-1.
fn is_valid_ttr(ns: u64) -> bool {
    const SECOND: u64 = 1_000_000_000;
    ns.is_multiple_of(SECOND) && (1..=u64::from(u32::MAX)).contains(&(ns / SECOND))
}

pub(super) fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    let field = bytes.get(offset..offset.checked_add(4)?)?;
    Some(u32::from_le_bytes(field.try_into().ok()?))
}

pub(super) fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    let field = bytes.get(offset..offset.checked_add(8)?)?;
    Some(u64::from_le_bytes(field.try_into().ok()?))
}

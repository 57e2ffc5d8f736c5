use trellis_types::{JobId, Priority};

/// What a record says of a job. Times are nanoseconds, moments those of the wall clock since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Which job.
    pub job: JobId,
    /// Its urgency.
    pub priority: Priority,
    /// The delay last asked for.
    pub delay_ns: u64,
    /// How long a worker may hold it.
    pub ttr_ns: u64,
    /// Length of its body, without the CRLF.
    pub body_bytes: u32,
    /// When it was put.
    pub created_ns: u64,
    /// When a delayed job becomes ready.
    pub deadline_ns: u64,
    /// Reservations so far.
    pub reserves: u32,
    /// Reservations that ran out of time.
    pub timeouts: u32,
    /// Releases so far.
    pub releases: u32,
    /// Burials so far.
    pub buries: u32,
    /// Kicks so far.
    pub kicks: u32,
    /// Where it is in its life.
    pub state: State,
}

/// Where a job is in its life, as far as a restart knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It is no more.
    Deleted,
    /// May be reserved, or was.
    Ready,
    /// Laid aside.
    Buried,
    /// Becomes ready at `deadline_ns`.
    Delayed,
}

/// The two ways in which headers are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    /// Bytes of the length of a tube's name.
    pub(super) name_length_bytes: usize,
    pub(super) header_bytes: usize,
    /// Nanoseconds in a unit of time.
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

/// Where a header has its state; what follows is only filling.
pub(super) const STATE_OFFSET: usize = 76;

impl Layout {
    /// Reads a header; `None` if no beanstalkd would write it.
    pub(super) fn parse_header(self, bytes: &[u8]) -> Option<Header> {
        let time = |offset| u64_at(bytes, offset)?.checked_mul(self.time_unit_ns);
        let state = match bytes.get(STATE_OFFSET)? {
            0 => State::Deleted,
            // A reservation ends with the server.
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

    /// Whether a header of a 32-bit machine stands here, where eight-byte numbers need not begin at a multiple of eight.
    pub(super) fn is_32_bit_header(self, bytes: &[u8]) -> bool {
        let ttr = u64_at(bytes, 20).and_then(|ttr| ttr.checked_mul(self.time_unit_ns));
        let state = bytes.get(68);
        ttr.is_some_and(is_valid_ttr) && state.is_some_and(|state| (1..=4).contains(state))
    }
}

/// Clients give it in whole seconds, at least one and at most 2^32-1.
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

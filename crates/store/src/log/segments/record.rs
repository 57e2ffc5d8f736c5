//! The encoding of the records in an atomic write. A record may span sectors, and its integers are
//! little-endian.
//!
//! ```text
//! put:       1 | index (8) | frame length (4) | frame
//! remove:    2 | start (8) | end (8)
//! set value: 3 | name length (1) | value length (4) | name | value
//! ```

use super::super::engine::LogOp;

/// The tag that is read after the last record, because the rest of the last sector is filled with
/// zeros.
pub(super) const PADDING: u8 = 0;
pub(super) const PUT: u8 = 1;
pub(super) const REMOVE: u8 = 2;
pub(super) const SET_VALUE: u8 = 3;

/// The size of the tag, the index and the frame's length.
pub(super) const PUT_HEADER_BYTES: usize = 1 + 8 + 4;
/// The size of the tag and both ends of the range.
const REMOVE_BYTES: usize = 1 + 8 + 8;
/// The size of the tag and the lengths of the name and the value.
const SET_VALUE_HEADER_BYTES: usize = 1 + 1 + 4;

/// A [`LogOp`] in the form in which it is stored, with borrowed data.
#[derive(Clone, Copy, Debug)]
pub(super) enum LogRecord<'a> {
    Put { index: u64, frame: &'a [u8] },
    Remove { start: u64, end: u64 },
    SetValue { name: &'a str, value: &'a [u8] },
}

impl<'a> From<&'a LogOp<'_>> for LogRecord<'a> {
    fn from(op: &'a LogOp<'_>) -> Self {
        match op {
            LogOp::Put { index, frame } => Self::Put {
                index: *index,
                frame,
            },
            LogOp::Remove { range } => Self::Remove {
                start: range.start,
                end: range.end,
            },
            LogOp::SetValue { name, value } => Self::SetValue { name, value },
        }
    }
}

impl LogRecord<'_> {
    pub(super) fn encoded_len(&self) -> usize {
        match self {
            Self::Put { frame, .. } => PUT_HEADER_BYTES + frame.len(),
            Self::Remove { .. } => REMOVE_BYTES,
            Self::SetValue { name, value } => SET_VALUE_HEADER_BYTES + name.len() + value.len(),
        }
    }

    /// Whether the record's lengths fit in their fields of the encoding.
    pub(super) fn lengths_fit(&self) -> bool {
        match self {
            Self::Put { frame, .. } => u32::try_from(frame.len()).is_ok(),
            Self::Remove { .. } => true,
            Self::SetValue { name, value } => {
                u8::try_from(name.len()).is_ok() && u32::try_from(value.len()).is_ok()
            }
        }
    }

    /// Passes the encoded record to `emit` in pieces. The caller must have checked
    /// [`Self::lengths_fit`].
    pub(super) fn encode(&self, mut emit: impl FnMut(&[u8])) {
        match self {
            Self::Put { index, frame } => {
                let mut header = [PUT; PUT_HEADER_BYTES];
                header[1..9].copy_from_slice(&index.to_le_bytes());
                header[9..].copy_from_slice(&(frame.len() as u32).to_le_bytes());
                emit(&header);
                emit(frame);
            }
            Self::Remove { start, end } => {
                let mut encoded = [REMOVE; REMOVE_BYTES];
                encoded[1..9].copy_from_slice(&start.to_le_bytes());
                encoded[9..].copy_from_slice(&end.to_le_bytes());
                emit(&encoded);
            }
            Self::SetValue { name, value } => {
                let mut header = [SET_VALUE; SET_VALUE_HEADER_BYTES];
                header[1] = name.len() as u8;
                header[2..].copy_from_slice(&(value.len() as u32).to_le_bytes());
                emit(&header);
                emit(name.as_bytes());
                emit(value);
            }
        }
    }
}

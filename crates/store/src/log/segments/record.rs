use super::super::engine::LogOp;

/// Behind the last line of a group there is nothing, or this.
pub(super) const PADDING: u8 = 0;
pub(super) const PUT: u8 = 1;
pub(super) const REMOVE: u8 = 2;
pub(super) const SET_VALUE: u8 = 3;

/// Bytes before a frame: kind, index, length.
pub(super) const PUT_HEADER_BYTES: usize = 1 + 8 + 4;
/// Kind, both ends of the range.
const REMOVE_BYTES: usize = 1 + 8 + 8;
/// Kind, length of name and value.
const SET_VALUE_HEADER_BYTES: usize = 1 + 1 + 4;

/// A step as it lies in a group.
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
    /// Bytes that it takes in a group.
    pub(super) fn encoded_len(&self) -> usize {
        match self {
            Self::Put { frame, .. } => PUT_HEADER_BYTES + frame.len(),
            Self::Remove { .. } => REMOVE_BYTES,
            Self::SetValue { name, value } => SET_VALUE_HEADER_BYTES + name.len() + value.len(),
        }
    }

    /// Whether its lengths fit the numbers that say so.
    pub(super) fn lengths_fit(&self) -> bool {
        match self {
            Self::Put { frame, .. } => u32::try_from(frame.len()).is_ok(),
            Self::Remove { .. } => true,
            Self::SetValue { name, value } => {
                u8::try_from(name.len()).is_ok() && u32::try_from(value.len()).is_ok()
            }
        }
    }

    /// Hands its bytes to `put`, in order. It fits.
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

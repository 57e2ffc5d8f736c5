//! Parses a `VersionEdit` of RocksDB's MANIFEST, only to find its place in an atomic group.
//!
//! An atomic flush writes one edit per column family, with a single sync. Each edit records how
//! many more follow, and RocksDB ignores a group that is incomplete. The tags are those of
//! RocksDB's `db/version_edit.h`, and must be rechecked at each RocksDB upgrade.

/// The tags whose value is one varint, such as the log number, the next file number and the last
/// sequence number.
const VARINT_TAGS: [u64; 7] = [2, 3, 4, 9, 10, 200, 203];
/// The tags whose value is one string: the comparator, and the name of a new column family.
const STRING_TAGS: [u64; 2] = [1, 201];
const COMPACT_CURSOR: u64 = 5;
const DELETED_FILE: u64 = 6;
const NEW_FILE: u64 = 103;
const FAMILY_DROPPED: u64 = 202;
const IN_ATOMIC_GROUP: u64 = 300;
const NEW_BLOB_FILE: u64 = 400;
const BLOB_GARBAGE: u64 = 401;
/// Marks a tag that older versions of RocksDB may skip. Its value is one string.
const IGNORABLE_TAG_BIT: u64 = 1 << 13;

/// Returns how many edits of the same atomic group follow the edit in `payload`. Returns `None` if
/// it is not part of a group, or cannot be parsed to its end.
pub(super) fn remaining_in_group(payload: &[u8]) -> Option<u64> {
    let mut cursor = FieldCursor(payload);
    let mut remaining = None;
    while !cursor.0.is_empty() {
        match cursor.varint()? {
            tag if VARINT_TAGS.contains(&tag) => cursor.skip_varints(1)?,
            tag if STRING_TAGS.contains(&tag) => cursor.skip_strings(1)?,
            COMPACT_CURSOR => {
                cursor.skip_varints(1)?;
                cursor.skip_strings(1)?;
            }
            DELETED_FILE => cursor.skip_varints(2)?,
            NEW_FILE => {
                cursor.skip_varints(3)?;
                cursor.skip_strings(2)?;
                cursor.skip_varints(2)?;
                cursor.skip_fields_until(1)?;
            }
            FAMILY_DROPPED => {}
            IN_ATOMIC_GROUP => remaining = Some(cursor.varint()?),
            NEW_BLOB_FILE => {
                cursor.skip_varints(3)?;
                cursor.skip_strings(2)?;
                cursor.skip_fields_until(0)?;
            }
            BLOB_GARBAGE => {
                cursor.skip_varints(3)?;
                cursor.skip_fields_until(0)?;
            }
            tag if tag & IGNORABLE_TAG_BIT != 0 => cursor.skip_strings(1)?,
            _ => return None,
        }
    }
    remaining
}

/// The unparsed rest of an edit. Its methods return `None` if the input ends early.
struct FieldCursor<'a>(&'a [u8]);

impl FieldCursor<'_> {
    fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    fn skip_varints(&mut self, count: usize) -> Option<()> {
        (0..count).try_for_each(|_| self.varint().map(drop))
    }

    /// Skips `count` length-prefixed strings.
    fn skip_strings(&mut self, count: usize) -> Option<()> {
        (0..count).try_for_each(|_| {
            let len = usize::try_from(self.varint()?).ok()?;
            self.0 = self.0.get(len..)?;
            Some(())
        })
    }

    /// Skips pairs of a tag and a string, up to and including `end_tag`.
    fn skip_fields_until(&mut self, end_tag: u64) -> Option<()> {
        while self.varint()? != end_tag {
            self.skip_strings(1)?;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns an edit with a log number, a new file with one custom field, and a column family,
    /// followed by `group`.
    fn version_edit(group: &[u8]) -> Vec<u8> {
        let new_file = [103, 0, 9, 200, 1, 1, b'a', 1, b'b', 3, 4, 5, 1, 7, 1];
        [&[2, 0x80, 1][..], &new_file, &[0xc8, 1, 3], group].concat()
    }

    #[test]
    fn only_a_valid_edit_in_an_atomic_group_has_a_remaining_count() {
        assert_eq!(remaining_in_group(&version_edit(&[0xac, 2, 4])), Some(4));
        assert_eq!(remaining_in_group(&version_edit(&[0xac, 2, 0])), Some(0));
        assert_eq!(remaining_in_group(&version_edit(&[])), None);
        assert_eq!(
            remaining_in_group(&version_edit(&[0xac, 2, 4, 99])),
            None,
            "an unknown tag makes the edit invalid"
        );
        let mut truncated = version_edit(&[0xac, 2, 4]);
        while truncated.pop().is_some() {
            assert_eq!(remaining_in_group(&truncated), None, "{truncated:?}");
        }
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_bytes_terminates(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            remaining_in_group(&bytes);
        }
    }
}

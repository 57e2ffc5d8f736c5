/// A disk writes this as a whole or not at all, in bytes.
pub(crate) const SECTOR_BYTES: usize = 512;
/// Bytes of the head of each: checksum, attempt, group, place in the group, size of the group.
const HEADER_BYTES: usize = 24;
/// Bytes of a group's content that one sector takes.
pub(super) const PAYLOAD_BYTES: usize = SECTOR_BYTES - HEADER_BYTES;

/// What every checksum begins with, so that a sector of something else is none of ours.
const CHECKSUM_SEED: u32 = 0x7472_6c67;

/// What a sector says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SectorHeader {
    /// The group it belongs to. Groups are numbered without holes, for ever, from 1.
    pub(super) write_number: u64,
    /// Drawn at each opening: tells a group from one of the same number that a crash left
    /// unfinished.
    pub(super) attempt: u32,
    /// Which sector of the group it is, from 0.
    pub(super) index: u32,
    /// How many sectors the group has.
    pub(super) sector_count: u32,
}

/// The bytes of a sector are not those that were written there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DamagedSectorError;

impl SectorHeader {
    /// Writes the head of `sector`, whose content is there already.
    pub(super) fn seal(self, sector: &mut [u8; SECTOR_BYTES]) {
        sector[4..8].copy_from_slice(&self.attempt.to_le_bytes());
        sector[8..16].copy_from_slice(&self.write_number.to_le_bytes());
        sector[16..20].copy_from_slice(&self.index.to_le_bytes());
        sector[20..24].copy_from_slice(&self.sector_count.to_le_bytes());
        let crc = checksum(sector);
        sector[..4].copy_from_slice(&crc.to_le_bytes());
    }

    /// The head of `sector`; `None` if it was never written since its file was made.
    pub(super) fn read(sector: &[u8; SECTOR_BYTES]) -> Result<Option<Self>, DamagedSectorError> {
        if sector[..HEADER_BYTES] == [0; HEADER_BYTES] && sector.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let [crc, attempt, low, high, index, sector_count] =
            [0, 4, 8, 12, 16, 20].map(|position| read_u32(sector, position));
        let header = Self {
            write_number: u64::from(high) << 32 | u64::from(low),
            attempt,
            index,
            sector_count,
        };
        let is_valid = crc == checksum(sector) && header.write_number > 0 && index < sector_count;
        is_valid.then_some(Some(header)).ok_or(DamagedSectorError)
    }

    /// Whether `next` lies right behind this one in the same group.
    pub(super) fn is_followed_by(self, next: Self) -> bool {
        let expected = Self {
            index: self.index.wrapping_add(1),
            ..self
        };
        expected == next
    }

    pub(super) fn is_last(self) -> bool {
        self.index + 1 == self.sector_count
    }
}

/// What of the group's content lies in `sector`.
pub(super) fn payload(sector: &[u8; SECTOR_BYTES]) -> &[u8] {
    &sector[HEADER_BYTES..]
}

/// Where in a group's sectors the byte `at` of its content lies.
pub(super) fn byte_offset(payload_offset: usize) -> usize {
    payload_offset / PAYLOAD_BYTES * SECTOR_BYTES + HEADER_BYTES + payload_offset % PAYLOAD_BYTES
}

/// How many sectors a content of so many bytes takes; one at least.
pub(super) fn sectors_for(bytes: usize) -> usize {
    bytes.div_ceil(PAYLOAD_BYTES).max(1)
}

fn checksum(sector: &[u8; SECTOR_BYTES]) -> u32 {
    crc32c::crc32c_append(CHECKSUM_SEED, &sector[4..])
}

fn read_u32(sector: &[u8; SECTOR_BYTES], position: usize) -> u32 {
    let mut bytes = [0; 4];
    bytes.copy_from_slice(&sector[position..position + 4]);
    u32::from_le_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_of_a_sector_is_detected() {
        let header = SectorHeader {
            write_number: 7,
            attempt: 9,
            index: 0,
            sector_count: 1,
        };
        let mut sector = [0; SECTOR_BYTES];
        sector[HEADER_BYTES..].fill(b'x');
        header.seal(&mut sector);
        assert_eq!(SectorHeader::read(&sector), Ok(Some(header)));
        for bit in 0..SECTOR_BYTES * 8 {
            let mut flipped = sector;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                SectorHeader::read(&flipped),
                Err(DamagedSectorError),
                "bit {bit}"
            );
            let mut flipped = [0; SECTOR_BYTES];
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                SectorHeader::read(&flipped),
                Err(DamagedSectorError),
                "bit {bit} of zeros"
            );
        }
        assert_eq!(SectorHeader::read(&[0; SECTOR_BYTES]), Ok(None));
    }
}

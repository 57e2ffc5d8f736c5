//! The 512-byte sector, which is the unit of checksums in the log.
//!
//! Every sector identifies its write and its position in it, so recovery can recognize missing,
//! stale and misdirected sectors without any other metadata.

/// The unit that a disk is assumed to write atomically.
pub(crate) const SECTOR_BYTES: usize = 512;
/// The size of the CRC-32C and the [`SectorHeader`] at the start of each sector.
const HEADER_BYTES: usize = 24;
/// The number of bytes of a write's payload that one sector holds.
pub(super) const PAYLOAD_BYTES: usize = SECTOR_BYTES - HEADER_BYTES;

/// The initial value of each checksum, so that a sector of another program's file is not valid
/// here.
const CHECKSUM_SEED: u32 = 0x7472_6c67;

/// Identifies the atomic write to which a sector belongs, and the sector's position in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SectorHeader {
    /// Writes are numbered from 1 without gaps, across segments and restarts.
    pub(super) write_number: u64,
    /// A random number that is chosen whenever the log is opened. A torn write's number is used
    /// again after the restart, and this keeps the sectors of the two attempts from combining into
    /// one complete write.
    pub(super) attempt: u32,
    /// The position of this sector in the write, starting at 0.
    pub(super) index: u32,
    /// The number of sectors in the write.
    pub(super) sector_count: u32,
}

/// A sector has a wrong checksum or an impossible header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DamagedSectorError;

impl SectorHeader {
    /// Writes this header and the checksum to `sector`, whose payload must already be in place.
    pub(super) fn seal(self, sector: &mut [u8; SECTOR_BYTES]) {
        sector[4..8].copy_from_slice(&self.attempt.to_le_bytes());
        sector[8..16].copy_from_slice(&self.write_number.to_le_bytes());
        sector[16..20].copy_from_slice(&self.index.to_le_bytes());
        sector[20..24].copy_from_slice(&self.sector_count.to_le_bytes());
        let crc = checksum(sector);
        sector[..4].copy_from_slice(&crc.to_le_bytes());
    }

    /// Verifies `sector` and returns its header, or `None` if it is all zeros, as in a new segment.
    pub(super) fn read(sector: &[u8; SECTOR_BYTES]) -> Result<Option<Self>, DamagedSectorError> {
        if *sector == [0; SECTOR_BYTES] {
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

    /// Whether `next` is the following sector of the same write and attempt.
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

pub(super) fn payload(sector: &[u8; SECTOR_BYTES]) -> &[u8] {
    &sector[HEADER_BYTES..]
}

/// Converts an offset in a write's payload to an offset in its sectors, which include the headers.
pub(super) fn byte_offset(payload_offset: usize) -> usize {
    payload_offset / PAYLOAD_BYTES * SECTOR_BYTES + HEADER_BYTES + payload_offset % PAYLOAD_BYTES
}

/// Returns the number of sectors that a payload of `bytes` needs, which is at least one.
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

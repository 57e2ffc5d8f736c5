use fuser::Errno;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::Serialize;

use super::{Disk, InodeData};

/// What of a file's unsynced bytes happens to be on the platters when the power goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepData {
    /// Nothing.
    Nothing,
    /// What was written first, the last of it torn at any byte.
    Prefix,
    /// Any of the pages: the disk wrote them in an order of its own.
    Pages,
}

/// What of the unsynced changes of names happens to be on the platters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepEntries {
    /// Nothing.
    Nothing,
    /// What was done first, in the whole file system.
    Prefix,
}

/// What a power cut took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PowerCutLoss {
    /// Files with unsynced bytes.
    pub files: u64,
    /// Unsynced bytes that are gone.
    pub bytes: u64,
    /// Unsynced bytes that are there all the same.
    pub bytes_kept: u64,
    /// Unsynced changes of names that are undone.
    pub names: u64,
    /// Unsynced changes of names that are there all the same.
    pub names_kept: u64,
}

impl Disk {
    /// The power goes and comes back: what was not synced is gone but for what `keep` and `names` let through, by
    /// `seed`; every handle is dead.
    ///
    /// # Errors
    ///
    /// What the disk beneath says.
    pub fn power_cut(
        &mut self,
        keep_data: KeepData,
        keep_entries: KeepEntries,
        seed: u64,
    ) -> Result<PowerCutLoss, Errno> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut loss = PowerCutLoss::default();

        let first_seq = self.unsynced_entries.first().map_or(0, |change| change.seq);
        let last_kept_seq = match keep_entries {
            KeepEntries::Nothing => 0,
            // None of them, some, or all.
            KeepEntries::Prefix => {
                random.random_range(first_seq.saturating_sub(1)..=self.last_entry_seq)
            }
        };
        for change in std::mem::take(&mut self.unsynced_entries) {
            if change.seq <= last_kept_seq {
                loss.names_kept += 1;
                self.persist_entry_change(change);
            } else {
                loss.names += 1;
                if let Some(ino) = change.target {
                    self.drop_ref(ino);
                }
            }
        }
        for inode in self.inodes.values_mut() {
            if let InodeData::File(content) = &mut inode.data
                && content.is_dirty()
            {
                let file_loss = content.power_cut(keep_data, &mut random)?;
                loss.files += 1;
                loss.bytes += file_loss.bytes_lost;
                loss.bytes_kept += file_loss.bytes_kept;
            }
        }
        self.revert_to_synced_entries();
        for (_, ino) in std::mem::take(&mut self.open_handles) {
            self.drop_ref(ino);
        }
        Ok(loss)
    }
}

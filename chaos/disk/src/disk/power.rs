//! Simulates a power cut of the whole file system.

use fuser::Errno;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::Serialize;

use super::{Disk, InodeData, content::KeepData};

/// Selects which unsynced changes to directory entries survive a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeepEntries {
    Nothing,
    /// A random prefix of the changes survives, in their order across all directories.
    Prefix,
}

/// What a power cut did to the unsynced data. This is the response to the command `cut`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PowerCutLoss {
    /// The number of files that had unsynced changes.
    pub files: u64,
    /// The number of unsynced bytes that were lost.
    pub bytes: u64,
    /// The number of unsynced bytes that survived.
    pub bytes_kept: u64,
    /// The number of unsynced entry changes that were lost.
    #[serde(rename = "names")]
    pub entries: u64,
    /// The number of unsynced entry changes that survived.
    #[serde(rename = "names_kept")]
    pub entries_kept: u64,
}

impl Disk {
    /// Simulates a power cut and a restart, which invalidates all open handles.
    ///
    /// Unsynced changes are lost, except those that `keep_data` and `keep_entries` select at random
    /// from `seed`.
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
            // The range includes keeping none of the changes and keeping all of them.
            KeepEntries::Prefix => {
                random.random_range(first_seq.saturating_sub(1)..=self.last_entry_seq)
            }
        };
        for change in std::mem::take(&mut self.unsynced_entries) {
            if change.seq <= last_kept_seq {
                loss.entries_kept += 1;
                self.persist_entry_change(change);
            } else {
                loss.entries += 1;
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

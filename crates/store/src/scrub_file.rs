//! The file `state/scrub`, which keeps the schedule and the finding of the scrub across restarts.
//!
//! It is in `state/` so that a rebuild by any release moves it aside with the data that it
//! describes.

use std::fs;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::data_dir::replace_file;

/// What is known about a node's scrubs. Times are in seconds since 1970, or 0 for never.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubRecord {
    /// When the last scrub reached a result or, before the first one, when the schedule began.
    pub scheduled_from: u64,
    /// When a scrub last read everything and found no damage.
    pub succeeded_at: u64,
    /// The damage that was found since then, by a scrub or while sending a snapshot.
    pub damage: Option<String>,
}

impl ScrubRecord {
    fn parse(text: &str) -> Self {
        let mut lines = text.splitn(3, '\n');
        let mut next_time = || lines.next().and_then(|line| line.parse::<u64>().ok());
        let scheduled_from = next_time().unwrap_or(0);
        let succeeded_at = next_time().unwrap_or(0);
        let damage = lines.next().filter(|text| !text.is_empty());
        Self {
            scheduled_from,
            succeeded_at,
            damage: damage.map(str::to_owned),
        }
    }
}

/// The stored [`ScrubRecord`] of a data directory.
pub struct ScrubFile {
    path: Option<PathBuf>,
    record: Mutex<ScrubRecord>,
    /// Held during a write instead of `record`, so that readers never wait for the disk.
    write_lock: Mutex<()>,
}

impl ScrubFile {
    pub(crate) fn open(data_dir: Option<&Path>) -> Self {
        let path = data_dir.map(|dir| dir.join("state/scrub"));
        let text = path.as_ref().and_then(|path| fs::read_to_string(path).ok());
        Self {
            path,
            record: Mutex::new(ScrubRecord::parse(&text.unwrap_or_default())),
            write_lock: Mutex::new(()),
        }
    }

    /// Returns the record without reading the disk.
    pub fn get(&self) -> ScrubRecord {
        self.record.lock().clone()
    }

    /// Changes the record, and blocks while it is stored. If that fails, as on a full disk, the
    /// change lasts until the process ends.
    pub fn update(&self, change: impl FnOnce(&mut ScrubRecord)) {
        let _writing = self.write_lock.lock();
        change(&mut self.record.lock());
        let ScrubRecord {
            scheduled_from,
            succeeded_at,
            damage,
        } = self.get();
        let text = format!(
            "{scheduled_from}\n{succeeded_at}\n{}",
            damage.unwrap_or_default()
        );
        if let Some(path) = &self.path
            && let Err(error) = replace_file(path, text.as_bytes())
        {
            tracing::warn!(%error, "cannot record the state of the scrub");
        }
    }
}

//! Tests of what survives a power cut, on a [`Disk`] that is not mounted.

use std::ffi::OsStr;

use fuser::{Errno, FileType};
use tempfile::TempDir;

use super::{Disk, EntrySyncMode, KeepData, KeepEntries, PowerCutLoss, ROOT};

struct Fixture {
    disk: Disk,
    _backing_dir: TempDir,
}

impl Fixture {
    fn new(mode: EntrySyncMode) -> Self {
        let backing_dir = tempfile::tempdir().expect("a temporary directory");
        let disk = Disk::new(backing_dir.path(), mode).expect("a disk");
        Self {
            disk,
            _backing_dir: backing_dir,
        }
    }

    fn create(&mut self, path: &str, kind: FileType) -> u64 {
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        let dir = self.disk.resolve(dir).expect("the parent directory exists");
        let created = self.disk.create(dir, OsStr::new(name), kind, 0o644, (0, 0));
        created.expect("a new file")
    }

    fn create_file(&mut self, path: &str) -> u64 {
        self.create(path, FileType::RegularFile)
    }

    fn create_dir(&mut self, path: &str) -> u64 {
        self.create(path, FileType::Directory)
    }

    /// Creates a file that contains `text`, and syncs the whole disk.
    fn create_synced_file(&mut self, path: &str, text: &str) -> u64 {
        let file = self.create_file(path);
        self.write(file, 0, text);
        self.disk.sync_all().expect("a sync");
        file
    }

    fn write(&mut self, file: u64, offset: u64, text: &str) {
        self.disk
            .write(file, offset, text.as_bytes())
            .expect("a write");
    }

    fn rename(&mut self, from: &str, to: &str) {
        let renamed = self
            .disk
            .rename((ROOT, OsStr::new(from)), (ROOT, OsStr::new(to)), false);
        renamed.expect("a rename");
    }

    fn power_cut(&mut self) -> PowerCutLoss {
        let result = self
            .disk
            .power_cut(KeepData::Nothing, KeepEntries::Nothing, 1);
        result.expect("a power cut")
    }

    /// Returns the visible contents of the file at `path`.
    fn read_text(&self, path: &str) -> Result<String, Errno> {
        let bytes = self.disk.read(self.disk.resolve(path)?, 0, 1 << 20)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

#[test]
fn a_power_cut_loses_only_unsynced_data() {
    let mut fixture = Fixture::new(EntrySyncMode::Journal);
    let letter = fixture.create_synced_file("letter", "Dear Ann");
    fixture.write(letter, 8, ", how are you?");
    assert_eq!(
        fixture.read_text("letter").as_deref(),
        Ok("Dear Ann, how are you?")
    );

    let loss = fixture.power_cut();
    assert_eq!(loss.bytes, 14);
    assert_eq!(fixture.read_text("letter").as_deref(), Ok("Dear Ann"));
    assert_eq!(
        fixture.power_cut(),
        PowerCutLoss::default(),
        "there was nothing more to lose"
    );
}

#[test]
fn overwrites_and_truncations_survive_only_if_synced() {
    let mut fixture = Fixture::new(EntrySyncMode::Journal);
    let file = fixture.create_synced_file("file", &"a".repeat(10_000));
    fixture.write(file, 4_090, &"b".repeat(100));
    fixture.disk.resize(file, 5_000).expect("a truncation");
    fixture.write(file, 9_000, "c");
    let before_cut = fixture.read_text("file").expect("it is there");
    assert_eq!(before_cut.len(), 9_001);
    assert_eq!(&before_cut[4_089..4_091], "ab");
    assert!(
        before_cut[5_000..9_000].bytes().all(|byte| byte == 0),
        "a hole"
    );

    fixture.power_cut();
    assert_eq!(fixture.read_text("file"), Ok("a".repeat(10_000)));

    fixture.disk.resize(file, 5_000).expect("a truncation");
    fixture.write(file, 9_000, "c");
    fixture.disk.sync(file).expect("a sync");
    fixture.power_cut();
    let after_cut = fixture.read_text("file").expect("it is there");
    assert_eq!((after_cut.len(), &after_cut[9_000..]), (9_001, "c"));
    assert!(
        after_cut[5_000..9_000].bytes().all(|byte| byte == 0),
        "a hole"
    );
}

#[test]
fn in_journal_mode_any_later_sync_makes_an_entry_durable() {
    let mut fixture = Fixture::new(EntrySyncMode::Journal);
    let first = fixture.create_file("first");
    fixture.write(first, 0, "1");
    let second = fixture.create_file("second");
    fixture.write(second, 0, "2");
    fixture.disk.sync(second).expect("a sync");
    fixture.create_file("third");
    let loss = fixture.power_cut();
    assert_eq!(loss.entries, 1);
    assert_eq!(fixture.read_text("second").as_deref(), Ok("2"));
    assert_eq!(
        fixture.read_text("first").as_deref(),
        Ok(""),
        "the entry is durable, but the contents are not"
    );
    assert_eq!(fixture.read_text("third"), Err(Errno::ENOENT));
}

#[test]
fn in_strict_mode_an_entry_needs_a_sync_of_its_directory() {
    let mut fixture = Fixture::new(EntrySyncMode::Strict);
    let file = fixture.create_file("file");
    fixture.write(file, 0, "synced, and nobody finds it");
    fixture.disk.sync(file).expect("a sync");
    fixture.power_cut();
    assert_eq!(fixture.read_text("file"), Err(Errno::ENOENT));

    let file = fixture.create_file("file");
    fixture.write(file, 0, "found");
    fixture.disk.sync(file).expect("a sync");
    fixture.disk.sync(ROOT).expect("a sync");
    fixture.power_cut();
    assert_eq!(fixture.read_text("file").as_deref(), Ok("found"));
}

#[test]
fn a_power_cut_undoes_an_unsynced_rename() {
    let mut fixture = Fixture::new(EntrySyncMode::Strict);
    fixture.create_synced_file("CURRENT", "old");
    let new = fixture.create_file("CURRENT.new");
    fixture.write(new, 0, "new");
    fixture.disk.sync(new).expect("a sync");
    fixture.rename("CURRENT.new", "CURRENT");
    assert_eq!(fixture.read_text("CURRENT").as_deref(), Ok("new"));
    fixture.power_cut();
    assert_eq!(fixture.read_text("CURRENT").as_deref(), Ok("old"));
    assert_eq!(fixture.read_text("CURRENT.new"), Err(Errno::ENOENT));

    let new = fixture.create_file("CURRENT.new");
    fixture.write(new, 0, "new");
    fixture.disk.sync(new).expect("a sync");
    fixture.rename("CURRENT.new", "CURRENT");
    fixture.disk.sync(ROOT).expect("a sync");
    fixture.power_cut();
    assert_eq!(fixture.read_text("CURRENT").as_deref(), Ok("new"));
    assert_eq!(fixture.read_text("CURRENT.new"), Err(Errno::ENOENT));
}

#[test]
fn a_power_cut_undoes_an_unsynced_unlink() {
    let mut fixture = Fixture::new(EntrySyncMode::Journal);
    fixture.create_synced_file("file", "text");
    let unlink = |fixture: &mut Fixture| {
        let name = OsStr::new("file");
        fixture.disk.unlink(ROOT, name, FileType::RegularFile)
    };
    unlink(&mut fixture).expect("it is removed");
    assert_eq!(fixture.read_text("file"), Err(Errno::ENOENT));
    fixture.power_cut();
    assert_eq!(fixture.read_text("file").as_deref(), Ok("text"));
    unlink(&mut fixture).expect("it is removed");
    fixture.disk.sync(ROOT).expect("a sync");
    fixture.power_cut();
    assert_eq!(fixture.read_text("file"), Err(Errno::ENOENT));
    let backing_files =
        std::fs::read_dir(fixture.disk.backing_dir()).expect("the backing directory exists");
    assert_eq!(backing_files.count(), 0, "the backing file is deleted too");
}

#[test]
fn a_power_cut_loses_unsynced_directories_and_hard_links() {
    let mut fixture = Fixture::new(EntrySyncMode::Journal);
    let file = fixture.create_synced_file("file", "text");
    let dir = fixture.create_dir("dir");
    fixture
        .disk
        .link(file, dir, OsStr::new("link"))
        .expect("a link");
    assert_eq!(fixture.read_text("dir/link").as_deref(), Ok("text"));
    assert_eq!(fixture.disk.stat(file).map(|attr| attr.nlink), Ok(2));
    fixture.power_cut();
    assert_eq!(fixture.read_text("dir/link"), Err(Errno::ENOENT));
    assert_eq!(fixture.disk.stat(file).map(|attr| attr.nlink), Ok(1));
    assert_eq!(fixture.read_text("file").as_deref(), Ok("text"));
}

#[test]
fn a_power_cut_invalidates_open_handles() {
    let mut fixture = Fixture::new(EntrySyncMode::Journal);
    let file = fixture.create_synced_file("file", "text");
    let handle = fixture.disk.open(file).expect("it opens");
    assert_eq!(fixture.disk.check_handle(handle), Ok(()));
    fixture.power_cut();
    assert_eq!(fixture.disk.check_handle(handle), Err(Errno::EIO));
    fixture.disk.close(handle);
    assert_eq!(fixture.read_text("file").as_deref(), Ok("text"));
}

#[test]
fn an_append_can_be_torn_at_any_byte() {
    let contents: Vec<String> = (0..40)
        .map(|seed| {
            let mut fixture = Fixture::new(EntrySyncMode::Journal);
            let file = fixture.create_synced_file("file", "0");
            fixture.write(file, 1, "123");
            fixture.write(file, 4, "456");
            let result = fixture
                .disk
                .power_cut(KeepData::Prefix, KeepEntries::Nothing, seed);
            result.expect("a power cut");
            fixture.read_text("file").expect("it is there")
        })
        .collect();
    for content in &contents {
        assert!("0123456".starts_with(content), "{content}");
    }
    for len in 1..=7 {
        assert!(
            contents.iter().any(|content| content.len() == len),
            "none of {len}: {contents:?}"
        );
    }
}

/// Real disks write sectors atomically, and code that overwrites data in place relies on that.
#[test]
fn an_overwrite_is_torn_only_at_sector_boundaries() {
    let mut outcome_counts = [0; 4];
    for seed in 0..60 {
        let mut fixture = Fixture::new(EntrySyncMode::Journal);
        let file = fixture.create_synced_file("file", &"o".repeat(2_048));
        fixture.write(file, 256, &"n".repeat(1_280));
        let result = fixture
            .disk
            .power_cut(KeepData::Prefix, KeepEntries::Nothing, seed);
        result.expect("a power cut");
        let text = fixture.read_text("file").expect("it is there");
        let new_bytes = text.matches('n').count();
        let sectors = [0, 256, 768, 1_280]
            .iter()
            .position(|expected| *expected == new_bytes);
        outcome_counts[sectors.unwrap_or_else(|| panic!("{new_bytes} bytes"))] += 1;
    }
    assert!(
        outcome_counts.iter().all(|count| *count > 0),
        "{outcome_counts:?}"
    );
}

#[test]
fn any_pages_can_survive_and_the_gaps_read_as_zeros() {
    let mut holes = 0;
    for seed in 0..40 {
        let mut fixture = Fixture::new(EntrySyncMode::Journal);
        let file = fixture.create_synced_file("file", "");
        fixture.write(file, 0, &"x".repeat(3 * 4096));
        let result = fixture
            .disk
            .power_cut(KeepData::Pages, KeepEntries::Nothing, seed);
        let loss = result.expect("a power cut");
        let text = fixture.read_text("file").expect("it is there");
        assert_eq!(loss.bytes + loss.bytes_kept, 3 * 4096);
        assert_eq!(text.matches('x').count() as u64, loss.bytes_kept);
        holes += u32::from(text.contains('\0'));
    }
    assert!(holes > 5, "{holes} of 40 have a hole");
}

#[test]
fn a_prefix_of_the_entry_changes_survives() {
    let mut outcome_counts = [0; 4];
    for seed in 0..60 {
        let mut fixture = Fixture::new(EntrySyncMode::Strict);
        for name in ["a", "b", "c"] {
            fixture.create_file(name);
        }
        let result = fixture
            .disk
            .power_cut(KeepData::Nothing, KeepEntries::Prefix, seed);
        let kept = result.expect("a power cut").entries_kept as usize;
        let found = ["a", "b", "c"].map(|name| fixture.disk.resolve(name).is_ok());
        assert_eq!(found, [kept > 0, kept > 1, kept > 2]);
        outcome_counts[kept] += 1;
    }
    assert!(
        outcome_counts.iter().all(|count| *count > 0),
        "{outcome_counts:?}"
    );
}

#[test]
fn a_full_disk_rejects_growth_until_space_is_freed() {
    let mut fixture = Fixture::new(EntrySyncMode::Journal);
    let file = fixture.create_file("file");
    let capacity = fixture.disk.used() + 8_192;
    fixture.disk.set_capacity(Some(capacity));
    fixture.write(file, 0, &"x".repeat(8_192));
    assert_eq!(fixture.disk.write(file, 8_192, b"x"), Err(Errno::ENOSPC));
    assert_eq!(
        fixture.disk.write(file, 0, b"over"),
        Ok(()),
        "an overwrite needs no free space"
    );
    fixture.disk.resize(file, 100).expect("a truncation");
    assert_eq!(fixture.disk.write(file, 100, b"x"), Ok(()));
}

#[test]
fn a_flipped_bit_is_visible_and_survives_a_power_cut() {
    let mut fixture = Fixture::new(EntrySyncMode::Journal);
    let file = fixture.create_synced_file("file", "a");
    assert_eq!(fixture.disk.flip_bit(file, 0, 1), Ok(true));
    assert_eq!(fixture.read_text("file").as_deref(), Ok("c"));
    fixture.power_cut();
    assert_eq!(fixture.read_text("file").as_deref(), Ok("c"));
    assert_eq!(
        fixture.disk.flip_bit(file, 1, 1),
        Ok(false),
        "there is no such byte"
    );
}

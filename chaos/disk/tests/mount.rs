//! Tests the faulty file system through the kernel, with a real FUSE mount.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind, Read, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use tempfile::TempDir;
use trellis_chaos_disk::Mount;

/// A faulty file system that is mounted in a temporary directory.
struct Fixture {
    mount: Mount,
    _dir: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let program = Path::new(env!("CARGO_BIN_EXE_trellis-chaos-disk"));
        let (mount_point, work_dir) = (dir.path().join("mount"), dir.path().join("objects"));
        let mount = Mount::spawn(program, &mount_point, &work_dir, false).expect("it mounts");
        Self { mount, _dir: dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.mount.path().join(name)
    }

    fn send(&self, command: &str) -> serde_json::Value {
        self.mount.send(command).expect(command)
    }

    fn read_text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name)
    }

    /// Creates a file that contains `text`, and syncs it.
    fn create_synced_file(&self, name: &str, text: &str) -> File {
        let mut file = File::create(self.path(name)).expect("the file is created");
        file.write_all(text.as_bytes()).expect("it is written");
        file.sync_all().expect("it is synced");
        file
    }
}

#[test]
fn a_power_cut_loses_unsynced_data_and_invalidates_handles() {
    let fixture = Fixture::new();
    let mut file = fixture.create_synced_file("file", "synced");
    file.write_all(b" and not").expect("it is written");
    fs::write(fixture.path("other"), "never synced").expect("it is written");
    assert_eq!(fixture.read_text("file"), "synced and not");

    let response = fixture.send("cut");
    assert_eq!(response["lost"]["bytes"], 20, "{response}");
    assert_eq!(fixture.read_text("file"), "synced");
    let read_error = fs::read(fixture.path("other")).expect_err("it was never synced");
    assert_eq!(read_error.kind(), ErrorKind::NotFound);
    let write_error = file
        .write_all(b"x")
        .expect_err("it was open before the cut");
    assert_eq!(write_error.raw_os_error(), Some(5), "EIO");
}

#[test]
fn in_strict_mode_a_rename_needs_a_sync_of_its_directory() {
    let fixture = Fixture::new();
    fixture.send("names strict");
    let dir = File::open(fixture.mount.path()).expect("the root");
    fixture.create_synced_file("CURRENT", "old");
    dir.sync_all().expect("the directory is synced");
    fixture.create_synced_file("CURRENT.new", "new");
    fs::rename(fixture.path("CURRENT.new"), fixture.path("CURRENT")).expect("it is renamed");
    fixture.send("cut");
    assert_eq!(fixture.read_text("CURRENT"), "old");

    let dir = File::open(fixture.mount.path()).expect("the root");
    fixture.create_synced_file("CURRENT.new", "new");
    fs::rename(fixture.path("CURRENT.new"), fixture.path("CURRENT")).expect("it is renamed");
    dir.sync_all().expect("the directory is synced");
    fixture.send("cut");
    assert_eq!(fixture.read_text("CURRENT"), "new");
}

#[test]
fn a_sync_fails_once_and_the_next_succeeds() {
    let fixture = Fixture::new();
    fixture.send("on sync fail EIO path=log* times=1");
    let mut other = File::create(fixture.path("other")).expect("the file is created");
    other.write_all(b"x").expect("it is written");
    other.sync_all().expect("the rule does not match this file");
    let mut log = File::create(fixture.path("log")).expect("the file is created");
    log.write_all(b"x").expect("it is written");
    let error = log.sync_data().expect_err("the first sync fails");
    assert_eq!(error.raw_os_error(), Some(5), "EIO");
    log.sync_data().expect("the second sync succeeds");
    assert_eq!(fixture.mount.rule_hits().expect("counters"), 1);
}

#[test]
fn a_power_cut_loses_the_data_of_an_ignored_sync() {
    let fixture = Fixture::new();
    fixture.create_synced_file("file", "true");
    fixture.send("on sync lie");
    let file = OpenOptions::new().write(true).open(fixture.path("file"));
    let file = file.expect("it opens");
    file.write_all_at(b"lies", 0).expect("it is written");
    file.sync_all().expect("the ignored sync reports success");
    assert_eq!(fixture.read_text("file"), "lies");
    fixture.send("cut");
    assert_eq!(fixture.read_text("file"), "true");
}

#[test]
fn a_sync_hangs_until_its_rule_is_removed_without_blocking_reads() {
    let fixture = Fixture::new();
    let file = fixture.create_synced_file("file", "x");
    let rule = fixture.send("on sync hang 60")["rule"].clone();
    let start = Instant::now();
    let syncer = thread::spawn(move || file.sync_all());
    while fixture.mount.rule_hits().expect("counters") == 0 {
        assert!(start.elapsed() < Duration::from_secs(20), "it never hung");
        thread::sleep(Duration::from_millis(2));
    }
    assert_eq!(fixture.read_text("file"), "x", "reads are not blocked");
    assert!(!syncer.is_finished());
    fixture.send(&format!("off {rule}"));
    syncer
        .join()
        .expect("a thread")
        .expect("it succeeds in the end");
    assert!(start.elapsed() < Duration::from_secs(50));
}

#[test]
fn a_creation_hangs_and_does_not_survive_a_power_cut() {
    let fixture = Fixture::new();
    fixture.send("on create hang 60");
    let (path, start) = (fixture.path("file"), Instant::now());
    let creator = thread::spawn(move || File::create(path));
    while fixture.mount.rule_hits().expect("counters") == 0 {
        assert!(start.elapsed() < Duration::from_secs(20), "it never hung");
        thread::sleep(Duration::from_millis(2));
    }
    assert!(!creator.is_finished());
    fixture.send("cut");
    fixture.send("off all");
    let error = creator
        .join()
        .expect("a thread")
        .expect_err("the power was cut");
    assert_eq!(error.raw_os_error(), Some(5), "EIO");
    assert!(!fixture.path("file").exists());
}

#[test]
fn a_slow_rule_multiplies_the_sync_time() {
    let fixture = Fixture::new();
    let file = fixture.create_synced_file("file", "x");
    fixture.send("on sync slow 100");
    let start = Instant::now();
    file.sync_all().expect("a sync");
    assert!(
        start.elapsed() >= Duration::from_millis(20),
        "{:?}",
        start.elapsed()
    );
}

#[test]
fn enospc_can_come_from_a_path_rule_or_from_the_capacity() {
    let fixture = Fixture::new();
    let is_full = |result: io::Result<()>| {
        result.expect_err("there is no space").kind() == ErrorKind::StorageFull
    };
    fs::create_dir(fixture.path("log")).expect("the directory is created");
    fs::create_dir(fixture.path("state")).expect("the directory is created");
    fixture.send("on write fail ENOSPC path=log/*");
    assert!(is_full(fs::write(fixture.path("log/1"), "x")));
    fs::write(fixture.path("state/1"), "x").expect("the rule does not match this path");
    fixture.send("off all");
    fs::write(fixture.path("log/1"), "x").expect("the rule was removed");

    let used = fixture.send("room all")["used"].as_u64().expect("a number");
    fixture.send(&format!("room {}", used + 4096));
    let stats = rustix::fs::statvfs(fixture.mount.path()).expect("df");
    assert_eq!(stats.f_bavail * stats.f_frsize, 4096);
    assert!(is_full(fs::write(fixture.path("state/2"), vec![0; 8_192])));
    fs::remove_file(fixture.path("state/2")).expect("removing a file needs no free space");
    fs::write(fixture.path("state/3"), "x").expect("that fits");
}

#[test]
fn writes_can_be_lost_misdirected_or_short() {
    let fixture = Fixture::new();
    let file = fixture.create_synced_file("file", &"a".repeat(8_192));
    fixture.send("on write lose times=1");
    file.write_all_at(b"b", 0)
        .expect("the lost write reports success");
    assert!(fixture.read_text("file").starts_with('a'), "it is lost");
    fixture.send("off all");
    fixture.send("on write misdirect times=1");
    file.write_all_at(b"c", 0)
        .expect("the misdirected write reports success");
    let text = fixture.read_text("file");
    assert_eq!((&text[..1], &text[4_096..4_097]), ("a", "c"));
    fixture.send("off all");
    fixture.send("on write short times=1");
    assert_eq!(file.write_at(b"1234", 0).expect("half of it"), 2);
}

#[test]
fn a_read_fails_only_for_the_path_in_the_rule() {
    let fixture = Fixture::new();
    fixture.create_synced_file("bad", "x");
    fixture.create_synced_file("good", "y");
    fixture.send("on read fail EIO path=bad");
    let mut text = String::new();
    let mut file = File::open(fixture.path("bad")).expect("it opens");
    let error = file
        .read_to_string(&mut text)
        .expect_err("the rule matches this path");
    assert_eq!(error.raw_os_error(), Some(5), "EIO");
    assert_eq!(fixture.read_text("good"), "y");
}

#[test]
fn the_operations_that_databases_need_are_supported() {
    let fixture = Fixture::new();
    fs::create_dir_all(fixture.path("a/b")).expect("the directories are created");
    let file = fixture.create_synced_file("a/b/1", "text");
    fs::hard_link(fixture.path("a/b/1"), fixture.path("a/2")).expect("a link");
    assert_eq!(fixture.read_text("a/2"), "text");
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, 1 << 20)
        .expect("fallocate succeeds without changing the size");
    assert_eq!(file.metadata().expect("stat").len(), 4);
    rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive).expect("a lock");
    let hard_link = File::open(fixture.path("a/2")).expect("it opens");
    rustix::fs::flock(
        &hard_link,
        rustix::fs::FlockOperation::NonBlockingLockExclusive,
    )
    .expect_err("it is locked");
    let big = vec![7; 3 << 20];
    fs::write(fixture.path("big"), &big)
        .expect("a write that spans several FUSE requests succeeds");
    assert_eq!(fs::read(fixture.path("big")).expect("it is there"), big);
    let mut names: Vec<_> = fs::read_dir(fixture.path("a"))
        .expect("the directory is listed")
        .map(|entry| {
            entry
                .expect("a name")
                .file_name()
                .into_string()
                .expect("text")
        })
        .collect();
    names.sort();
    assert_eq!(names, ["2", "b"]);
    fs::remove_dir(fixture.path("a")).expect_err("it is not empty");
    fs::remove_dir_all(fixture.path("a")).expect("the directory is removed recursively");
    assert!(!fixture.path("a").exists());
}

#[test]
fn an_invalid_command_returns_an_error_message() {
    let fixture = Fixture::new();
    let error = fixture
        .mount
        .send("on sync explode")
        .expect_err("the effect is unknown");
    assert!(error.to_string().contains("\"explode\""), "{error}");
    let error = fixture
        .mount
        .send("open sesame")
        .expect_err("the command is unknown");
    assert!(error.to_string().contains("help"), "{error}");
    assert!(
        fixture.send("help")["help"]
            .as_array()
            .is_some_and(|help| help.len() > 8)
    );
}

//! Tests the guards of `restore`, `recover` and `rebuild` that need no cluster.

use std::{
    collections::BTreeMap,
    fs,
    net::TcpListener,
    path::{Path, PathBuf},
    thread,
    time::SystemTime,
};

use rustix::process::Signal;
use trellis_testkit::process::temporary_dir;

use crate::process::{Process, expect_reply, run, send};

/// Creates a killed node with one job in `dir`, and returns its directory and a backup.
fn killed_node(dir: &Path) -> (String, String) {
    let data = dir.join("node").display().to_string();
    let backup = dir.join("backup").display().to_string();
    let mut node = Process::serve(Path::new(&data));
    let mut client = node.client(0);
    send(&mut client, "put 0 0 60 1\r\na\r\n");
    expect_reply(&mut client, "INSERTED 1\r\n");
    assert_eq!(node.run_admin(&["backup", "save", &backup]).0, 0);
    node.send_signal(Signal::KILL);
    node.wait();
    (data, backup)
}

fn expect(words: &[&str], code: i32, error: &str) {
    let (found, output) = run(words);
    assert!(
        found == code && output.contains(error),
        "{words:?} exited with {found}: {output}"
    );
}

fn modification_times(path: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let modified = path.metadata().unwrap().modified().unwrap();
    let mut times = BTreeMap::from([(path.to_owned(), modified)]);
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            times.extend(modification_times(&entry.unwrap().path()));
        }
    }
    times
}

#[test]
fn a_report_or_a_refusal_changes_no_file() {
    let dir = temporary_dir().unwrap();
    let (data, _) = killed_node(dir.path());
    let path = Path::new(&data);
    fs::remove_file(path.join("LOCK")).unwrap();
    fs::write(path.join("members"), [0xff]).unwrap();
    let before = modification_times(path);
    expect(&["recover", "-b", &data], 0, "");
    expect(
        &["recover", "-b", &data, "--give-up", "0"],
        64,
        "belongs to",
    );
    expect(&["rebuild", "-b", &data], 1, "`members`");
    assert_eq!(modification_times(path), before);

    fs::write(path.join("state/CURRENT"), "nonsense").unwrap();
    let before = modification_times(path);
    expect(&["recover", "-b", &data], 65, "damaged");
    assert_eq!(modification_times(path), before);
}

#[test]
fn a_restored_node_is_rebuilt_only_by_force_and_can_be_put_back() {
    let dir = temporary_dir().unwrap();
    let (data, backup) = killed_node(dir.path());
    let path = Path::new(&data);
    fs::remove_dir_all(path).unwrap();
    expect(&["restore", &backup, "-b", &data], 0, "");
    expect(&["rebuild", "-b", &data], 1, "only voter");
    expect(&["rebuild", "-b", &data, "--force"], 0, "");
    for command in ["rebuild", "recover"] {
        expect(&[command, "-b", &data], 1, "undo-a-rebuild");
    }
    for entry in fs::read_dir(&trellis_store::moved_nodes(path)[0]).unwrap() {
        let entry = entry.unwrap();
        fs::rename(entry.path(), path.join(entry.file_name())).unwrap();
    }
    fs::remove_file(path.join("quarantine")).unwrap();
    let node = Process::serve(path);
    let mut client = node.client(0);
    send(&mut client, "peek 1\r\n");
    expect_reply(&mut client, "FOUND 1 1\r\na\r\n");
}

#[test]
fn a_restore_refuses_beside_a_peer_that_does_not_answer() {
    let dir = temporary_dir().unwrap();
    let (data, backup) = killed_node(dir.path());
    fs::remove_dir_all(&data).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = listener.local_addr().unwrap().to_string();
    // A node that requires TLS also closes each plain connection.
    thread::spawn(move || listener.incoming().for_each(drop));
    let mut words = vec!["restore", &backup, "-b", &data, "--join", &peer];
    expect(&words, 1, "--force");
    assert!(!Path::new(&data).exists());
    words.push("--force");
    expect(&words, 0, "");
}

//! Tests that root creates no node below another user's directory.

use std::{fs, os::unix::fs::chown};

use rustix::process::geteuid;
use trellis_testkit::process::{clean_command, temporary_dir, trellis_binary};

/// The ID of the account `nobody`.
const NOBODY: u32 = 65_534;

#[test]
fn root_cannot_restore_below_another_users_directory_by_any_path() {
    assert!(geteuid().is_root(), "only root can give a directory away");
    let home = temporary_dir().expect("a directory");
    chown(home.path(), Some(NOBODY), None).expect("root may change the owner");
    let absolute = home.path().join("data");
    for data_dir in ["data", "./data", "new/data", &absolute.to_string_lossy()] {
        let output = clean_command(&trellis_binary().expect("the binary was built"))
            .current_dir(home.path())
            .args(["restore", "jobs.trellis", "--data-dir", data_dir])
            .output()
            .expect("the binary runs");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("another user"), "{data_dir}: {error}");
        assert_eq!(fs::read_dir(home.path()).expect("a listing").count(), 0);
    }
}

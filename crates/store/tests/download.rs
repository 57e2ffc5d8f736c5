//! The build script's download of RocksDB, with a fake Maven. After any of these errors, the script
//! reports the reason and compiles RocksDB.

#[path = "../build/download.rs"]
mod download;

use std::{fs, os::unix::fs::PermissionsExt as _};

#[test]
fn an_unusable_download_is_explained_and_installs_nothing() {
    let forged = "echo other | tee librocksdbjni-linux64.so librocksdbjni-linux-aarch64.so";
    for (script, version, reason) in [
        (None, "11.8.1", "cannot be started"),
        (
            Some("echo '[ERROR] no route'; exit 1"),
            "11.8.1",
            "no route",
        ),
        (Some("true"), "11.8.1", "the download lacks"),
        (Some(forged), "11.8.1", "has the checksum"),
        (Some(forged), "1.0.0", "no download of version 1.0.0"),
    ] {
        let tools = tempfile::tempdir().expect("a directory");
        let maven = tools.path().join("mvn");
        if let Some(script) = script {
            fs::write(&maven, format!("#!/bin/sh\n{script}\n")).expect("a file");
            fs::set_permissions(&maven, fs::Permissions::from_mode(0o755)).expect("a file");
        }
        let cache = tempfile::tempdir().expect("a directory");
        let library = cache.path().join("librocksdb.so");
        let output = tools.path().join("library");
        let error = download::install(&maven, version, &library, &output).expect_err(reason);
        assert!(error.to_string().contains(reason), "{error}");
        assert_eq!(fs::read_dir(cache.path()).expect("a directory").count(), 0);
        assert!(!output.exists());
    }
}

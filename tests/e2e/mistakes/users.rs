//! Runs the binary as another user, which requires root.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;
use trellis_testkit::process::Nodes;

#[derive(Clone, Copy)]
pub(super) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

/// Returns the words that precede a command of `user`.
pub(super) fn wrapper(user: Option<User>) -> Vec<String> {
    let Some(User { uid, gid }) = user else {
        return Vec::new();
    };
    vec![
        "setpriv".to_owned(),
        format!("--reuid={uid}"),
        format!("--regid={gid}"),
        "--clear-groups".to_owned(),
    ]
}

/// Makes `nodes` run a copy of `binary` in a new directory, because `TMPDIR` and the build cache
/// may be inaccessible to other users.
pub(super) fn install_for_all_users(nodes: &mut Nodes, binary: &Path) -> TempDir {
    let dir = tempfile::tempdir_in("/tmp").expect("a directory");
    let copy = link_or_copy(binary, dir.path());
    // A development build names RocksDB by its absolute path, so `LD_LIBRARY_PATH` has no effect.
    let output = Command::new("ldd")
        .arg(binary)
        .output()
        .expect("ldd starts");
    let mut libraries = Vec::new();
    for word in String::from_utf8_lossy(&output.stdout).split_whitespace() {
        let is_system_library = word.starts_with("/lib") || word.starts_with("/usr/");
        if word.starts_with('/') && !is_system_library {
            let copy = link_or_copy(Path::new(word), dir.path());
            let stand_in = copy.with_extension("stand-in");
            write_empty_library(&stand_in, word);
            libraries.extend([copy, stand_in].map(|path| path.display().to_string()));
        }
    }
    for node in &mut nodes.nodes {
        node.launch.binary.clone_from(&copy);
        node.launch
            .variables
            .push(("LD_PRELOAD".to_owned(), libraries.join(":")));
    }
    dir
}

/// The loader does not look for a library if a preloaded one has that name as its soname. The copy
/// of RocksDB has the symbols, but no soname.
fn write_empty_library(path: &Path, soname: &str) {
    let compiled = Command::new("cc")
        .args(["-shared", "-x", "c", "/dev/null", "-o"])
        .arg(path)
        .arg(format!("-Wl,-soname,{soname}"))
        .status();
    assert!(compiled.expect("cc starts").success());
}

fn link_or_copy(file: &Path, dir: &Path) -> PathBuf {
    let source = file.canonicalize().expect("the file exists");
    let target = dir.join(file.file_name().expect("a file name"));
    if fs::hard_link(&source, &target).is_err() {
        // With `fs::copy`, another thread's child could inherit the open file, which could then not
        // be executed.
        let copied = Command::new("cp").arg(&source).arg(&target).status();
        assert!(copied.expect("cp starts").success());
    }
    target
}

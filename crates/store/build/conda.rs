//! Installs conda-forge's build of RocksDB, which takes seconds instead of minutes.

use std::{
    fs,
    os::unix::fs::symlink,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::Result;

use crate::{build_cache, run};

pub(crate) fn is_available() -> bool {
    Command::new("micromamba")
        .arg("--version")
        .stdout(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

/// Writes a shared library to `output` that works once it is renamed to `library`.
pub(crate) fn install(version: &str, library: &Path, output: &Path) -> Result<()> {
    let prefix = library.with_file_name("environment");
    if prefix.exists() {
        fs::remove_dir_all(&prefix)?;
    }
    run(Command::new("micromamba")
        .args(["create", "--yes", "--quiet", "--override-channels"])
        .args(["--channel", "conda-forge", "--prefix"])
        .arg(&prefix)
        .arg("--root-prefix")
        .arg(build_cache()?.join("micromamba"))
        // The other variant of the package brings a second jemalloc.
        .args([&format!("rocksdb=={version}=*_default"), "patchelf"]))?;

    // A build script cannot set the run-time search path of other crates' binaries. They need none
    // if the library's soname is its absolute path.
    run(Command::new(prefix.join("bin/patchelf"))
        .arg("--set-soname")
        .arg(library)
        .arg("--output")
        .arg(output)
        .arg(prefix.join("lib/librocksdb.so")))?;
    run(Command::new(prefix.join("bin/patchelf"))
        .args(["--force-rpath", "--set-rpath", "$ORIGIN/environment/lib"])
        .arg(output))?;

    // GNU ld checks the library against the C++ runtime that it finds first, and the system's may
    // be too old.
    let runtime = library.with_file_name("libstdc++.so");
    if !runtime.is_symlink() {
        symlink("environment/lib/libstdc++.so", runtime)?;
    }
    Ok(())
}

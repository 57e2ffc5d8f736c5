//! Provides the RocksDB library from the build cache, so that all profiles, target directories and
//! checkouts share one copy.
//!
//! `.cargo/config.toml` sets `ROCKSDB_LIB_DIR`, which turns off the build in `librocksdb-sys` and
//! leaves its `-lrocksdb`. This script adds the directory in which the linker finds that library.
//! It does nothing if `ROCKSDB_COMPILE` is enabled, or if `ROCKSDB_LIB_DIR` names a directory that
//! has a library, or is not set: `cargo install --git` does not read the configuration file.

mod download;
mod source;

use std::{
    env,
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, Result};

fn main() -> Result<()> {
    for name in ["ROCKSDB_LIB_DIR", "ROCKSDB_COMPILE", "CXX", "CXXFLAGS"] {
        println!("cargo::rerun-if-env-changed={name}");
    }
    if is_provided_elsewhere() {
        return Ok(());
    }
    let library = find_or_build_library()?;
    let directory = library.parent().context("the library has no directory")?;
    println!("cargo::rerun-if-changed={}", library.display());
    println!("cargo::rustc-link-search=native={}", directory.display());
    if cargo_env("PROFILE")? == "release" {
        link_libstdcxx_statically()?;
    }
    Ok(())
}

/// The compiler can be newer than the C++ library of the servers on which the binary runs.
///
/// `librocksdb-sys` passes `-lstdc++`. The linker takes the archive if it finds that first.
fn link_libstdcxx_statically() -> Result<()> {
    let directory = PathBuf::from(cargo_env("OUT_DIR")?);
    let archive = source::find_compiler_file("libstdc++.a")?;
    let script = format!("INPUT(\"{}\")\n", archive.display());
    fs::write(directory.join("libstdc++.a"), script)?;
    println!("cargo::rustc-link-search=native={}", directory.display());
    Ok(())
}

/// Mirrors `try_to_find_and_link_lib` in the build script of `librocksdb-sys`.
fn is_provided_elsewhere() -> bool {
    let compiles_itself = env::var("ROCKSDB_COMPILE")
        .is_ok_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
    compiles_itself
        || env::var_os("ROCKSDB_LIB_DIR").is_none_or(|directory| {
            ["librocksdb.a", "librocksdb.so"]
                .iter()
                .any(|name| Path::new(&directory).join(name).exists())
        })
}

/// Returns the path of the library, which is downloaded or compiled if the cache lacks it.
fn find_or_build_library() -> Result<PathBuf> {
    let sources = source::Sources::locate()?;
    let cache = build_cache()?.join("rocksdb").join(&sources.version);
    let compiled = cache.join(sources.build_id()?).join("librocksdb.a");

    // A binary that links the download runs only while the cache exists, so optimized builds never
    // use it.
    if cargo_env("PROFILE")? == "debug" && cargo_env("HOST")? == cargo_env("TARGET")? {
        let downloaded = cache.join("maven/librocksdb.so");
        if downloaded.exists() {
            return Ok(downloaded);
        }
        if !compiled.exists() {
            match create_once(&downloaded, |output| {
                download::install(Path::new("mvn"), &sources.version, &downloaded, output)
            }) {
                Ok(()) => return Ok(downloaded),
                Err(error) => announce(&format!("compiling RocksDB, because {error:#}")),
            }
        }
    }
    create_once(&compiled, |output| sources.compile(output))?;
    Ok(compiled)
}

/// Reports a warning. Cargo shows it only when this script has ended, which can be many minutes
/// later, so it also goes to the terminal if there is one.
fn announce(warning: &str) {
    println!("cargo::warning={warning}");
    if let Ok(mut terminal) = File::options().write(true).open("/dev/tty") {
        let _ = writeln!(terminal, "\nwarning: {warning}");
    }
}

/// Creates `library` atomically unless it exists. `write_library` gets a path in an empty directory
/// that is deleted afterwards.
fn create_once(library: &Path, write_library: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    if library.exists() {
        return Ok(());
    }
    let directory = library.parent().context("the library has no directory")?;
    fs::create_dir_all(directory).with_context(|| {
        format!(
            "cannot create {}; set BUILD_CACHE to a writable directory",
            directory.display()
        )
    })?;
    let lock = File::create(library.with_file_name("lock"))?;
    lock.lock()?;
    if library.exists() {
        return Ok(());
    }
    let work_dir = directory.join("work");
    // An interrupted build may have left files.
    if work_dir.exists() {
        fs::remove_dir_all(&work_dir)?;
    }
    fs::create_dir(&work_dir)?;
    let temp_path = work_dir.join("library");
    write_library(&temp_path)?;
    // Cargo would run this script again for a watched file that is newer than the script's start.
    let file = File::open(&temp_path)?;
    file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1))?;
    file.sync_all()?;
    fs::rename(&temp_path, library)?;
    Ok(fs::remove_dir_all(&work_dir)?)
}

/// Returns the build cache, which is the same directory as in `tests/scripts/cache.sh`.
fn build_cache() -> Result<PathBuf> {
    let path = |name| {
        env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let cache = path("BUILD_CACHE")
        .or_else(|| Some(path("XDG_CACHE_HOME")?.join("trellis")))
        .or_else(|| Some(path("HOME")?.join(".cache/trellis")))
        .context("neither HOME nor BUILD_CACHE is set")?;
    // Build scripts run in their crate's directory, two levels below the one that the user means.
    Ok(Path::new(&cargo_env("CARGO_MANIFEST_DIR")?)
        .join("../..")
        .join(cache))
}

fn cargo_env(name: &str) -> Result<String> {
    env::var(name).with_context(|| format!("Cargo did not set {name}"))
}

/// Runs a command. Its output is shown only if the build script fails.
fn run(command: &mut std::process::Command) -> Result<()> {
    let program = command.get_program().display().to_string();
    let status = command
        .stdout(std::io::stderr())
        .status()
        .with_context(|| format!("{program} cannot be started"))?;
    anyhow::ensure!(status.success(), "{program} failed ({status})");
    Ok(())
}

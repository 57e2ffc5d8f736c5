//! Downloads the library that RocksDB's makers publish for Java, which takes seconds instead of
//! minutes. It exports the C API too, and needs no Java to run.

use std::{env, fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use sha2::{Digest as _, Sha256};

/// The Maven goal that downloads an artifact and extracts it.
const UNPACK_GOAL: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:unpack";

/// A shared library in the artifact `org.rocksdb:rocksdbjni`.
struct Published {
    version: &'static str,
    architecture: &'static str,
    file_name: &'static str,
    sha256: &'static str,
}

/// Replace these at each upgrade of RocksDB. Its makers do not publish every version.
const PUBLISHED: [Published; 2] = [
    Published {
        version: "11.8.1",
        architecture: "x86_64",
        file_name: "librocksdbjni-linux64.so",
        sha256: "265c656af5c6502cb8d71db1a74858509f706cc47f1a5b6f603c736d11ce677d",
    },
    Published {
        version: "11.8.1",
        architecture: "aarch64",
        file_name: "librocksdbjni-linux-aarch64.so",
        sha256: "7b2d0808c6afae32db39f11cb61cbefffcf460895b1c64ee6193ba02d6bdd23a",
    },
];

/// Puts the shared library beside `library`, and writes a linker script that names it to `output`.
/// The directory of `output` takes the temporary files.
pub(crate) fn install(maven: &Path, version: &str, library: &Path, output: &Path) -> Result<()> {
    let published = find_published(version)?;
    let work_dir = output.parent().context("the library has no directory")?;
    unpack(maven, published, work_dir)?;

    let unpacked = work_dir.join(published.file_name);
    let bytes = fs::read(&unpacked)
        .with_context(|| format!("the download lacks {}", published.file_name))?;
    let sha256 = hex::encode(Sha256::digest(bytes));
    ensure!(
        sha256 == published.sha256,
        "the downloaded {} has the checksum {sha256} instead of {}",
        published.file_name,
        published.sha256
    );
    let shared_library = library.with_file_name(published.file_name);
    fs::File::open(&unpacked)?.sync_all()?;
    fs::rename(&unpacked, &shared_library)?;

    // A build script cannot set the run-time search path of other crates' binaries. They need none,
    // because the linker records the absolute path of a library that has no soname.
    let absolute_path = shared_library.canonicalize()?;
    let script = format!("INPUT(\"{}\")\n", absolute_path.display());
    Ok(fs::write(output, script)?)
}

fn find_published(version: &str) -> Result<&'static Published> {
    // Build scripts run on the host, and only builds for the host download.
    let architecture = env::consts::ARCH;
    ensure!(
        cfg!(target_env = "gnu"),
        "the published library needs glibc"
    );
    PUBLISHED
        .iter()
        .find(|published| published.version == version && published.architecture == architecture)
        .with_context(|| format!("no download of version {version} is known for {architecture}"))
}

/// Extracts the library into `directory`. Maven applies the mirrors and proxies in the user's
/// `settings.xml`, but ignores variables such as `https_proxy`.
fn unpack(maven: &Path, published: &Published, directory: &Path) -> Result<()> {
    let version = published.version;
    let output = Command::new(maven)
        .current_dir(directory)
        .args(["--batch-mode", "--quiet", UNPACK_GOAL])
        // The archive with this classifier has the libraries of all 64-bit architectures.
        .arg(format!(
            "-Dartifact=org.rocksdb:rocksdbjni:{version}:jar:linux64"
        ))
        .arg(format!("-Dmdep.unpack.includes={}", published.file_name))
        // Without a project, Maven does not define its directories.
        .args(["-DoutputDirectory=.", "-Dproject.basedir=."])
        .output()
        .context("Maven (mvn), which would download it, cannot be started")?;
    let log = String::from_utf8_lossy(&output.stdout);
    let first_error = log.lines().find_map(|line| line.split_once("[ERROR] "));
    ensure!(
        output.status.success(),
        "Maven cannot download it ({}): {}",
        output.status,
        first_error.map_or("no reason given", |(_, reason)| reason)
    );
    Ok(())
}

//! Compiles the sources that `librocksdb-sys` bundles into a static library.
//!
//! Compiling RocksDB file by file spends most of its time on the same headers and templates. A
//! unity build, which compiles many files as one unit, with a precompiled header takes a fifth of
//! that time.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

use crate::{cargo_env, run};

/// Bytes of source per unit. The compiler then needs at most 1.2 GB of memory.
const UNIT_BYTES_MAX: u64 = 350_000;

/// A unit larger than this ends at the next change of directory, because files of one directory
/// share the most templates.
const UNIT_BYTES_ENOUGH: u64 = 60_000;

/// What the build script of `librocksdb-sys` defines on Linux with the `lz4` feature. Compare them
/// at each upgrade.
const DEFINES: [&str; 11] = [
    "HAVE_ALIGNED_NEW",
    "HAVE_UINT128_EXTENSION",
    "LZ4",
    "NDEBUG",
    "OS_LINUX",
    "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "ROCKSDB_FALLOCATE_PRESENT",
    "ROCKSDB_LIB_IO_POSIX",
    "ROCKSDB_PLATFORM_POSIX",
    "ROCKSDB_RANGESYNC_PRESENT",
    "ROCKSDB_SCHED_GETCPU_PRESENT",
];

/// Includes most of the headers that the units share.
const COMMON_HEADER: &str = "#include <cstdint>\n#include \"db/db_impl/db_impl.h\"\n";

/// The namespaces that `crc32c_x86.cc` chooses from, each with the instructions that it may use.
const X86_CRC_VARIANTS: [(&str, &[&str]); 3] = [
    ("crc32c_portable", &[]),
    ("crc32c_sse42", &["-msse4.2"]),
    ("crc32c_pclmul", &["-msse4.2", "-mpclmul"]),
];

pub(crate) struct Sources {
    /// The directory of the `librocksdb-sys` crate.
    root: PathBuf,
    /// RocksDB's own version, such as `11.8.1`.
    pub(crate) version: String,
}

impl Sources {
    pub(crate) fn locate() -> Result<Self> {
        let root = PathBuf::from(cargo_env("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?);
        let header = fs::read_to_string(root.join("rocksdb/include/rocksdb/version.h"))?;
        let number = |part: &str| {
            let prefix = format!("#define ROCKSDB_{part} ");
            let found = header.lines().find_map(|line| line.strip_prefix(&prefix));
            found.with_context(|| format!("version.h lacks ROCKSDB_{part}"))
        };
        let version = [number("MAJOR")?, number("MINOR")?, number("PATCH")?].join(".");
        Ok(Self { root, version })
    }

    /// Names the target and the compiler flags, so that a library built with other `CXXFLAGS` is
    /// never reused.
    pub(crate) fn build_id(&self) -> Result<String> {
        let flags = format!("{:?}", compiler()?.try_get_compiler()?.args());
        let checksum = crc32c::crc32c(flags.as_bytes());
        Ok(format!("{}-{checksum:08x}", cargo_env("TARGET")?))
    }

    /// Writes the library to `output`, and temporary files to the same directory.
    pub(crate) fn compile(&self, output: &Path) -> Result<()> {
        let work_dir = output.parent().context("the library has no directory")?;
        let mut build = compiler()?;
        build
            .out_dir(work_dir)
            .include(self.root.join("rocksdb/include"))
            .include(self.root.join("rocksdb"))
            .include(self.root.join("rocksdb/third-party/gtest-1.8.1/fused-src"))
            .include(cargo_env("DEP_LZ4_INCLUDE")?);

        let mut files = self.files()?;
        let mut crc_objects = Vec::new();
        if cargo_env("CARGO_CFG_TARGET_ARCH")? == "x86_64" {
            let crc_source = self.root.join("rocksdb/util/crc32c.cc");
            files.retain(|file| *file != crc_source);
            crc_objects = compile_x86_crc(&build, &crc_source, work_dir)?;
        }
        let objects = compile_units(build.clone(), &files, work_dir).or_else(|error| {
            println!("cargo::warning=compiling RocksDB file by file, because {error:#}");
            build.flags(["-include", "cstdint"]).files(&files);
            build.try_compile_intermediates()
        })?;

        // GNU ld reads LZ4's own archive before RocksDB, and so would not find its symbols.
        fs::copy(
            Path::new(&cargo_env("DEP_LZ4_ROOT")?).join("liblz4.a"),
            output,
        )?;
        run(build
            .try_get_archiver()?
            .arg("qs")
            .arg(output)
            .args(objects)
            .args(crc_objects))
    }

    /// Returns the library's source files, sorted by path.
    fn files(&self) -> Result<Vec<PathBuf>> {
        let list = fs::read_to_string(self.root.join("rocksdb_lib_sources.txt"))?;
        let mut names: Vec<String> = list
            .split_whitespace()
            .map(|name| match name {
                // RocksDB generates this file; the crate ships the result.
                "util/build_version.cc" => "build_version.cc".to_owned(),
                name => format!("rocksdb/{name}"),
            })
            .collect();
        names.sort();
        Ok(names.iter().map(|name| self.root.join(name)).collect())
    }
}

/// Returns the C++ compiler, with flags that do not depend on the Cargo profile.
fn compiler() -> Result<cc::Build> {
    ensure!(
        env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux"),
        "Trellis builds only for Linux; to run it elsewhere, see docs/operations/installation.md#docker-compose"
    );
    let mut build = cc::Build::new();
    // -O3 takes 50% longer to compile and produces no faster code.
    build
        .cpp(true)
        .std("c++20")
        .opt_level(2)
        .debug(false)
        .warnings(false)
        .flag("-w")
        .cargo_metadata(false);
    for name in DEFINES {
        build.define(name, None);
    }
    // On ARM, RocksDB checks for these instructions before it uses them.
    if cargo_env("CARGO_CFG_TARGET_ARCH")? == "aarch64" {
        build.flag("-march=armv8-a+crc+crypto");
    }
    Ok(build)
}

/// Compiles each variant of `source` and the code that chooses one, and returns the object files.
fn compile_x86_crc(build: &cc::Build, source: &Path, work_dir: &Path) -> Result<Vec<PathBuf>> {
    let mut chooser = build.clone();
    let mut objects = chooser
        .file("build/crc32c_x86.cc")
        .try_compile_intermediates()?;
    for (namespace, flags) in X86_CRC_VARIANTS {
        let mut variant = build.clone();
        variant.out_dir(work_dir.join(namespace));
        variant.define("crc32c", namespace).flags(flags);
        objects.extend(variant.file(source).try_compile_intermediates()?);
    }
    Ok(objects)
}

/// Compiles the files as a unity build, in parallel under Cargo's job server, and returns the
/// object files.
fn compile_units(mut build: cc::Build, files: &[PathBuf], work_dir: &Path) -> Result<Vec<PathBuf>> {
    let header = work_dir.join("common.h");
    fs::write(&header, COMMON_HEADER)?;
    let mut precompile: Command = build.try_get_compiler()?.to_command();
    run(precompile
        .args(["-x", "c++-header"])
        .arg(&header)
        .arg("-o")
        .arg(work_dir.join("common.h.gch")))?;

    for (number, unit) in units(files)?.iter().enumerate() {
        let path = work_dir.join(format!("unit-{number}.cc"));
        fs::write(&path, unit)?;
        build.file(path);
    }
    build.flag("-include").flag(&header);
    Ok(build.try_compile_intermediates()?)
}

/// Groups consecutive files, and returns the text of each unit.
fn units(files: &[PathBuf]) -> Result<Vec<String>> {
    let mut units = Vec::new();
    let (mut unit, mut unit_bytes, mut directory) = (String::new(), 0, None);
    for file in files {
        let bytes = fs::metadata(file)?.len();
        let is_full = unit_bytes + bytes > UNIT_BYTES_MAX
            || (file.parent() != directory && unit_bytes > UNIT_BYTES_ENOUGH);
        if is_full && !unit.is_empty() {
            units.push(std::mem::take(&mut unit));
            unit_bytes = 0;
        }
        unit += &format!("#include \"{}\"\n", file.display());
        unit_bytes += bytes;
        directory = file.parent();
    }
    units.push(unit);
    Ok(units)
}

/// Returns the path of a library that comes with the C++ compiler.
pub(crate) fn find_compiler_file(name: &str) -> Result<PathBuf> {
    let mut command = compiler()?.try_get_compiler()?.to_command();
    let output = command.arg(format!("-print-file-name={name}")).output()?;
    // For a missing file, the compiler prints the bare name.
    let path = PathBuf::from(String::from_utf8(output.stdout)?.trim_end());
    ensure!(
        path.is_absolute(),
        "the C++ compiler lacks {name}; install it (on Fedora, it is in libstdc++-static)"
    );
    Ok(path)
}

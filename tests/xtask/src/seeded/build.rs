//! Builds the test binaries and programs with the seeded bugs compiled in.

use std::{
    collections::BTreeMap,
    fs,
    io::BufReader,
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context, bail};
use serde_json::Value;

use super::suite::{Program, Step};

/// The Cargo feature that compiles the bugs in. No manifest enables it, which `tidy` checks.
const FEATURE: &str = "trellis-types/seeded-bugs";

/// The executables that contain the seeded bugs. Each is built on first use.
pub(super) struct Artifacts {
    root: PathBuf,
    /// The test binaries by package. A key of the form `package/name` marks a program that has been built.
    built: BTreeMap<String, Vec<TestBinary>>,
    /// The directory for this command's files, next to the `xtask` executable.
    pub(super) dir: PathBuf,
}

/// An executable with a test harness.
struct TestBinary {
    /// Cargo's kind of target, such as `lib` or `test`.
    kind: String,
    name: String,
    path: PathBuf,
}

impl Artifacts {
    pub(super) fn new(root: &Path) -> anyhow::Result<Self> {
        let xtask_path = std::env::current_exe()?;
        let dir = xtask_path.parent().context("this program lies nowhere")?;
        Ok(Self {
            root: root.to_owned(),
            built: BTreeMap::new(),
            dir: dir.join("seeded-bugs"),
        })
    }

    /// Returns the executables that a step runs, and builds them if necessary.
    pub(super) fn programs(&mut self, step: &Step) -> anyhow::Result<Vec<PathBuf>> {
        if let Program::Binary(name, _) = step.program {
            return Ok(vec![self.binary(step.package, name)?]);
        }
        if !self.built.contains_key(step.package) {
            let built = self.run_cargo("test", step.package, &["--no-run", "--lib", "--tests"]);
            let binaries: Vec<TestBinary> = built?.iter().filter_map(parse_test_binary).collect();
            self.built.insert(step.package.to_owned(), binaries);
        }
        let found: Vec<PathBuf> = self
            .built
            .get(step.package)
            .into_iter()
            .flatten()
            .filter(|binary| match step.program {
                Program::UnitTests => binary.kind == "lib",
                Program::Tests(None) => binary.kind == "test",
                Program::Tests(Some(name)) | Program::Module(name, _) => {
                    binary.kind == "test" && binary.name == name
                }
                Program::Binary(..) => false,
            })
            .map(|binary| binary.path.clone())
            .collect();
        if found.is_empty() {
            bail!(
                "{} has no such suite any more: tests/xtask/src/seeded names it",
                step.package
            );
        }
        Ok(found)
    }

    /// Returns the directory in which Cargo would run the package's tests.
    pub(super) fn package_dir(&self, package: &str) -> PathBuf {
        match package.strip_prefix("trellis-") {
            Some("tests") => self.root.join("tests"),
            Some(name) => self.root.join("crates").join(name),
            None => self.root.join("crates").join(package),
        }
    }

    /// Builds a program with the seeded bugs, and returns its path in this command's directory.
    ///
    /// Cargo writes it over the normal build of the program, so that one is saved first and put back afterwards.
    pub(super) fn binary(&mut self, package: &str, name: &str) -> anyhow::Result<PathBuf> {
        let seeded_path = self.dir.join("bin").join(name);
        let key = format!("{package}/{name}");
        if self.built.contains_key(&key) {
            return Ok(seeded_path);
        }
        fs::create_dir_all(self.dir.join("bin"))?;
        let cargo_path = self.dir.with_file_name(name);
        let saved_path = self.dir.join(format!("{name}.product"));
        if saved_path.exists() {
            fs::remove_file(&saved_path)?;
        }
        if cargo_path.exists() {
            fs::hard_link(&cargo_path, &saved_path)?;
        }
        let built = self.run_cargo("build", package, &["--bin", name]);
        if built.is_ok() {
            fs::rename(&cargo_path, &seeded_path)?;
        }
        if saved_path.exists() {
            fs::rename(&saved_path, &cargo_path)?;
        }
        built?;
        self.built.insert(key, Vec::new());
        Ok(seeded_path)
    }

    /// Runs Cargo with the seeded bugs compiled in, and returns its JSON messages.
    fn run_cargo(
        &self,
        subcommand: &str,
        package: &str,
        args: &[&str],
    ) -> anyhow::Result<Vec<Value>> {
        let mut child = crate::cargo(&self.root)
            .args([subcommand, "--package", package, "--features", FEATURE])
            .args(["--package", "trellis-features"])
            .args(["--message-format", "json-render-diagnostics"])
            .args(args)
            .stdout(Stdio::piped())
            .spawn()
            .context("cargo")?;
        let output = child.stdout.take().context("no pipe to cargo")?;
        let messages = serde_json::Deserializer::from_reader(BufReader::new(output))
            .into_iter()
            .collect::<Result<Vec<Value>, _>>()
            .context("what cargo says of the build")?;
        if !child.wait()?.success() {
            bail!("{package} does not build with the feature {FEATURE}");
        }
        Ok(messages)
    }
}

/// Returns the test binary that a Cargo message announces, or `None` for any other message.
fn parse_test_binary(message: &Value) -> Option<TestBinary> {
    if message["reason"] != "compiler-artifact" || message["profile"]["test"] != true {
        return None;
    }
    Some(TestBinary {
        kind: message["target"]["kind"][0].as_str()?.to_owned(),
        name: message["target"]["name"].as_str()?.to_owned(),
        path: PathBuf::from(message["executable"].as_str()?),
    })
}

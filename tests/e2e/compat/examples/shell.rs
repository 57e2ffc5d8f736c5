//! Runs examples as a reader would.

use std::{
    fs::{self, File},
    mem,
    os::unix::{fs::symlink, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::Value;
use trellis_testkit::{
    process::{clean_command, trellis_binary},
    repository_path, wait_until,
};

/// Runs before each script. `cache.sh` locates the client libraries. An AWS SDK must use neither
/// the user's configuration nor the instance metadata service.
const PROFILE: &str = r#". "$TESTS/scripts/cache.sh"
export PATH="$PWD:$PATH" CURL_HOME="$PWD" no_proxy=127.0.0.1
export AWS_EC2_METADATA_DISABLED=true AWS_CONFIG_FILE=/dev/null AWS_SHARED_CREDENTIALS_FILE=/dev/null
. ./variables"#;

/// `bash -e` ignores a failure before the last `&&` of a chain, and goes on to the next line.
const CHECK_STATUS: &str = "(exit $?)";

/// Saves only lowercase names and those that examples export, because some of Bash's own variables
/// are read-only.
const SAVE_VARIABLES: &str = "declare -p $(compgen -v | grep -E '^([[:lower:]]|TRELLIS_API$|BEANSTALKD_|MESSENGER_)') >variables";

/// The reader's terminal: a working directory with `trellis` on the path, and variables that
/// persist between blocks.
pub(super) struct Shell {
    directory: PathBuf,
}

impl Shell {
    pub(super) fn new(directory: PathBuf) -> Self {
        let shell = Self { directory };
        let binary = trellis_binary().and_then(fs::canonicalize);
        let link = shell.directory.join("trellis");
        symlink(binary.expect("the binary was built"), link).expect("a symbolic link");
        // By default, curl exits with 0 after an HTTP error.
        shell.write(".curlrc", "fail-with-body\n");
        shell.write("variables", "");
        shell
    }

    pub(super) fn write(&self, name: &str, content: &str) {
        let path = self.directory.join(name);
        fs::create_dir_all(path.parent().expect(name)).expect(name);
        fs::write(path, content).expect(name);
    }

    fn command(&self, script: &str) -> Command {
        let mut command = clean_command(Path::new("bash"));
        command
            .args(["-e", "-o", "pipefail", "-c"])
            .arg(format!("{PROFILE}\n{script}"))
            .env("TESTS", repository_path("tests"))
            .current_dir(&self.directory)
            .stdin(Stdio::null());
        command
    }

    /// Returns the script's standard output, or all of its output if a command fails.
    pub(super) fn try_run(&self, script: &str) -> Result<String, String> {
        let checked = commands(script).into_iter().map(|command| {
            if command.contains("&&") {
                format!("{command}{CHECK_STATUS}\n")
            } else {
                command
            }
        });
        let script: String = checked.collect();
        let mut command = self.command(&format!("{script}{SAVE_VARIABLES}"));
        let output = command.output().expect("bash runs");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            Ok(stdout)
        } else {
            Err(stdout + &String::from_utf8_lossy(&output.stderr))
        }
    }

    #[track_caller]
    pub(super) fn run(&self, script: &str) -> String {
        match self.try_run(script) {
            Ok(stdout) => stdout,
            Err(output) => panic!("this script failed:\n{script}\n{output}"),
        }
    }

    pub(super) fn spawn(&self, name: &str, script: &str) -> Process {
        let log = self.directory.join(format!("{name}.log"));
        let file = File::create(&log).expect("a log file");
        let child = self
            .command(script)
            .stderr(file.try_clone().expect("a log file"))
            .stdout(file)
            .process_group(0)
            .spawn()
            .expect("bash runs");
        Process { child, log }
    }

    pub(super) fn get(&self, path: &str) -> Value {
        let body = self.run(&format!("curl http://127.0.0.1:11303/v1/{path}"));
        serde_json::from_str(&body).expect("a JSON response")
    }

    pub(super) fn queue(&self, name: &str) -> Value {
        self.get(&format!("queues/{name}"))
    }

    pub(super) fn stats(&self, name: &str) -> Value {
        self.get(&format!("queues/{name}/stats"))
    }
}

/// Splits a script into the commands that a terminal would run one after the other. A chain or a
/// compound command is one of them, even if it has several lines.
pub(super) fn commands(script: &str) -> Vec<String> {
    let mut commands = Vec::new();
    let mut command = String::new();
    let mut lines = script.lines().peekable();
    while let Some(line) = lines.next() {
        command += &format!("{line}\n");
        if lines.peek().is_none() || (!line.ends_with('\\') && is_complete(&command)) {
            commands.push(mem::take(&mut command));
        }
    }
    commands
}

/// Asks Bash's parser, which only warns of an unfinished here-document.
fn is_complete(command: &str) -> bool {
    let output = Command::new("bash").args(["-n", "-c", command]).output();
    let output = output.expect("bash runs");
    output.status.success() && output.stderr.is_empty()
}

/// A background script. Dropping it kills its process group.
pub(super) struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    pub(super) fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Suspends the script's first process, but not its children.
    pub(super) fn suspend(&self) {
        kill_process(Pid::from_child(&self.child), Signal::STOP).expect("the process exists");
    }

    pub(super) fn wait_for_output(&self, expected: &str) {
        wait_until(&format!("output {expected:?}"), || {
            let output = self.output();
            output.contains(expected).then_some(()).ok_or(output)
        });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}:\n{}", self.log.display(), self.output());
        }
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }
}

#[test]
fn a_failure_inside_a_chain_fails_the_script() {
    let directory = trellis_testkit::process::temporary_dir().expect("a directory");
    let shell = Shell::new(directory.path().to_owned());
    for script in ["false && true", "false &&\n  true\ntrue"] {
        assert_eq!(shell.try_run(script), Err(String::new()), "{script}");
    }
    let script = "cat <<END &&\na && b\nEND\n  echo c \\\n  d\nfalse && true || echo e";
    assert_eq!(shell.run(script), "a && b\nc d\ne\n");
}

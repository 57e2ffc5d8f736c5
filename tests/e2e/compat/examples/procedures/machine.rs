//! The machines on which a reader runs a procedure.
//!
//! Each has its own network namespace, users and directories, so that commands need no other ports
//! or paths than those of the manual. The test itself is the workstation, at 10.0.0.100.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use trellis_testkit::{
    admin::status,
    process::{Timers, clean_command},
    repository_path, wait_until_within,
};

use crate::compat::examples::{page::Page, shell::commands};

/// Long enough for a node lease and for catching up on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// The arguments are the machine's root directory and a script.
const ENTER: &str = r#"for directory in var/lib var/backups mnt srv etc; do
    mount --bind "$1/$directory" "/$directory"
done
cd /srv
umask 022
exec bash -c "$2""#;

/// The machine at 10.0.0.N, whose node is named `trellis-M`, where M is N - 1. Commands run as
/// root, in `/srv`.
pub(super) struct Machine {
    number: u8,
}

impl Machine {
    pub(super) fn new(number: u8) -> Self {
        let script = repository_path("tests/e2e/compat/examples/procedures/machine.sh");
        let created = Command::new("sh")
            .arg(script)
            .arg(number.to_string())
            .status();
        assert!(created.expect("sh runs").success());
        Self { number }
    }

    pub(super) fn name(&self) -> String {
        format!("trellis-{}", self.number - 1)
    }

    pub(super) fn host(&self) -> String {
        format!("10.0.0.{}", self.number)
    }

    /// Returns the address for beanstalkd clients.
    pub(super) fn address(&self) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, self.number], 11300))
    }

    /// Returns the path by which the test and the other machines reach a file of this machine.
    pub(super) fn path(&self, path: &str) -> PathBuf {
        PathBuf::from(format!("/run/machines/{}{path}", self.number))
    }

    /// Copies a file or directory from `source` to `target` on this machine, with its owner.
    #[track_caller]
    pub(super) fn fetch(&self, source: &Machine, path: &str, target: &str) {
        self.run(&format!("cp -aT {} {target}", source.path(path).display()));
    }

    /// Writes the configuration of the three-machine guide, with these `initial_members`.
    pub(super) fn configure(&self, members: &[&Machine]) {
        let members = members.iter();
        let members = members.map(|member| format!("{}={}:11301", member.name(), member.host()));
        self.write_config("initial_members", &members.collect::<Vec<_>>());
    }

    /// Like [`Self::configure`], for a node that joins the cluster of `member`.
    pub(super) fn configure_to_join(&self, member: &Machine) {
        self.write_config("join", &[format!("{}:11301", member.host())]);
    }

    fn write_config(&self, key: &str, peers: &[String]) {
        let page = Page::read_excerpts("docs/operations/three-machines.md");
        let example = page.blocks.iter().find(|block| block.language == "toml");
        let example = &example.expect("the configuration").code;
        let (start, rest) = example.split_once("initial_members").expect("the members");
        let (_, end) = rest.split_once(']').expect("a list");
        let start = start.replace("trellis-0", &self.name());
        let start = start.replace("10.0.0.1", &self.host());
        let config = format!("{start}{key} = {peers:?}{end}");
        fs::write(self.path("/etc/trellis/trellis.toml"), config).expect("a file");
    }

    pub(super) fn command(&self, script: &str) -> Command {
        let (election_min, election_max) = Timers::TOLERANT_ELECTION;
        let mut command = clean_command(Path::new("nsenter"));
        command
            .env_clear()
            .arg(format!("--net=/run/netns/machine-{}", self.number))
            .args(["unshare", "--mount", "sh", "-ec", ENTER, "sh"])
            .arg(self.path(""))
            .arg(script)
            .env("PATH", "/run/bin:/usr/bin:/bin:/usr/sbin:/sbin")
            .env("TRELLIS_DRAIN_TIMEOUT_S", "1")
            .env("TRELLIS_MEMORY_BYTES_MAX", "512MiB")
            .env("TRELLIS_SLOW_NODE_MS", "0")
            .env(
                "TRELLIS_ELECTION_MIN_MS",
                election_min.as_millis().to_string(),
            )
            .env(
                "TRELLIS_ELECTION_MAX_MS",
                election_max.as_millis().to_string(),
            )
            .stdin(Stdio::null());
        command
    }

    /// Runs a script as if it were pasted into a terminal, where a failure stops only its own
    /// chain. Returns the output, as an error if any command has failed.
    pub(super) fn try_run(&self, script: &str) -> Result<String, String> {
        let mut printed = String::new();
        let mut has_failed = false;
        for command in commands(script) {
            let output = self.command(&format!("exec 2>&1\n{command}")).output();
            let output = output.expect("nsenter runs");
            let text =
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            print!("{}$ {command}{text}", self.host());
            printed += &text;
            has_failed |= !output.status.success();
        }
        if has_failed {
            Err(printed)
        } else {
            Ok(printed)
        }
    }

    #[track_caller]
    pub(super) fn run(&self, script: &str) -> String {
        match self.try_run(script) {
            Ok(output) => output,
            Err(output) => panic!("this script failed:\n{script}\n{output}"),
        }
    }

    /// Runs a script that must fail, and whose output must contain `reason`.
    #[track_caller]
    pub(super) fn run_refused(&self, script: &str, reason: &str) {
        match self.try_run(script) {
            Err(output) if output.contains(reason) => {}
            other => panic!("expected a failure with {reason:?} from:\n{script}\n{other:?}"),
        }
    }

    /// Runs a script on a terminal, and answers each question with yes.
    #[track_caller]
    pub(super) fn run_confirming(&self, script: &str) -> String {
        let run = |command: &String| {
            let command = shlex::try_quote(command).expect("no null byte");
            self.run(&format!("script -qec {command} /dev/null <<<$'y\\ny'"))
        };
        commands(script).iter().map(run).collect()
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub(super) fn repeat(&self, script: &str) -> String {
        wait_until_within(TIMEOUT, script, || {
            self.try_run(script)
                .inspect_err(|_| thread::sleep(Duration::from_millis(250)))
        })
    }

    #[track_caller]
    pub(super) fn start(&self) {
        self.run("systemctl start trellis");
    }

    #[track_caller]
    pub(super) fn stop(&self) {
        self.run("systemctl stop trellis");
    }

    /// Runs `member add` for the node of `other`, which may still be starting.
    #[track_caller]
    pub(super) fn add_member(&self, other: &Machine) {
        self.repeat(&format!("trellis member add {}:11301", other.host()));
    }

    /// Lets the cluster of `shard_0` make this machine's cluster one of its shards.
    #[track_caller]
    pub(super) fn trust(&self, shard_0: &Machine) {
        self.run(&format!("trellis member trust {}:11301", shard_0.host()));
    }

    #[track_caller]
    pub(super) fn wait_until_ready(&self) {
        self.run("trellis health --wait 120");
    }

    /// Kills the node, and deletes its data.
    #[track_caller]
    pub(super) fn lose_disk(&self) {
        self.run("systemctl kill trellis && rm -r /var/lib/trellis/node");
    }

    /// Waits until the node is ready, and its cluster has `count` voters, all of them available.
    #[track_caller]
    pub(super) fn wait_for_voters(&self, count: usize) {
        self.wait_until_ready();
        let voters = format!("{count} of {count} voters");
        self.repeat(&format!(
            "trellis status | grep '{voters}' && trellis upgrade check"
        ));
    }

    /// Returns a field of the node's status.
    #[track_caller]
    pub(super) fn status(&self, field: &str) -> serde_json::Value {
        let admin = SocketAddr::from(([10, 0, 0, self.number], 11302));
        status(admin).expect("a status")[field].clone()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if thread::panicking() {
            let log = fs::read_to_string(self.path("/var/lib/trellis.log")).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(20)..].join("\n");
            eprintln!("the log of {}:\n{tail}", self.host());
        }
    }
}

/// Creates machines with these numbers, and starts a cluster on them.
pub(super) fn cluster<const NODES: usize>(numbers: [u8; NODES]) -> [Machine; NODES] {
    let machines = numbers.map(Machine::new);
    for machine in &machines {
        machine.configure(&machines.each_ref());
        machine.start();
    }
    machines.iter().for_each(Machine::wait_until_ready);
    if NODES > 1 {
        machines[0].wait_for_voters(NODES);
    }
    machines
}

/// Starts two shards of one node each. Shard 1 owns the tubes whose names start with `b`.
pub(super) fn two_shards() -> [Machine; 2] {
    let [first] = cluster([1]);
    let [second] = cluster([2]);
    second.trust(&first);
    first.run("trellis group add 10.0.0.2:11301");
    first.repeat("trellis tubes place 'b*' --group 1");
    [first, second]
}

//! The entries of all commands: either scenarios, or the statement that a command needs none.

use std::collections::BTreeSet;

use trellis_testkit::process::{clean_command, trellis_binary};

use super::{
    repair::Step,
    situation::{
        OTHER_USER, SAME_USER,
        Situation::{self, *},
    },
};

/// The commands that neither open a data directory nor change the members or shards, by parent.
const TOUCHES_NEITHER: &[(&str, &str)] = &[
    (
        "",
        "proxy worker apply status health top drain snapshot import export completions idle",
    ),
    (
        "queues",
        "create list set delete stats show search resend failed dismiss keys workers pause \
         resume messages send pull ack fail dead-letters causes names redrive retry move \
         purge release",
    ),
    (
        "tubes",
        "list stats peek put kick pause resume convert place relocate unplace jobs clear",
    ),
    ("webhooks", "set list remove rotate-secret"),
    ("schedules", "create list pause resume run remove"),
    ("outgoing", "show pause resume"),
    ("member", "list transfer-leader trust"),
    ("group", "list"),
    ("upgrade", "check finish"),
    ("token", "create list revoke"),
    ("backup", "save list copy info verify"),
];

pub(super) struct Scenario {
    /// The command line. `Site::expand` defines the words in capitals.
    pub(super) line: &'static str,
    /// The situations in which at least one run must succeed. In the others, every run must refuse.
    pub(super) accepted_in: Vec<Situation>,
    /// What the operator does after a success.
    pub(super) step: Step,
}

impl Scenario {
    /// Whether the command only sends requests to a running node, so that its user is irrelevant.
    pub(super) fn is_remote(&self) -> bool {
        self.line.contains("--addr")
    }

    pub(super) fn applies_to(&self, situation: Situation) -> bool {
        let is_target_stopped = situation.is_stopped(situation.targets().start);
        if self.is_remote() && is_target_stopped {
            return false;
        }
        self.line.starts_with("group ") == situation.is_sharded()
    }
}

fn accepted(line: &'static str, situations: &[&[Situation]], step: Step) -> Scenario {
    Scenario {
        line,
        accepted_in: situations.concat(),
        step,
    }
}

fn refused(line: &'static str) -> Scenario {
    accepted(line, &[], Step::Nothing)
}

/// The target is stopped, and the user may open its data.
const STOPPED: &[Situation] = &[
    OneStopped,
    OneStoppedTls,
    AllStopped,
    Recovered,
    GroupMember,
];
/// The target is empty, and the user may create a node in it.
const EMPTY: &[Situation] = &[OneEmpty, OneEmptyTls, AllEmpty];
const NO_MAJORITY: &[Situation] = &[AllStopped, GroupMember];
const SERVING: &[Situation] = &[Serving, ServingTls];
const SHARDED: &[Situation] = &[Sharded, ShardedTls];

pub(super) fn scenarios() -> Vec<Scenario> {
    use Step::*;
    vec![
        accepted(
            "config check --config FILE",
            &[SAME_USER, OTHER_USER],
            Nothing,
        ),
        accepted(
            "config show --data-dir DIR",
            &[SAME_USER, OTHER_USER],
            Nothing,
        ),
        accepted("recover --config FILE", &[STOPPED], Nothing),
        accepted("recover --data-dir DIR", &[STOPPED], Nothing),
        accepted(
            "recover --give-up CLUSTER --config FILE",
            &[NO_MAJORITY],
            Start,
        ),
        accepted(
            "recover --give-up CLUSTER --data-dir DIR",
            &[NO_MAJORITY],
            Start,
        ),
        accepted("restore BACKUP --config FILE", &[&[AllEmpty]], Start),
        // This is also the command for a test restore. It knows of no node that it could ask.
        accepted(
            "restore BACKUP --data-dir DIR --name NAME --peer-listen PEER",
            &[EMPTY],
            DiscardNewCluster,
        ),
        accepted(
            "local --nodes 1 --data-dir DIR --base-port SPARE_PORT",
            &[EMPTY],
            DiscardNewCluster,
        ),
        // With free ports, only the directory's lock protects a running node. `serve --config` has
        // no scenario, because it follows each of the others.
        accepted(
            "serve --data-dir DIR --name NAME --peer-address PEER --port SPARE_PORT \
             --peer-listen SPARE_PEER --admin-listen SPARE_ADMIN",
            &[STOPPED, EMPTY],
            DiscardNewCluster,
        ),
        accepted(
            "rebuild --data-dir DIR --config FILE",
            &[&[OneStopped, OneStoppedTls]],
            Start,
        ),
        accepted("rebuild --data-dir DIR", &[&[OneStopped]], Start),
        accepted("rebuild --force --data-dir DIR", &[STOPPED], UndoRebuild),
        accepted("rebuild --salvage --data-dir DIR", &[STOPPED], Start),
        refused("rebuild --addr ADMIN"),
        refused("member unbind --new-cluster --data-dir DIR"),
        accepted(
            "member unbind --new-cluster --force --data-dir DIR",
            &[STOPPED],
            UndoUnbind,
        ),
        refused("member unbind --addr ADMIN"),
        refused("member add PEER --addr ADMIN"),
        refused("member remove NAME --addr ADMIN"),
        accepted("member remove NAME --force --addr ADMIN", &[SERVING], Start),
        accepted("scale --to 1 --addr ADMIN", &[SERVING, &[Degraded]], Start),
        refused("group add PEER --addr ADMIN"),
        refused("group remove 0 --addr ADMIN"),
        refused("group remove 1 --addr ADMIN"),
        refused("group replace 0 PEER_2 --addr ADMIN"),
        refused("group replace 0 PEER_2 --empty --addr ADMIN"),
        refused("group replace 1 PEER_2 --addr ADMIN"),
        refused("group replace 1 PEER_2 --empty --addr ADMIN"),
        // These two come last, because the second removes the shard that the first has added.
        accepted("group add PEER_2 --addr ADMIN", &[SHARDED], Start),
        accepted("group remove 2 --addr ADMIN", &[SHARDED], Start),
    ]
}

/// Returns the commands that `--help` lists at or below `path`, and that have no subcommands.
fn list_commands(path: &str) -> Vec<String> {
    let output = clean_command(&trellis_binary().expect("the binary was built"))
        .args(path.split_whitespace())
        .arg("--help")
        .env("NO_COLOR", "1")
        .output()
        .expect("the command starts");
    assert!(output.status.success(), "{path}: {output:?}");
    let mut commands = Vec::new();
    let mut is_command_list = false;
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let Some(row) = line.strip_prefix("  ") else {
            // The top level groups its commands under several headings.
            is_command_list = line == "Commands:" || (path.is_empty() && line != "First steps:");
            continue;
        };
        let name = row.split(' ').next().unwrap_or_default();
        if is_command_list && name.starts_with(char::is_alphabetic) && name != "help" {
            commands.extend(list_commands(format!("{path} {name}").trim()));
        }
    }
    if commands.is_empty() {
        commands.push(path.to_owned());
    }
    commands
}

#[test]
fn every_command_has_an_entry() {
    let mut exempt = BTreeSet::new();
    for (parent, names) in TOUCHES_NEITHER {
        for name in names.split(' ') {
            exempt.insert(format!("{parent} {name}").trim().to_owned());
        }
    }
    let scenarios = scenarios();
    let mut missing = Vec::new();
    for command in list_commands("") {
        let prefix = format!("{command} ");
        let has_scenario = scenarios
            .iter()
            .any(|scenario| scenario.line.starts_with(&prefix));
        if !has_scenario && !exempt.remove(&command) {
            missing.push(command);
        }
    }
    assert!(
        missing.is_empty() && exempt.is_empty(),
        "add {missing:?} to `scenarios` or TOUCHES_NEITHER; remove {exempt:?} from TOUCHES_NEITHER"
    );
}

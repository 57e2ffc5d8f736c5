//! Scenario: the power is cut during `backup save` and `restore`, after increasing numbers of
//! writes, syncs and file creations.

use std::{
    net::Ipv4Addr,
    path::Path,
    process::{Child, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::Value;
use trellis_chaos_disk::Mount;
use trellis_testkit::{
    Client,
    process::{LaunchConfig, NodeProcess, clean_command, free_base_port},
};
use trellis_types::TubeName;

use super::{
    context::ScenarioContext,
    outcome::{Outcome, Violation},
};
use crate::cluster::poll_until;

/// The operations that modify a file system, as fault rules name them.
const OPERATIONS: [&str; 3] = ["write", "sync", "create"];

/// How long a node may take to start, and a command to reach its power cut or exit.
const TIMEOUT: Duration = Duration::from_secs(30);

const JOB_COUNT: u64 = 30;

/// A node on an ordinary disk, and a faulty file system to which the tested commands write.
struct BackupFixture<'a> {
    context: &'a ScenarioContext<'a>,
    node: NodeProcess,
    disk: Mount,
    /// A complete backup on the ordinary disk, which is the input for restores.
    backup_path: String,
    random: StdRng,
}

impl BackupFixture<'_> {
    fn spawn(&self, args: &[&str]) -> Result<Child> {
        let mut command = clean_command(&self.context.settings.programs.server);
        command
            .args(args)
            .env("TRELLIS_ADDR", format!("http://{}", self.node.launch.admin))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Ok(command.spawn()?)
    }

    /// Runs a `trellis` command and returns its exit code and JSON output. If the output is not
    /// JSON, it returns stderr as a string instead.
    fn run_command(&self, args: &[&str]) -> Result<(i32, Value)> {
        let output = self.spawn(args)?.wait_with_output()?;
        let response = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
            Value::String(String::from_utf8_lossy(&output.stderr).into_owned())
        });
        Ok((output.status.code().unwrap_or(-1), response))
    }

    /// Runs a `trellis` command and cuts the power once it has issued more than `after` operations
    /// of the given type. Returns false if the command finished before that.
    fn run_with_power_cut(&mut self, args: &[&str], operation: &str, after: u64) -> Result<bool> {
        let hang_rule = format!("on {operation} hang 3600 after={after} times=1");
        self.disk.send(&hang_rule)?;
        let mut child = self.spawn(args)?;
        let mut has_exited = false;
        poll_until(
            "the rule to trigger or the command to exit",
            TIMEOUT,
            || {
                has_exited = child.try_wait()?.is_some();
                Ok(has_exited || self.disk.rule_hits()? > 0)
            },
        )?;
        let was_cut = self.disk.rule_hits()? > 0;
        if was_cut {
            let sync_mode = ["names strict", "names journal"][self.random.random_range(0..2)];
            self.disk.send(sync_mode)?;
            let keep = ["nothing", "prefix", "pages"][self.random.random_range(0..3)];
            let names = ["nothing", "prefix"][self.random.random_range(0..2)];
            let seed: u32 = self.random.random();
            // Kill the process first, because the power cut ends the hang and would let it
            // continue.
            child.kill()?;
            self.disk
                .send(&format!("cut keep={keep} names={names} seed={seed}"))?;
        }
        self.disk.send("off all")?;
        let status = child.wait()?;
        ensure!(was_cut || status.success(), "{args:?}: {status}");
        Ok(was_cut)
    }
}

/// Verifies that an interrupted save leaves a complete backup or none, and that an interrupted
/// restore leaves a complete data directory or can be repeated.
pub(super) fn power_cuts(context: &ScenarioContext) -> Result<Outcome> {
    let dir = tempfile::TempDir::with_prefix("trellis-backups-")?;
    let path_of = |name: &str| dir.path().join(name);
    let mut node = NodeProcess::new(LaunchConfig::at(
        Ipv4Addr::LOCALHOST,
        free_base_port()?,
        &context.settings.programs.server,
        "trellis-0".to_owned(),
        path_of("node"),
    ));
    node.start()?;
    node.wait_until_serving(TIMEOUT)?;
    let mut client = Client::for_tube(node.launch.clients, &TubeName::parse(b"kept")?)?;
    for job in 0..JOB_COUNT {
        client.put(&format!("{job}").repeat(100), 0)?;
    }
    let mut fixture = BackupFixture {
        context,
        node,
        disk: Mount::spawn(
            &context.settings.programs.disk,
            &path_of("mounted"),
            &path_of("disk"),
            false,
        )?,
        backup_path: path_of("jobs.trellis").display().to_string(),
        random: StdRng::seed_from_u64(context.seed),
    };
    let backup = fixture.backup_path.clone();
    let (code, response) = fixture.run_command(&["backup", "save", &backup, "--json"])?;
    ensure!(code == 0, "{response}");

    let mut outcome = Outcome::default();
    let saves = cut_at_each_operation(
        &mut fixture,
        path_of("mounted").as_path(),
        save_with_power_cut,
    )?;
    let restores = cut_at_each_operation(
        &mut fixture,
        path_of("mounted").as_path(),
        restore_with_power_cut,
    )?;
    for (command, (cuts, complete)) in [("save", saves), ("restore", restores)] {
        context.log(format!(
            "{command}: {cuts} power cuts, {complete} of which left a complete result"
        ));
        outcome = outcome
            .measurement(&format!("{command}_power_cuts"), cuts)
            .measurement(&format!("{command}_whole"), complete)
            .require(cuts > 2, format!("only {cuts} power cuts hit `{command}`"));
    }
    Ok(outcome)
}

/// Calls `attempt` with increasingly late power cuts for each type of operation, until the command
/// finishes without one.
///
/// Returns the number of power cuts, and how many of them left a complete result.
fn cut_at_each_operation(
    fixture: &mut BackupFixture<'_>,
    disk: &Path,
    attempt: fn(&mut BackupFixture<'_>, &Path, &str, u64) -> Result<Option<bool>>,
) -> Result<(u64, u64)> {
    let (mut cuts, mut complete) = (0, 0);
    // Five rounds or fewer use a larger step and so skip some operations.
    let step = u64::from(10 / fixture.context.settings.rounds.clamp(1, 10));
    for operation in OPERATIONS {
        let mut after = 0;
        loop {
            let dir = disk.join(format!("{operation}-{after}"));
            let attempt = attempt(fixture, &dir, operation, after);
            let attempt = attempt.with_context(|| format!("{operation} {after}"))?;
            // Leftover files would slow the file system down and could disturb later attempts.
            let _ = std::fs::remove_dir_all(&dir);
            // Sync the removal, or the next power cut could undo it.
            fixture.disk.send("sync")?;
            match attempt {
                None => break,
                Some(was_complete) => {
                    cuts += 1;
                    complete += u64::from(was_complete);
                }
            }
            // Increase the step gradually, because a restore issues thousands of writes, mostly to
            // one large file.
            after += step.max(after / 10);
        }
    }
    Ok((cuts, complete))
}

/// Saves a backup with a power cut, and verifies the file if there is one. Returns whether it
/// exists, or `None` if the save finished without a power cut.
fn save_with_power_cut(
    fixture: &mut BackupFixture<'_>,
    dir: &Path,
    operation: &str,
    after: u64,
) -> Result<Option<bool>> {
    std::fs::create_dir_all(dir)?;
    fixture.disk.send("sync")?;
    let file = dir.join("jobs.trellis").display().to_string();
    if !fixture.run_with_power_cut(&["backup", "save", &file], operation, after)? {
        return Ok(None);
    }
    if !Path::new(&file).exists() {
        return Ok(Some(false));
    }
    let (code, response) = fixture.run_command(&["backup", "verify", &file, "--json"])?;
    ensure!(
        code == 0,
        Violation(format!("a power cut left an incomplete backup: {response}"))
    );
    ensure!(
        response["jobs"] == JOB_COUNT,
        Violation(format!(
            "the backup has the wrong number of jobs: {response}"
        ))
    );
    Ok(Some(true))
}

/// Restores a backup with a power cut, repeats the restore, and verifies the number of jobs.
/// Returns whether the first restore was already complete, or `None` if it finished without a power
/// cut.
fn restore_with_power_cut(
    fixture: &mut BackupFixture<'_>,
    dir: &Path,
    operation: &str,
    after: u64,
) -> Result<Option<bool>> {
    let (backup, data_dir) = (fixture.backup_path.clone(), dir.display().to_string());
    let restore = ["restore", &backup, "--json", "--data-dir", &data_dir];
    if !fixture.run_with_power_cut(&restore, operation, after)? {
        return Ok(None);
    }
    let (code, second_response) = fixture.run_command(&restore)?;
    let was_complete = match code {
        0 => false,
        1 => true,
        _ => bail!(Violation(format!(
            "the second restore exited with {code}: {second_response}"
        ))),
    };
    let (code, response) = fixture.run_command(&["recover", "--json", "--data-dir", &data_dir])?;
    ensure!(
        code == 0 && response["jobs"] == JOB_COUNT,
        Violation(format!(
            "{code}: {response}; the second restore printed {second_response}"
        ))
    );
    Ok(Some(was_complete))
}

//! Power cuts while a backup is saved, and while one is restored: at every write, sync and new name.

use std::{
    net::Ipv4Addr,
    path::Path,
    process::{Child, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Map, Value};
use trellis_testkit::process::{Launch, NodeProcess, free_base_port, without_settings};
use trellis_tests::Client;
use trellis_types::TubeName;

use super::{Scene, Told, within};
use crate::Plug;

/// What a program asks of a disk that changes something there.
const OPERATIONS: [&str; 3] = ["write", "sync", "create"];

/// How long a command may take until it meets its power cut, or ends.
const PATIENCE: Duration = Duration::from_secs(30);

const JOBS: u64 = 30;

/// A node on an ordinary disk, and a disk whose power goes.
struct Stage<'a> {
    scene: &'a Scene,
    node: NodeProcess,
    disk: Plug,
    /// On the ordinary disk.
    backup: String,
    chance: StdRng,
}

impl Stage<'_> {
    fn command(&self, words: &[&str]) -> Result<Child> {
        let mut command = without_settings(&self.scene.plan.trellis);
        command
            .args(words)
            .env("TRELLIS_ADDR", format!("http://{}", self.node.launch.admin))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Ok(command.spawn()?)
    }

    /// What it says, as JSON, and its exit code.
    fn ask(&self, words: &[&str]) -> Result<(i32, Value)> {
        let done = self.command(words)?.wait_with_output()?;
        let said = serde_json::from_slice(&done.stdout)
            .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(&done.stderr).into_owned()));
        Ok((done.status.code().unwrap_or(-1), said))
    }

    /// Runs a command until it has done so many operations; then the power goes. `false` if it came to its end
    /// before that.
    fn cut(&mut self, words: &[&str], operation: &str, after: u64) -> Result<bool> {
        let hang = format!("on {operation} hang 3600 after={after} times=1");
        self.disk.tell(&hang)?;
        let mut child = self.command(words)?;
        let mut ended = false;
        within("a power cut, or the end", PATIENCE, || {
            ended = child.try_wait()?.is_some();
            Ok(ended || self.disk.strikes()? > 0)
        })?;
        let was_cut = self.disk.strikes()? > 0;
        if was_cut {
            let rule = ["names strict", "names journal"][self.chance.random_range(0..2)];
            self.disk.tell(rule)?;
            let keep = ["nothing", "prefix", "pages"][self.chance.random_range(0..3)];
            let names = ["nothing", "prefix"][self.chance.random_range(0..2)];
            let seed: u32 = self.chance.random();
            // First, because the cut ends the hang and the process must not go on after it.
            child.kill()?;
            self.disk
                .tell(&format!("cut keep={keep} names={names} seed={seed}"))?;
        }
        self.disk.tell("off all")?;
        let status = child.wait()?;
        ensure!(was_cut || status.success(), "{words:?}: {status}");
        Ok(was_cut)
    }
}

/// There is a whole backup under its name, or none; and a whole node, or none, and the next restore makes one.
pub(super) fn cut(scene: &Scene) -> Result<Told> {
    let folder = tempfile::TempDir::with_prefix("trellis-backups-")?;
    let at = |name: &str| folder.path().join(name);
    let mut node = NodeProcess::new(Launch::at(
        Ipv4Addr::LOCALHOST,
        free_base_port()?,
        &scene.plan.trellis,
        "trellis-0".to_owned(),
        at("node"),
    ));
    node.start()?;
    node.wait_until_it_serves(PATIENCE)?;
    let mut client = Client::at_tube(node.launch.clients, &TubeName::parse(b"kept")?)?;
    for job in 0..JOBS {
        client.put(&format!("{job}").repeat(100), 0)?;
    }
    let mut stage = Stage {
        scene,
        node,
        disk: Plug::mount(&scene.plan.layer, &at("mounted"), &at("disk"), false)?,
        backup: at("jobs.trellis").display().to_string(),
        chance: StdRng::seed_from_u64(scene.args.seed),
    };
    let backup = stage.backup.clone();
    let (code, said) = stage.ask(&["backup", "save", &backup, "--json"])?;
    ensure!(code == 0, "{said}");

    let mut told = Told {
        end: None,
        seen: Vec::new(),
        figures: Map::new(),
        short: Vec::new(),
    };
    let saves = every(&mut stage, at("mounted").as_path(), save_once)?;
    let restores = every(&mut stage, at("mounted").as_path(), restore_once)?;
    for (what, (cuts, whole)) in [("save", saves), ("restore", restores)] {
        scene.say(format!("{what}: {cuts} power cuts, {whole} behind its end"));
        told = told
            .figure(&format!("{what}_power_cuts"), cuts)
            .figure(&format!("{what}_whole"), whole)
            .shows(cuts > 2, format!("only {cuts} power cuts hit `{what}`"));
    }
    Ok(told)
}

/// Does it again and again, each time some operations longer, until it comes to its end. How often the power was cut,
/// and how often all was there already.
fn every(
    stage: &mut Stage<'_>,
    disk: &Path,
    once: fn(&mut Stage<'_>, &Path, &str, u64) -> Result<Option<bool>>,
) -> Result<(u64, u64)> {
    let (mut cuts, mut whole) = (0, 0);
    // Ten rounds are all of them; fewer leave some out.
    let step = u64::from(10 / stage.scene.args.rounds.clamp(1, 10));
    for operation in OPERATIONS {
        let mut after = 0;
        loop {
            let folder = disk.join(format!("{operation}-{after}"));
            let once = once(stage, &folder, operation, after);
            let once = once.with_context(|| format!("{operation} {after}"))?;
            // What is left would make the disk slower, and be in the way.
            let _ = std::fs::remove_dir_all(&folder);
            // Otherwise the next power cut could bring it back.
            stage.disk.tell("sync")?;
            match once {
                None => break,
                Some(was_whole) => {
                    cuts += 1;
                    whole += u64::from(was_whole);
                }
            }
            // A restore writes thousands of times, most of them one large file.
            after += step.max(after / 10);
        }
    }
    Ok((cuts, whole))
}

/// `None` if it came to its end; else whether the backup was there.
fn save_once(
    stage: &mut Stage<'_>,
    folder: &Path,
    operation: &str,
    after: u64,
) -> Result<Option<bool>> {
    std::fs::create_dir_all(folder)?;
    stage.disk.tell("sync")?;
    let file = folder.join("jobs.trellis").display().to_string();
    if !stage.cut(&["backup", "save", &file], operation, after)? {
        return Ok(None);
    }
    if !Path::new(&file).exists() {
        return Ok(Some(false));
    }
    let (code, said) = stage.ask(&["backup", "verify", &file, "--json"])?;
    ensure!(code == 0, "a power cut left half a backup: {said}");
    ensure!(said["jobs"] == JOBS, "{said}");
    Ok(Some(true))
}

/// The same of a node.
fn restore_once(
    stage: &mut Stage<'_>,
    folder: &Path,
    operation: &str,
    after: u64,
) -> Result<Option<bool>> {
    let (backup, data) = (stage.backup.clone(), folder.display().to_string());
    let restore = ["restore", &backup, "--json", "--data-dir", &data];
    if !stage.cut(&restore, operation, after)? {
        return Ok(None);
    }
    let (code, again) = stage.ask(&restore)?;
    let was_whole = match code {
        0 => false,
        1 => true,
        _ => bail!("restored again: {code}: {again}"),
    };
    let (code, said) = stage.ask(&["recover", "--json", "--data-dir", &data])?;
    ensure!(
        code == 0 && said["jobs"] == JOBS,
        "{code}: {said}; the second restore said {again}"
    );
    Ok(Some(was_whole))
}

//! `trellis recover` under load.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use serde_json::Value;
use trellis_testkit::admin::ask;

use super::{Broken, Incident};
use crate::arena::{Arena, READY_MAX, name, wait};

/// The lost nodes may have assigned this many IDs that the survivor has not seen.
const ID_GAP_MIN: u64 = 1_000_000;

/// All nodes die. The one with the newest log is recovered, so the checker still demands every acknowledged job. The
/// others lose their disks.
#[derive(Debug)]
pub(super) struct Recover;

impl Incident for Recover {
    fn happen(&mut self, arena: &mut Arena, _: &mut StdRng) -> Result<Broken> {
        let members = arena.members().to_vec();
        for node in &members {
            arena.kill(*node)?;
        }
        let before = arena.load().context("no load")?.newest_id();
        let mut reports = Vec::new();
        for node in &members {
            let report = recover(arena, *node, &[])?;
            let last = report["last"].as_str().and_then(|it| it.split_once('/'));
            let (term, index) = last.with_context(|| format!("no log position: {report}"))?;
            reports.push(((term.parse::<u64>()?, index.parse::<u64>()?), *node, report));
        }
        let newest = reports.into_iter().max_by_key(|(last, ..)| *last);
        let (_, survivor, report) = newest.context("no members")?;
        let cluster = report["cluster"].as_str().unwrap_or_default();
        recover(arena, survivor, &["--give-up", cluster])?;
        for node in &members {
            if *node != survivor {
                fs::remove_dir_all(arena.data_dir(*node))?;
            }
            arena.start(*node)?;
        }
        arena.settle(READY_MAX)?;
        let api = arena.apis()?.addresses[survivor];
        let resumed = ask(
            api,
            "POST",
            "/v1/outgoing/resume",
            "",
            Duration::from_secs(30),
        )?;
        ensure!(resumed.status < 300, "outgoing resume: {}", resumed.body);

        let after = wait(
            READY_MAX,
            "an ID that the lost nodes cannot have assigned",
            || {
                let after = arena.load().context("no load")?.newest_id();
                ensure!(
                    after.0 > before.0 + ID_GAP_MIN,
                    "job {after} follows job {before}"
                );
                Ok(after)
            },
        )?;
        let seen = format!("{} goes on alone, from ID {after}", name(survivor));
        Ok(Broken::new(members, seen))
    }
}

/// Runs the command in the node's network namespace, because it asks the other members.
fn recover(arena: &mut Arena, node: usize, words: &[&str]) -> Result<Value> {
    let launch = &arena.node(node).launch;
    let mut command = launch.command();
    command.args(["recover", "--json", "--name", &launch.name]);
    let output = command
        .args(words)
        .arg("--data-dir")
        .arg(&launch.data_dir)
        .output()?;
    ensure!(output.status.success(), "recover: {output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

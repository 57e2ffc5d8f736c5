//! A *site* is a cluster with data of one size. It runs entries and measures their CPU time.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use serde::Deserialize;

use super::data::{DataSet, SHARD_1};
use crate::api::Api;
use crate::scale::cluster::{Cluster, wait_until};
use crate::scale::context::ExperimentContext;
use crate::servers::api_address;

/// The time after which an entry counts as unfinished.
const TIMEOUT: Duration = Duration::from_secs(40);
/// The nodes are quiet if they use less than [`QUIET_CPU`] within [`QUIET_WINDOW`].
const QUIET_WINDOW: Duration = Duration::from_millis(20);
const QUIET_CPU: Duration = Duration::from_millis(3);

pub(super) struct Site {
    // Declared first, so that its workers disconnect before the nodes stop.
    data: DataSet,
    cluster: Cluster,
    /// The beanstalkd address of the node of shard 0.
    node: String,
    api: Api,
}

#[derive(Deserialize)]
struct Page {
    next: Option<String>,
}

impl Site {
    /// Starts a cluster with `size` times the usual data.
    pub(super) fn create(context: &ExperimentContext, size: usize) -> anyhow::Result<Self> {
        let mut launcher = context.work_dir.launcher(&format!("growth-{size}"))?;
        launcher.run_timeout = TIMEOUT;
        let project_file = launcher.dir.join("project.toml");
        let settings = ["push_allow=127.0.0.1/32"];
        let cluster = Cluster::two_shards(&context.args.trellis, SHARD_1, launcher, &settings)?;
        let node = cluster.targets().remove(0);
        let data = DataSet::create(&node, size).context("can't create the data")?;
        std::fs::write(project_file, &data.project)?;
        // Otherwise only the larger site would read its history from disk.
        for target in cluster.targets() {
            cluster.run_cli(&target, "snapshot")?;
        }
        Ok(Self {
            data,
            cluster,
            api: Api::with_timeout(&api_address(&node)?, TIMEOUT),
            node,
        })
    }

    /// Waits for the background work of earlier entries, which would count toward the next one.
    pub(super) fn wait_until_quiet(&self) -> anyhow::Result<()> {
        wait_until("the nodes become quiet", TIMEOUT, || {
            let before = self.cluster.cpu_time()?;
            std::thread::sleep(QUIET_WINDOW);
            let used = self.cluster.cpu_time()? - before;
            Ok(if used < QUIET_CPU {
                Ok(())
            } else {
                Err(format!("{used:?} of CPU time in {QUIET_WINDOW:?}"))
            })
        })
        .map(drop)
    }

    /// Runs an entry once. Returns the CPU time of the nodes and the CLI in microseconds, even if
    /// the entry fails, and its result.
    pub(super) fn measure(
        &mut self,
        entry: &str,
        round: usize,
    ) -> anyhow::Result<(f64, anyhow::Result<()>)> {
        let line = self.fill_in(entry, round)?;
        let nodes_before = self.cluster.cpu_time()?;
        let cli_before = children_cpu_micros()?;
        let start = Instant::now();
        let mut result = self.run(&line, start + TIMEOUT);
        let nodes = self.cluster.cpu_time()? - nodes_before;
        let cli = children_cpu_micros()? - cli_before;
        if start.elapsed() >= TIMEOUT {
            result = Err(anyhow::anyhow!("unfinished after {TIMEOUT:?}"));
        }
        Ok((nodes.as_secs_f64() * 1e6 + cli, result))
    }

    /// Replaces the placeholders of an entry, and creates the objects that they need.
    fn fill_in(&mut self, entry: &str, round: usize) -> anyhow::Result<String> {
        let mut line = entry
            .replace("{round}", &round.to_string())
            .replace("{api}", &api_address(&self.node)?)
            .replace("{beanstalk}", &self.node);
        for (name, values) in &mut self.data.objects {
            let placeholder = format!("{{{name}}}");
            if line.contains(&placeholder) {
                let value = values.pop().with_context(|| format!("no {name} is left"))?;
                line = line.replace(&placeholder, &value);
            }
        }
        if line.contains("{lease}") {
            let pulled = self.api.call("POST", "queues/mail/pull", "")?;
            let lease = pulled["messages"][0]["lease_id"].as_str();
            line = line.replace("{lease}", lease.context("no lease")?);
        }
        if line.contains("{rule}") {
            let place = "tubes place rule* --group 1";
            self.cluster.run_cli(&self.node, place)?;
            line = line.replace("{rule}", "rule*");
        }
        if line.contains("{backup}") {
            let save = "backup save import.trellis --own-group";
            self.cluster.run_cli(&self.node, save)?;
            line = line.replace("{backup}", "import.trellis");
        }
        Ok(line)
    }

    fn run(&self, line: &str, deadline: Instant) -> anyhow::Result<()> {
        match line.split_once(' ').context("an entry has one word")? {
            ("trellis", arguments) => self.cluster.run_cli(&self.node, arguments),
            ("PAGES", path) => self.read_pages(path, deadline),
            (method, request) => {
                let (path, body) = request.split_once(' ').unwrap_or((request, ""));
                self.api.call_unparsed(method, path, body).map(drop)
            }
        }
    }

    /// Follows `next` from `path`, which must have a query.
    fn read_pages(&self, path: &str, deadline: Instant) -> anyhow::Result<()> {
        let mut page_path = path.to_owned();
        loop {
            let page: Page = serde_json::from_str(&self.api.call_unparsed("GET", &page_path, "")?)?;
            let Some(cursor) = page.next else {
                return Ok(());
            };
            ensure!(Instant::now() < deadline, "more pages follow");
            page_path = format!("{path}&cursor={cursor}");
        }
    }
}

/// Returns the CPU time of the child processes that have ended, which are the runs of the CLI.
fn children_cpu_micros() -> anyhow::Result<f64> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    Ok((usage.user_time() + usage.system_time()).num_microseconds() as f64)
}

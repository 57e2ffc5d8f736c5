//! Adds and replaces shards of one node each, under load.
//!
//! The checker requires a fixed set of shards that keep their jobs, so these tests count the
//! deliveries themselves.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use trellis_chaos::{READY_TIMEOUT, wait_until};
use trellis_testkit::{Client, Ledger, Load, network::Network};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

use crate::{current_binary, machine::Machine};

/// The tube of the load, which shard 0 owns.
const LOAD_TUBE: &str = "load";

/// The tube that shard 1 owns.
const PLACED_TUBE: &str = "placed";

/// Starts an unused cluster with `first_binary`, and restarts it with the current one. Only the
/// cluster that it trusts may then add it.
pub(crate) fn add_shard(first_binary: &Path) -> Result<()> {
    let network = Network::create()?;
    let binary = current_binary();
    let first = Machine::cluster(&network, 1, &binary)?;
    let mut unused = Machine::cluster(&network, 2, first_binary)?;
    let stranger = Machine::cluster(&network, 3, &binary)?;
    let add = format!("group add {}", unused.peer_address());
    let check_refusal = |unused: &Machine| -> Result<()> {
        stranger.run_refused(&add, "member trust")?;
        ensure!(group_count(&stranger)? <= 1 && group_count(unused)? <= 1);
        Ok(())
    };

    if first_binary == binary {
        check_refusal(&unused)?;
    }
    unused.node.kill()?;
    unused.node.launch.binary = binary;
    unused.start()?;
    check_refusal(&unused)?;
    trust(&unused, &first)?;
    check_refusal(&unused)?;

    // A cluster disconnects its clients when it gets its second shard, so they may see errors.
    under_load(&first, || first.run(&add))?;
    place_tube(&first)?;
    put(&first, "through shard 0")?;
    take(&unused, "through shard 0")
}

/// Loses shard 1 twice. It is first restored from a backup that has a former address of shard 0,
/// and then replaced with an empty cluster.
pub(crate) fn replace_shard() -> Result<()> {
    let network = Network::create()?;
    let binary = current_binary();
    let mut first = Machine::cluster(&network, 1, &binary)?;
    let mut second = Machine::cluster(&network, 2, &binary)?;
    trust(&second, &first)?;
    first.run(&format!("group add {}", second.peer_address()))?;
    place_tube(&first)?;
    put(&first, "saved")?;
    second.run("backup save jobs.trellis --own-group")?;
    second.node.kill()?;

    first.node.kill()?;
    let port = first.peer_address().port() + 10;
    first.node.launch.peers.set_port(port);
    first.start()?;

    let mut restored = Machine::new(&network, 3, &binary)?;
    fs::copy(second.path("jobs.trellis"), restored.path("jobs.trellis"))?;
    restored.run(&format!(
        "restore jobs.trellis --group 1 --data-dir node --name {} --peer-listen {}",
        restored.node.launch.name,
        restored.peer_address()
    ))?;
    restored.start()?;
    let ledger = under_load(&first, || {
        trust(&restored, &first)?;
        first.run(&format!("group replace 1 {}", restored.peer_address()))?;
        take(&first, "saved")
    })?;
    ledger.assert_no_error();

    let empty = Machine::cluster(&network, 4, &binary)?;
    let replace = format!("group replace 1 {} --empty", empty.peer_address());
    let ledger = under_load(&first, || {
        restored.node.kill()?;
        first.run_refused(&replace, "member trust")?;
        trust(&empty, &first)?;
        first.run(&replace)?;
        put(&first, "new")?;
        take(&empty, "new")
    })?;
    ledger.assert_no_error();
    Ok(())
}

fn trust(shard: &Machine, shard_0: &Machine) -> Result<()> {
    shard.run(&format!("member trust {}", shard_0.peer_address()))
}

fn group_count(machine: &Machine) -> Result<usize> {
    let overview = machine.get("/v1/groups")?;
    Ok(overview["groups"].as_array().context("no groups")?.len())
}

fn place_tube(shard_0: &Machine) -> Result<()> {
    wait_until(READY_TIMEOUT, "shard 1 owns its tube", || {
        shard_0.run(&format!("tubes place {PLACED_TUBE} --group 1"))
    })
}

/// Runs `action` while clients put and take jobs through `machine`. Panics unless each acknowledged
/// job is delivered once.
fn under_load(machine: &Machine, action: impl FnOnce() -> Result<()>) -> Result<Ledger> {
    let load = Load::start(&[machine.node.launch.clients], LOAD_TUBE, 1, 2)?;
    load.wait_for_puts(20);
    let outcome = action();
    let mut ledger = load.finish();
    outcome?;
    // Workers that were disconnected have left their jobs.
    let mut client = connect(machine, LOAD_TUBE)?;
    while let Some((job, body)) = client.reserve(0)? {
        *ledger.delivered.entry(body).or_default() += 1;
        client.expect_reply(&Request::Delete(job), &Reply::Deleted)?;
    }
    ledger.assert_each_delivered_once();
    Ok(ledger)
}

fn connect(machine: &Machine, tube: &str) -> Result<Client> {
    let tube = TubeName::parse(tube.as_bytes())?;
    Ok(Client::for_tube(machine.node.launch.clients, &tube)?)
}

/// Puts a job into the tube of shard 1, once `machine` reaches that shard.
fn put(machine: &Machine, body: &str) -> Result<()> {
    wait_until(READY_TIMEOUT, "shard 1 accepts a job", || {
        connect(machine, PLACED_TUBE)?.put(body, 0)?;
        Ok(())
    })
}

/// Takes the next job from the tube of shard 1, once `machine` reaches that shard.
fn take(machine: &Machine, expected: &str) -> Result<()> {
    let body = wait_until(READY_TIMEOUT, "shard 1 delivers a job", || {
        let mut client = connect(machine, PLACED_TUBE)?;
        let (job, body) = client.reserve(1)?.context("the tube is empty")?;
        client.expect_reply(&Request::Delete(job), &Reply::Deleted)?;
        Ok(body)
    })?;
    ensure!(body == expected, "got {body:?} instead of {expected:?}");
    Ok(())
}

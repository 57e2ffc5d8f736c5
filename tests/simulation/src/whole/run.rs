use std::{
    collections::BTreeMap,
    fmt,
    fs::File,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use trellis_checker::{
    Verdict, check,
    history::{self, Bounds, Demands, Header, Record, VERSION, managed::ManagedLoad},
    workload::Profile,
};
use trellis_queue::{FEATURE_LEVEL, LEVEL_4};
use trellis_testkit::recording::{
    self,
    managed::{COMPLETE_WITHIN, Load},
};

use super::{clients::clients_of, nemesis::Nemesis, net::Net, repeating, world::World};

/// How long all nodes may take to form a cluster, in milliseconds.
const FORMING_MS: u64 = 30_000;

/// How long everything may take to be well again when the faults are over, in milliseconds: a lost
/// disk is replaced within it.
const RECOVERY_MS: u64 = 60_000;

/// How long a client may take to hear its last answer, in milliseconds.
const LAST_ANSWERS_MS: u64 = 20_000;

/// How long everything may take to be delivered and deleted.
const DRAIN: Duration = Duration::from_secs(60);

/// How long a silent node keeps its sessions: short, so that leases run out in every run.
const LEASE: Duration = Duration::from_secs(4);

/// So many times as long as planned faults may go on until enough was acknowledged.
const LONGER: u64 = 3;

/// How long managed load continues after the faults in some seeds, in milliseconds. Timeouts and crashes must count again then.
const HEALTHY_MS: u64 = 20_000;

/// What a run is to be.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Everything follows from it.
    pub seed: u64,
    /// How long faults are injected, in simulated seconds.
    pub seconds: u64,
    /// What was built.
    pub commit: String,
}

/// How a run ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// What replays it.
    pub seed: u64,
    /// What happened that never may, the checker's findings aside.
    pub wrong: Vec<String>,
    /// The checker's verdict, if the run came so far.
    pub verdict: Option<Verdict>,
    /// Simulated milliseconds.
    pub simulated_ms: u64,
    /// Nodes.
    pub nodes: usize,
    /// How often each fault, by its number, took effect.
    pub faults: BTreeMap<u32, u64>,
    /// Webhooks that were sent together with another one.
    pub batched_webhooks: u64,
}

impl Outcome {
    /// Nothing was broken, and the run proves something.
    pub fn is_sound(&self) -> bool {
        self.wrong.is_empty() && self.verdict.as_ref().is_some_and(Verdict::is_sound)
    }

    /// Nothing was broken, but the run proves nothing either.
    pub fn is_rejected(&self) -> bool {
        let broken = |verdict: &Verdict| !verdict.findings.is_empty();
        self.wrong.is_empty() && !self.verdict.as_ref().is_some_and(broken) && !self.is_sound()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for wrong in &self.wrong {
            writeln!(f, "BROKEN {wrong}")?;
        }
        match &self.verdict {
            Some(verdict) => write!(f, "{verdict}"),
            None => writeln!(f, "the history was not completed"),
        }
    }
}

/// Plays one seed; the history goes to `file`.
///
/// Once for a process: what a failed disk does to a process is said once for it, and chance is the
/// same again only in a new one.
///
/// # Errors
///
/// The history can't be written or read, in words.
pub fn play(plan: &Plan, file: &Path) -> Result<Outcome, String> {
    let words = |error: std::io::Error| format!("{}: {error}", file.display());
    trellis_consensus::work_in_place();
    let seed = plan.seed;
    let size = if seed.is_multiple_of(6) { 5 } else { 3 };
    let profile = profile(seed)?;
    let header = Header {
        version: VERSION,
        instrument: "sim".to_owned(),
        seed,
        commit: plan.commit.clone(),
        profile: profile.name.clone(),
        bounds: Bounds {
            lease_ms: u64::try_from(LEASE.as_millis()).unwrap_or(u64::MAX),
            // Where all start together their wall clocks count, and those are told late.
            early_ms: 400,
            // Faults leave no majority for longer than an election, and what was proposed before is
            // carried out behind them with the time of then.
            late_ms: 30_000,
            ..Bounds::default()
        },
        demands: Demands {
            acknowledged: acknowledged_min(plan),
            faults: (plan.seconds / 10).max(1),
            finals: size as u64,
        },
        local_reads: false,
        groups: Vec::new(),
        errands: None,
        // Only without managed load may clients of plain tubes guess ids that nobody was told.
        managed: (seed % 11 != 10).then_some(ManagedLoad {
            concurrency: 6,
            all_faults_known: true,
        }),
    };
    // Level 1 has no managed queues.
    let earlier_level = (2..FEATURE_LEVEL)
        .nth((seed / 5 % u64::from(FEATURE_LEVEL - 2)) as usize)
        .filter(|_| seed % 5 == 4);
    let load = Load::new(&header, size, earlier_level.unwrap_or(FEATURE_LEVEL));
    let out = File::create(file).map_err(words)?;
    let net = Net::new(seed);
    let shared = clients_of(size, &net, profile, Box::new(out), header);
    let mut world = World::new(seed, net, shared.clone(), LEASE)?;
    if let Some(level) = earlier_level {
        world.begin_at_level(level).map_err(words)?;
    }
    let mut nemesis = None;
    let complete = live(plan, &mut world, &load, &mut nemesis);
    shared.recorder.finish().map_err(words)?;
    let verdict = match complete {
        true => {
            let records = history::read_file(file).map_err(words)?;
            Some(check(records).map_err(|error| error.to_string())?)
        }
        false => None,
    };
    Ok(Outcome {
        seed,
        wrong: std::mem::take(&mut world.wrong),
        verdict,
        simulated_ms: world.now,
        nodes: world.houses.len(),
        faults: nemesis.map(|nemesis| nemesis.done).unwrap_or_default(),
        batched_webhooks: shared.place.receivers.batched(),
    })
}

/// Operations that must be acknowledged in a run.
fn acknowledged_min(plan: &Plan) -> u64 {
    (plan.seconds * 10).max(1)
}

fn profile(seed: u64) -> Result<Profile, String> {
    let name = match seed % 8 {
        0 => "timers",
        1 => "busy",
        2 => "bodies",
        _ => "mixed",
    };
    let named = Profile::named(name).map_err(|error| error.to_string())?;
    Ok(Profile {
        clients: named.clients.min(12),
        body_bytes: named.body_bytes.min(20_000),
        rest_ms: named.rest_ms.max(120),
        ..named
    })
}

/// Forming, faults, recovery, draining, reading. Whether it came to its end.
fn live(plan: &Plan, world: &mut World, load: &Arc<Load>, nemesis: &mut Option<Nemesis>) -> bool {
    for place in 0..world.houses.len() {
        world.start(place);
    }
    if !world.run_until(FORMING_MS, all_ready) {
        return gave_up(world, "no cluster has formed");
    }

    let shared = world.shared.clone();
    let playing = Arc::new(AtomicU32::new(shared.workload.clients()));
    for client in 0..shared.workload.clients() {
        let (play, playing) = (recording::play(shared.clone(), client), playing.clone());
        world.spawn_client(async move {
            play.await;
            playing.fetch_sub(1, Ordering::Relaxed);
        });
    }
    for node in 0..shared.nodes.len() {
        world.spawn_client(recording::keep_tubes(shared.clone(), node));
    }
    let scenarios = world.spawn_client(load.clone().play(shared.clone()));
    repeating::repeat(plan.seed, if plan.seed.is_multiple_of(2) { 10 } else { 0 });
    let breaking = nemesis.insert(Nemesis::new(plan.seed, world.now));
    let begin = world.now;
    let end = begin + plan.seconds * 1_000;
    // Faults that leave no majority for most of the time prove nothing: then they go on for longer.
    let last = begin + plan.seconds * 1_000 * LONGER;
    let too_few = || shared.answered.load(Ordering::Relaxed) < 2 * acknowledged_min(plan);
    while (world.now < end || (world.now < last && too_few())) && world.wrong.is_empty() {
        breaking.act(world);
        if world.now.is_multiple_of(1_000) && world.now > begin.midpoint(end) {
            finish_upgrade(world, load);
        }
        disturb_other_queues(world);
        world.tick();
    }
    breaking.rest(world);
    let guest = breaking.guest();
    repeating::repeat(plan.seed, 0);
    if !world.run_until(RECOVERY_MS, |world| {
        (0..world.shared.nodes.len()).all(|place| world.houses[place].is_ready())
            && all_vote(world, guest)
    }) {
        return gave_up(world, "not everybody is well again");
    }

    shared.over.store(true, Ordering::Relaxed);
    if plan.seed % 4 == 3 {
        world.run_until(HEALTHY_MS, |world| {
            disturb_other_queues(world);
            scenarios.is_finished()
        });
    }
    load.stop();
    if !world.run_until(LAST_ANSWERS_MS, |_| playing.load(Ordering::Relaxed) == 0) {
        return gave_up(world, "a client hears no last answer");
    }
    let drained = Arc::new(Mutex::new(None));
    let slot = drained.clone();
    let draining = shared.clone();
    world.spawn_client(async move {
        let left = recording::drain(draining, DRAIN).await;
        *slot.lock() = Some(left);
    });
    let bound = u64::try_from(DRAIN.as_millis()).unwrap_or(u64::MAX) * 2;
    world.run_until(bound, |_| drained.lock().is_some());
    if drained.lock().is_none() {
        return gave_up(world, "draining does not end");
    }
    // The checker reports scenarios that do not complete.
    world.run_until(COMPLETE_WITHIN.as_secs() * 1_000, |_| {
        scenarios.is_finished()
    });
    scenarios.abort();
    if !world.run_until(10_000, all_alike) {
        return gave_up(world, "not all nodes come to the same state");
    }
    read_all(world)
}

/// Reports incidents of the dead-letter queues, as their slow readers would cause them. The history has no record of
/// these, so the checker still demands that the timeouts of all other queues count.
fn disturb_other_queues(world: &World) {
    if !world.now.is_multiple_of(500) {
        return;
    }
    let house = &world.houses[(world.now / 500) as usize % world.houses.len()];
    house.spawn(|node| async move {
        let queue = node.core().look(|machine| {
            let mut names = machine.queues().map(|(name, _)| name.clone());
            // Below level 4 the leader records the fault for all queues.
            names
                .find(|name| machine.feature_level() >= LEVEL_4 && name.as_str().ends_with(".dead"))
        });
        if let Some(queue) = queue.flatten() {
            node.core().report_queue_incident(&queue);
        }
    });
}

/// Asks for the newest feature level, unless the cluster has reached it.
fn finish_upgrade(world: &World, load: &Load) {
    let Some(leader) = world.leader().map(|leader| &world.houses[leader]) else {
        return;
    };
    match leader.status().map(|status| status.feature_level) {
        Some(FEATURE_LEVEL) => load.reached_level(FEATURE_LEVEL),
        _ => leader.spawn(|node| async move { drop(node.members().finish_upgrade().await) }),
    }
}

/// What every node holds, over its own door.
fn read_all(world: &mut World) -> bool {
    let shared = world.shared.clone();
    for node in 0..shared.nodes.len() {
        let read = Arc::new(Mutex::new(None));
        let (slot, reading) = (read.clone(), shared.clone());
        world.spawn_client(async move {
            let bound = Duration::from_secs(20);
            let state = recording::final_state(&reading, node, bound).await;
            *slot.lock() = Some(state);
        });
        world.run_until(120_000, |_| read.lock().is_some());
        let state = read.lock().take();
        match state {
            Some(Ok(state)) => shared.recorder.write(&Record::Final(state)),
            Some(Err(why)) => return gave_up(world, &why),
            None => return gave_up(world, "reading the final state does not end"),
        }
    }
    true
}

fn all_ready(world: &mut World) -> bool {
    (0..world.shared.nodes.len()).all(|place| world.houses[place].is_ready())
}

/// Every node votes, and nobody else but the guest is a member.
fn all_vote(world: &World, guest: Option<usize>) -> bool {
    let Some(status) = world
        .leader()
        .and_then(|leader| world.houses[leader].status())
    else {
        return false;
    };
    let is_guest = |name: &str| guest.is_some_and(|guest| world.houses[guest].name == name);
    let others = status
        .members
        .iter()
        .filter(|member| !is_guest(&member.name));
    let voters: Vec<&String> = others
        .filter(|member| member.voter)
        .map(|member| &member.name)
        .collect();
    let members = status
        .members
        .iter()
        .filter(|member| !is_guest(&member.name));
    voters.len() == world.shared.nodes.len()
        && members.count() == voters.len()
        && world.shared.nodes.iter().all(|name| voters.contains(&name))
}

/// All nodes have applied as much and hold equal states.
fn all_alike(world: &mut World) -> bool {
    let told: Vec<_> = (0..world.shared.nodes.len())
        .filter_map(|place| world.houses[place].status())
        .map(|status| (status.applied, status.digest.map(|digest| digest.value)))
        .collect();
    told.len() == world.shared.nodes.len()
        && told
            .iter()
            .all(|state| state.1.is_some() && *state == told[0])
}

fn gave_up(world: &mut World, what: &str) -> bool {
    let words = format!("{what}\n{}", world.picture());
    world.wrong.push(words);
    false
}

//! Whatever happens: clients that work, connections that break, nodes that stand still, tubes that move.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IteratorRandom as _};
use trellis_types::{GroupId, JobId, Priority, Seconds};
use trellis_wire::beanstalk::Request;

use super::{AWAY, HOME, World, tube, works_on};

const TUBES: [&str; 3] = ["here", "away.a", "away.b"];

struct Worker {
    /// Reserves without an answer; they are its last commands.
    waits: usize,
    holds: BTreeSet<JobId>,
}

struct Day {
    world: World,
    random: StdRng,
    producer: usize,
    workers: BTreeMap<usize, Worker>,
    /// Acknowledged and not deleted.
    jobs: BTreeSet<JobId>,
    owners: BTreeMap<&'static str, GroupId>,
}

impl Day {
    fn begins(seed: u64) -> Self {
        let mut world = World::begins();
        let producer = world.person();
        let owners = TUBES.map(|name| match name {
            "here" => (name, HOME),
            _ => (name, AWAY),
        });
        Self {
            world,
            random: StdRng::seed_from_u64(seed),
            producer,
            workers: BTreeMap::new(),
            jobs: BTreeSet::new(),
            owners: owners.into(),
        }
    }

    fn goes_on(&mut self) {
        let one = self.workers.keys().copied().choose(&mut self.random);
        let is_frozen = one.is_some_and(|worker| self.world.people[worker].is_frozen);
        match (self.random.random_range(0..16), one) {
            (0..5, _) => self.puts(),
            (5, _) if self.workers.len() < 4 => self.hires(),
            (6, _) => {
                let ms = self.random.random_range(1..3_000);
                self.world.waits(ms);
            }
            (7, _) => self.moves_a_tube(),
            (8, Some(worker)) => match is_frozen {
                true => {
                    println!("{worker} thaws");
                    self.world.thaws(worker);
                }
                false => {
                    let group_gives_up = self.random.random();
                    println!("{worker} freezes, its group gives up: {group_gives_up}");
                    self.world.freezes(worker, group_gives_up);
                }
            },
            (_, Some(_)) if is_frozen => {}
            (9, Some(worker)) => {
                println!("{worker} loses its connection to the other group");
                self.world.loses(worker, AWAY);
            }
            (_, Some(worker)) => self.works(worker),
            (_, None) => self.hires(),
        }
        self.hears();
    }

    fn puts(&mut self) {
        let put = Request::Put {
            priority: Priority(self.random.random_range(0..3)),
            delay: Seconds(0),
            ttr: Seconds(100_000),
            body: Bytes::new(),
        };
        let name = TUBES[self.random.random_range(0..TUBES.len())];
        self.world
            .say(self.producer, [Request::Use(tube(name)), put]);
        let heard = self.world.hears(self.producer);
        let job = heard.last().and_then(|said| said.strip_prefix("inserted "));
        let job = job.unwrap_or_else(|| panic!("{heard:?}"));
        let job = JobId(job.parse().expect("a number"));
        assert_eq!(job.group(), self.owners[name]);
        assert!(self.jobs.insert(job), "each number once");
    }

    fn hires(&mut self) {
        let worker = self.world.person();
        let tubes = match self.random.random_range(0..4) {
            0 => &TUBES[..1],
            1 => &TUBES[1..],
            _ => &TUBES,
        };
        self.world.say(worker, works_on(tubes));
        self.world.hears(worker);
        let idle = Worker {
            waits: 0,
            holds: BTreeSet::new(),
        };
        self.workers.insert(worker, idle);
    }

    /// Says one thing, if the last one is answered.
    fn works(&mut self, who: usize) {
        let worker = self.workers.get_mut(&who).expect("a worker");
        if worker.waits > 0 {
            return;
        }
        let job = worker.holds.iter().copied().choose(&mut self.random);
        let said = match (self.random.random_range(0..6), job) {
            (0 | 1, Some(job)) => Request::Delete(job),
            (2, Some(job)) => Request::Release {
                job,
                priority: Priority(1),
                delay: Seconds(0),
            },
            (3, _) => Request::ReserveWithTimeout(Seconds(self.random.random_range(0..3))),
            _ => Request::Reserve,
        };
        match &said {
            Request::Delete(job) => {
                self.jobs.remove(job);
                worker.holds.remove(job);
            }
            Request::Release { job, .. } => {
                worker.holds.remove(job);
            }
            // Some ask for more than one job at once.
            _ => worker.waits = self.random.random_range(1..3),
        }
        println!("{who} says {said:?}, {} times", worker.waits.max(1));
        let said = vec![said; worker.waits.max(1)];
        self.world.say(who, said);
    }

    /// Only one that is empty: others can't be placed.
    fn moves_a_tube(&mut self) {
        let name = TUBES[self.random.random_range(0..TUBES.len())];
        let groups = self.world.groups.values();
        let has_jobs = groups.clone().any(|story| {
            let now = story.machine.now();
            let seen = story.machine.tube(&tube(name), now);
            seen.is_some_and(|seen| seen.ready + seen.reserved > 0)
        });
        if has_jobs {
            return;
        }
        let owner = self.owners.get_mut(name).expect("a tube");
        *owner = if *owner == HOME { AWAY } else { HOME };
        println!("{name} moves to group {owner}");
        let rules: Vec<_> = self.owners.clone().into_iter().collect();
        self.world.places(&rules);
        self.world.settles();
    }

    fn hears(&mut self) {
        for (who, worker) in &mut self.workers {
            for said in self.world.hears(*who) {
                println!("{who} hears {said}");
                match said.strip_prefix("reserved ") {
                    Some(job) => {
                        worker.waits -= 1;
                        let job = JobId(job.parse().expect("a number"));
                        assert!(worker.holds.insert(job), "{job} twice");
                    }
                    None if ["TimedOut", "InternalError"].contains(&&*said) => worker.waits -= 1,
                    None => assert!(
                        ["Deleted", "Released", "closed: OutcomeUnknown"].contains(&&*said),
                        "{said}"
                    ),
                }
            }
        }
        let people = &self.world.people;
        self.workers.retain(|who, _| !people[*who].is_over);
        self.check();
    }

    fn check(&self) {
        let awake = self.workers.iter();
        let awake = awake.filter(|(who, _)| !self.world.people[**who].is_frozen);
        let mut told = BTreeSet::new();
        for (who, worker) in awake {
            for job in &worker.holds {
                assert!(told.insert(job), "{job} has two holders, one is {who}");
                let machine = &self.world.groups[&job.group()].machine;
                let view = machine.job(*job, machine.now()).expect("it is there");
                assert_eq!(view.state, "reserved", "{job} of {who}");
            }
        }
        let (ready, held) = self.world.jobs();
        if !self.world.people.iter().any(|person| person.is_frozen) {
            assert_eq!(held, told.len() as u64, "who holds a job knows of it");
        }
        assert_eq!(ready + held, self.jobs.len() as u64, "none lost or doubled");
    }

    /// When all connections are well again nobody waits beside a ready job.
    fn ends(&mut self) {
        let workers: Vec<_> = self.workers.keys().copied().collect();
        for worker in workers {
            if self.world.people[worker].is_frozen {
                self.world.thaws(worker);
            }
        }
        for _ in 0..20 {
            self.world.waits(400);
            self.hears();
        }
        for (who, worker) in self.workers.iter().filter(|(_, worker)| worker.waits > 0) {
            let router = &self.world.people[*who].router;
            for name in router.watched.iter() {
                for story in self.world.groups.values() {
                    let ready = story.machine.peek_ready(name);
                    assert_eq!(ready, None, "{who} waits for {name} with {worker:?}");
                }
            }
        }
    }
}

impl std::fmt::Debug for Worker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} jobs", self.holds.len())
    }
}

/// Who asks for one job gets one; a job has one holder among those who were told of it; none is lost; none is ready
/// while somebody waits for it.
#[test]
fn whatever_happens_each_job_has_one_worker() {
    let seeds = match std::env::var("SEED") {
        Ok(seed) => {
            let seed = seed.parse().expect("SEED is a number");
            seed..=seed
        }
        Err(_) => 0..=400,
    };
    for seed in seeds {
        println!("SEED={seed} replays this");
        let mut day = Day::begins(seed);
        for _ in 0..80 {
            day.goes_on();
        }
        day.ends();
    }
}

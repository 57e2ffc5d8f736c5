//! Compares random combinations of delays, order, fairness, limits and debouncing with a model.

mod model;

use proptest::{
    collection::vec,
    option,
    prelude::*,
    sample::{Index, select, subsequence},
    strategy::ValueTree as _,
    test_runner::TestRunner,
};
use trellis_queue::{
    FEATURE_LEVEL,
    managed::{BodyRule, DedupMode, DedupRule, PerKeyPolicy, Pointer, Rate},
};

use super::*;
use crate::fixture::{names, put};
use model::{KEYS, Lane, Model, RATE_PERIOD_S, Settings};

const TUBES: [&str; 3] = ["first", "second", "plain"];
const PLAIN: usize = 2;
/// A TTR long enough that no reservation times out during a run.
const TTR_S: u32 = 3_600;

#[derive(Clone, Debug)]
enum Step {
    Configure(usize, Settings),
    Send {
        lane: Lane,
        id: Option<u8>,
        priority: u32,
        delay: u32,
        is_put: bool,
    },
    Reserve {
        tubes: Vec<usize>,
        is_received: bool,
    },
    Finish(Index),
    Release(Index),
    Delete(Index),
    Kick(Index),
    Wait,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Early,
    Late,
    WrongTube,
    WrongTurn,
    WrongAge,
    HiddenFullKey,
    WrongJobs,
}

fn require(holds: bool, fault: Fault) -> Result<(), Fault> {
    holds.then_some(()).ok_or(fault)
}

fn settings() -> impl Strategy<Value = Settings> {
    (
        any::<[bool; 3]>(),
        option::of(1..3_u32),
        option::of(1..6_u64),
        option::of(1..6_u32),
    )
        .prop_map(
            |([ordered, fair, has_rate], concurrency, cap, max_wait)| Settings {
                ordered,
                fair,
                has_rate,
                concurrency,
                cap,
                max_wait,
            },
        )
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    // Most jobs share a queue and a key, so that they affect each other.
    let lane = prop_oneof![4 => Just((0, Some(0))), 4 => (0..PLAIN, select(&KEYS[..])), 1 => Just((PLAIN, None))];
    let send = (
        lane,
        option::weighted(0.7, 0..3_u8),
        select(&[9, 9, 9, 1][..]),
        select(&[0, 0, 0, 2, 3, 20][..]),
        any::<bool>(),
    )
        .prop_map(|(lane, id, priority, delay, is_put)| Step::Send {
            lane,
            id: id.filter(|_| lane.0 != PLAIN),
            priority,
            delay,
            is_put: is_put || lane.0 == PLAIN,
        });
    let reserve = (
        subsequence(vec![0, 1, PLAIN], 1..=3),
        prop::bool::weighted(0.9),
    )
        .prop_map(|(tubes, is_received)| Step::Reserve { tubes, is_received });
    let step = prop_oneof![
        1 => (0..PLAIN, settings()).prop_map(|(tube, new)| Step::Configure(tube, new)),
        14 => send,
        6 => reserve,
        4 => any::<Index>().prop_map(Step::Finish),
        1 => any::<Index>().prop_map(Step::Release),
        1 => any::<Index>().prop_map(Step::Delete),
        1 => any::<Index>().prop_map(Step::Kick),
        4 => Just(Step::Wait),
    ];
    (settings(), settings(), vec(step, 1..120)).prop_map(|(first, second, steps)| {
        [
            vec![Step::Configure(0, first), Step::Configure(1, second)],
            steps,
        ]
        .concat()
    })
}

fn policy(settings: Settings) -> Policy {
    let pointer = |text| vec![Pointer::parse(text).unwrap()];
    let dedup = DedupRule {
        id: pointer("/1"),
        mode: DedupMode::Latest,
        max_wait: settings.max_wait.map(Seconds),
    };
    let rule = BodyRule {
        key: pointer("/0"),
        labels: Vec::new(),
        dedup: Some(dedup),
    };
    Policy {
        max_retries: None,
        retry_delay: Seconds(0),
        processing_timeout: Seconds(TTR_S),
        per_key: PerKeyPolicy {
            concurrency: settings.concurrency,
            ordered: settings.ordered,
            fair: settings.fair,
            rate: settings.has_rate.then_some(Rate {
                deliveries: 1,
                per: Seconds(RATE_PERIOD_S),
                burst: 1,
            }),
            messages_max: settings.cap,
        },
        from_body: Some(rule.into()),
        ..Policy::default()
    }
}

fn time(seconds: u32) -> Timestamp {
    Timestamp(Seconds(seconds).as_ms())
}

struct Run {
    fixture: Fixture,
    client: SessionId,
    model: Model,
}

impl Run {
    fn check(level: u32, steps: &[Step]) -> Result<(), Fault> {
        let (fixture, client) = setup_at_level(level);
        let mut run = Self {
            fixture,
            client,
            model: Model::default(),
        };
        // Advance the clock first, because the state machine treats the time 0 as "not recorded".
        run.apply(&Step::Wait)?;
        for (number, step) in (1..).zip(steps) {
            run.apply(step)?;
            run.model.update_turns(number);
            run.compare_due_times()?;
            (0..TUBES.len()).try_for_each(|tube| run.compare_status(tube))?;
        }
        Ok(())
    }

    fn apply(&mut self, step: &Step) -> Result<(), Fault> {
        let (fixture, client, model) = (&mut self.fixture, self.client, &mut self.model);
        let now = model.now;
        match *step {
            Step::Configure(tube, settings) => {
                model.settings[tube] = settings;
                fixture.configure_queue(client, TUBES[tube], policy(settings));
            }
            Step::Send {
                lane,
                id,
                priority,
                delay,
                is_put,
            } => {
                let (tube, body) = (TUBES[lane.0], serde_json::json!([lane.1, id]).to_string());
                let sent = if is_put {
                    match fixture.request(client, put(tube, priority, delay, TTR_S, &body)) {
                        CommandReply::Inserted(job) => Some(job),
                        _ => None,
                    }
                } else {
                    let message = Message::new(body.into(), Priority(priority), time(delay).0);
                    fixture.send_messages(client, tube, vec![message])[0]
                        .job()
                        .ok()
                };
                require(
                    sent == model.send(lane, id, priority, delay),
                    Fault::WrongJobs,
                )?;
            }
            Step::Reserve {
                ref tubes,
                is_received,
            } => self.reserve(tubes, is_received)?,
            Step::Finish(index) | Step::Delete(index) => {
                let is_running = matches!(step, Step::Finish(_));
                if let Some(id) =
                    pick(model, index, |job| job.is_running == is_running).map(|job| job.id)
                {
                    model.jobs.remove(&id);
                    fixture.delete(client, JobId(id));
                }
            }
            Step::Release(index) => {
                if let Some(job) = pick(model, index, |job| job.is_running) {
                    (job.is_running, job.due) = (false, now);
                    fixture.release(client, JobId(job.id), job.priority, 0);
                }
            }
            Step::Kick(index) => {
                if let Some(job) = pick(model, index, |job| job.due > now) {
                    (job.earliest, job.due) = (now, now);
                    fixture.kick_job(client, JobId(job.id));
                }
            }
            Step::Wait => {
                model.now += 1;
                fixture.at(model.now.into()).tick();
            }
        }
        Ok(())
    }

    fn reserve(&mut self, tubes: &[usize], is_received: bool) -> Result<(), Fault> {
        let watched: Vec<_> = tubes.iter().map(|tube| TUBES[*tube]).collect();
        let worker = if is_received {
            self.client
        } else {
            self.fixture.new_session()
        };
        let shown_to_shards = self.fixture.machine.best_ready(&names(&watched));
        let (job, urgent) = match (
            self.fixture.try_reserve(worker, &watched),
            self.model.most_urgent(tubes),
        ) {
            (Some(job), Some(urgent)) => (self.model.jobs[&job.0], urgent),
            (None, None) => return Ok(()),
            _ => return Err(Fault::WrongTurn),
        };
        require(job.lane.0 == urgent.lane.0, Fault::WrongTube)?;
        let allowed = self.model.next_jobs(job.lane.0);
        require(
            allowed.iter().any(|next| next.id == job.id),
            Fault::WrongTurn,
        )?;
        require(
            shown_to_shards == Some((Priority(urgent.priority), time(urgent.age.0))),
            Fault::WrongAge,
        )?;
        self.model.deliver(job.id, is_received);
        if !is_received {
            self.fixture.close_undelivered(worker);
        }
        Ok(())
    }

    /// Compares each job's due time with the model, newest job first. If a job was wrongly
    /// replaced, the test then reports the replacement's due time, which is more useful than
    /// reporting that the old job is missing.
    fn compare_due_times(&self) -> Result<(), Fault> {
        let now = time(self.model.now);
        for job in self.model.jobs.values().rev().filter(|job| !job.is_running) {
            let found = self
                .fixture
                .machine
                .message(JobId(job.id))
                .ok_or(Fault::WrongJobs)?;
            let (due, expected) = (found.until.unwrap_or(now), time(job.due).max(now));
            require(due >= time(job.earliest), Fault::Early)?;
            require(due <= expected, Fault::Late)?;
            require(due == expected, Fault::WrongJobs)?;
        }
        let server = self.fixture.server();
        require(
            server.ready + server.delayed + server.reserved == self.model.jobs.len() as u64,
            Fault::WrongJobs,
        )
    }

    fn compare_status(&self, tube: usize) -> Result<(), Fault> {
        let (machine, model, queue) = (&self.fixture.machine, &self.model, name(TUBES[tube]));
        let ready = KEYS.into_iter().flat_map(|key| model.ready((tube, key)));
        require(
            machine.oldest_ready(&queue) == ready.map(|job| time(job.due)).min(),
            Fault::WrongAge,
        )?;

        let full: Vec<_> = KEYS
            .into_iter()
            .filter(|key| model.is_full((tube, *key)))
            .flatten()
            .map(|key| key.to_string())
            .collect();
        let listed = machine.keys(&queue, "", KEYS.len()).unwrap_or_default();
        let listed = listed.iter().filter(|key| key.is_full).map(|key| &key.key);
        let named = machine
            .activity(&queue, machine.now())
            .and_then(|activity| activity.full_key);
        let is_named = named.map_or(full.is_empty(), |key| full.contains(&key));
        require(listed.eq(&full) && is_named, Fault::HiddenFullKey)
    }
}

fn pick(
    model: &mut Model,
    index: Index,
    filter: impl Fn(&model::Job) -> bool,
) -> Option<&mut model::Job> {
    let mut jobs: Vec<_> = model.jobs.values_mut().filter(|job| filter(job)).collect();
    (!jobs.is_empty()).then(|| jobs.swap_remove(index.index(jobs.len())))
}

proptest! {
    #[test]
    fn the_controls_hold_in_every_combination(steps in steps()) {
        prop_assert_eq!(Run::check(FEATURE_LEVEL, &steps), Ok(()));
    }
}

#[test]
fn the_model_finds_the_faults_of_level_5() {
    let mut missing = vec![
        Fault::Early,
        Fault::Late,
        Fault::WrongTube,
        Fault::WrongTurn,
        Fault::WrongAge,
    ];
    let (mut runner, strategy) = (TestRunner::deterministic(), steps());
    for _ in 0..2_000 {
        let result = Run::check(5, &strategy.new_tree(&mut runner).unwrap().current());
        missing.retain(|fault| result != Err(*fault));
        if missing.is_empty() {
            return;
        }
    }
    panic!("not found: {missing:?}");
}

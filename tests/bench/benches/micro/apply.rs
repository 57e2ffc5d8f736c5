//! Measures `Machine::apply` per command, in entries of up to 256 commands.

use criterion::Criterion;
use trellis_queue::{
    Command, Entry, EntryContent, FEATURE_LEVEL, LeaderCommand, Machine, Setting, UndeliveredJobs,
    managed::{BodyRule, Pointer, Policy, Rate, SetQueue},
};
use trellis_types::{JobId, Priority, Seconds, Timestamp};

use crate::costs::{
    BATCH_COMMANDS, Cost, batch, open_incarnation, per_command, put, put_into, reserve, tube,
};

/// A number of tubes at which beanstalkd becomes slow.
const MANY_TUBES: u64 = 30_000;

/// A state machine, with the batch sequence number and the timestamp for its next entry.
#[derive(Clone)]
struct Fixture {
    machine: Machine,
    seq: u64,
    now: u64,
}

impl Fixture {
    fn new() -> Self {
        let mut machine = Machine::new();
        machine.apply(&open_incarnation());
        Self {
            machine,
            seq: 1,
            now: 1,
        }
    }

    /// Applies `items`, each a connection number and its command, in entries of up to
    /// [`BATCH_COMMANDS`]. Returns the cost of `Machine::apply`, without that of building the
    /// entries.
    fn apply(&mut self, items: &[(u64, Command)]) -> Cost {
        let entries: Vec<Entry> = items
            .chunks(BATCH_COMMANDS)
            .map(|items| {
                let content = EntryContent::Batches(vec![batch(self.seq, items)]);
                self.seq += 1;
                Entry {
                    timestamp: Timestamp(self.now),
                    content,
                }
            })
            .collect();
        let mut total = Cost::default();
        for entry in &entries {
            let (cost, outcome) = Cost::measure(|| self.machine.apply(entry));
            assert!(
                !outcome.events.is_empty(),
                "the state machine rejected a batch"
            );
            total.add(cost);
        }
        total
    }

    /// Creates a machine with the jobs 1 to `count`, each put with a delay of `delay` seconds.
    fn with_jobs(count: u64, delay: u32) -> Self {
        let mut fixture = Self::new();
        fixture.apply(&repeat_command(count, 1, || put(delay)));
        fixture
    }

    /// Creates a machine with a fair queue, which takes keys from bodies if `has_rule` is set, and
    /// has a rate per key that is never reached.
    fn with_queue(has_rule: bool) -> Self {
        let mut fixture = Self::new();
        fixture.machine.apply(&Entry {
            timestamp: Timestamp(fixture.now),
            content: EntryContent::Leader(vec![LeaderCommand::Set(Setting::FeatureLevel(
                FEATURE_LEVEL,
            ))]),
        });
        let mut policy = Policy::default();
        policy.per_key.fair = true;
        policy.per_key.rate = Some(Rate {
            deliveries: 1,
            per: Seconds(1),
            burst: 1_000_000,
        });
        let key = Pointer::parse("/tenant_id").into_iter().collect();
        policy.from_body = has_rule.then(|| {
            BodyRule {
                key,
                ..BodyRule::default()
            }
            .into()
        });
        let set = SetQueue {
            tube: tube("work"),
            version: None,
            policy,
            salt: 1,
            queues_max: None,
            annotations: Default::default(),
        };
        fixture.apply(&[(1, Command::SetQueue(Box::new(set)))]);
        fixture
    }

    /// Creates a machine with the jobs 1 to `count`, in which connection n has reserved job n.
    fn with_reservations(count: u64) -> Self {
        let mut fixture = Self::with_jobs(count, 0);
        fixture.apply(&per_job(count, |_| reserve()));
        fixture
    }
}

fn repeat_command(
    count: u64,
    connection: u64,
    command: impl Fn() -> Command,
) -> Vec<(u64, Command)> {
    (0..count).map(|_| (connection, command())).collect()
}

fn tube_name(number: u64) -> String {
    format!("tube-{number}")
}

fn tube_ref(number: u64) -> Command {
    Command::TubeRef {
        tube: tube(&tube_name(number)),
        set: true,
    }
}

/// Returns one command for each n from 1 to `count`, in which connection n refers to job n.
fn per_job(count: u64, command: impl Fn(JobId) -> Command) -> Vec<(u64, Command)> {
    (1..=count)
        .map(|number| (number, command(JobId(number))))
        .collect()
}

pub(crate) fn commands(c: &mut Criterion) {
    per_command(c, "apply put", |count| {
        Fixture::new().apply(&repeat_command(count, 1, || put(0)))
    });
    let with_tubes = {
        let mut fixture = Fixture::new();
        let items: Vec<_> = (0..MANY_TUBES)
            .map(|number| (0, tube_ref(number)))
            .collect();
        fixture.apply(&items);
        fixture
    };
    per_command(c, "apply put, each into another of 30,000 tubes", |count| {
        let items: Vec<_> = (0..count)
            // The prime stride scatters consecutive puts across the tubes, as many independent
            // clients would.
            .map(|number| (1, put_into(&tube_name(number * 7_919 % MANY_TUBES), 0)))
            .collect();
        with_tubes.clone().apply(&items)
    });
    per_command(c, "apply put, delayed", |count| {
        Fixture::new().apply(&repeat_command(count, 1, || put(3600)))
    });
    per_command(c, "apply put, to a worker that waits", |count| {
        let mut fixture = Fixture::new();
        fixture.apply(&per_job(count, |_| reserve()));
        fixture.apply(&repeat_command(count, count + 1, || put(0)))
    });
    per_command(c, "apply reserve, of a ready job", |count| {
        Fixture::with_jobs(count, 0).apply(&per_job(count, |_| reserve()))
    });
    per_command(c, "apply reserve, that waits", |count| {
        Fixture::new().apply(&per_job(count, |_| reserve()))
    });
    per_command(c, "apply reserve-job", |count| {
        Fixture::with_jobs(count, 0).apply(&per_job(count, |job| Command::ReserveJob { job }))
    });
    per_command(c, "apply delete, of a ready job", |count| {
        Fixture::with_jobs(count, 0).apply(&per_job(count, |job| Command::Delete { job }))
    });
    per_command(c, "apply delete, of a held job", |count| {
        Fixture::with_reservations(count).apply(&per_job(count, |job| Command::Delete { job }))
    });
    per_command(c, "apply release", |count| {
        Fixture::with_reservations(count).apply(&per_job(count, |job| Command::Release {
            job,
            priority: Priority(1),
            delay: Seconds(0),
        }))
    });
    per_command(c, "apply bury", |count| {
        Fixture::with_reservations(count).apply(&per_job(count, |job| Command::Bury {
            job,
            priority: Priority(1),
        }))
    });
    per_command(c, "apply touch", |count| {
        Fixture::with_reservations(count).apply(&per_job(count, |job| Command::Touch { job }))
    });
    per_command(c, "apply kick-job", |count| {
        Fixture::with_jobs(count, 3600).apply(&per_job(count, |job| Command::KickJob { job }))
    });
    per_command(c, "apply kick, for each job", |count| {
        let bound = u32::try_from(count).unwrap_or(u32::MAX);
        let kick = Command::Kick {
            tube: tube("work"),
            bound,
        };
        Fixture::with_jobs(count, 3600).apply(&[(1, kick)])
    });
    per_command(c, "apply pause-tube", |count| {
        Fixture::with_jobs(1, 0).apply(&repeat_command(count, 1, || Command::PauseTube {
            lasting: false,
            tube: tube("work"),
            delay: Seconds(60),
        }))
    });
    per_command(c, "apply a tube's first reference", |count| {
        let items: Vec<_> = (0..count).map(|number| (0, tube_ref(number))).collect();
        Fixture::new().apply(&items)
    });
    per_command(c, "apply the end of a session that waits", |count| {
        let mut fixture = Fixture::new();
        fixture.apply(&per_job(count, |_| reserve()));
        fixture.apply(&per_job(count, |_| Command::CloseSession {
            undelivered: UndeliveredJobs::default(),
            lost: false,
            keep_ms: 0,
            unconfirmed: None,
        }))
    });
}

/// Returns puts for `keys` tenants in turn. The tenant is at the end of the body.
fn tenant_puts(count: u64, keys: u64, padding: usize) -> Vec<(u64, Command)> {
    let put = |number| Command::Put {
        tube: tube("work"),
        priority: Priority(1),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: format!(
            r#"{{"data":"{:padding$}","tenant_id":{}}}"#,
            "",
            number % keys
        )
        .into(),
    };
    (0..count).map(|number| (1, put(number))).collect()
}

pub(crate) fn keys(c: &mut Criterion) {
    for (has_rule, name) in [
        (false, "without a rule"),
        (true, "with a key from the body"),
    ] {
        per_command(c, &format!("apply keys: put of 1 KiB, {name}"), |count| {
            Fixture::with_queue(has_rule).apply(&tenant_puts(count, 100, 1_000))
        });
    }
    for keys in [100, 100_000] {
        let mut filled = Fixture::with_queue(true);
        filled.apply(&tenant_puts(300_000, keys, 0));
        let deliveries = per_job(100_000, |_| reserve());
        filled.apply(&deliveries);
        per_command(
            c,
            &format!("apply keys: reserve, among {keys} limited keys"),
            |count| filled.clone().apply(&per_job(count, |_| reserve())),
        );
    }
}

pub(crate) fn timers(c: &mut Criterion) {
    per_command(c, "apply a tick, for each job that falls due", |count| {
        let mut fixture = Fixture::with_jobs(count, 1);
        let tick = Entry {
            timestamp: Timestamp(fixture.now + 2_000),
            content: EntryContent::Leader(vec![LeaderCommand::Tick]),
        };
        let mut total = Cost::default();
        while fixture
            .machine
            .next_due()
            .is_some_and(|due| due <= tick.timestamp)
        {
            let (cost, _outcome) = Cost::measure(|| fixture.machine.apply(&tick));
            total.add(cost);
        }
        total
    });
}

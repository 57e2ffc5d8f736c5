use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    net::SocketAddr,
    process::Stdio,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_testkit::process::temporary_folder;
use trellis_tests::{Client, rounds, stats, wait_for};
use trellis_types::{JobId, Priority, Seconds};
use trellis_wire::beanstalk::{Reply, Request};

use super::{beanstalkd, from_to, import, imported, node, words};

/// What an import may have on its way: as many jobs may be done twice after each death.
const ON_THE_WAY_MAX: usize = 64;

/// What clients were told.
#[derive(Default)]
struct Told {
    /// Acknowledged puts: body, and the id that the old server gave; `None` for those of the new one.
    put: BTreeMap<String, Option<JobId>>,
    /// How often a worker's `delete` of it was acknowledged.
    done: BTreeMap<String, u32>,
    /// Those with a `delete` that had no answer.
    maybe_done: BTreeSet<String>,
}

/// Clients at work on both servers, until they are told to stop.
struct Clients {
    told: Mutex<Told>,
    has_switched: AtomicBool,
    no_more_puts: AtomicBool,
    no_more_work: AtomicBool,
}

impl Clients {
    fn told<T>(&self, tell: impl FnOnce(&mut Told) -> T) -> T {
        tell(&mut self.told.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Puts one job a millisecond, first into the old server, then into the new one.
    fn produce(&self, name: &str, old: SocketAddr, new: SocketAddr) {
        let (mut client, mut was_new) = (None, false);
        for number in 0.. {
            if self.no_more_puts.load(SeqCst) {
                return;
            }
            thread::sleep(Duration::from_millis(1));
            let is_new = self.has_switched.load(SeqCst);
            if is_new != was_new {
                (client, was_new) = (None, is_new);
            }
            let address = if is_new { new } else { old };
            let Some(open) = client.take().or_else(|| Client::connect(address).ok()) else {
                continue;
            };
            let mut open = open;
            let body = format!("{name}-{number}");
            if let Ok(job) = open.put(&body, 0) {
                self.told(|told| told.put.insert(body, (!is_new).then_some(job)));
                client = Some(open);
            }
        }
    }

    /// Does jobs at one server.
    fn work(&self, address: SocketAddr, pause: Duration) {
        let mut client = None;
        while !self.no_more_work.load(SeqCst) {
            thread::sleep(pause);
            let Some(mut open) = client.take().or_else(|| Client::connect(address).ok()) else {
                continue;
            };
            let job = match open.reserve(1) {
                Ok(Some(job)) => job,
                Ok(None) => {
                    client = Some(open);
                    continue;
                }
                Err(_) => continue,
            };
            let (job, body) = job;
            match open.ask(&Request::Delete(job)) {
                Ok(Reply::Deleted) => self.told(|told| *told.done.entry(body).or_default() += 1),
                Ok(Reply::NotFound) => {}
                Ok(_) | Err(_) => {
                    self.told(|told| told.maybe_done.insert(body));
                    continue;
                }
            }
            client = Some(open);
        }
    }
}

/// Jobs that wait in the old server when the move begins; some are delayed, some buried.
fn stock(address: SocketAddr, told: &mut Told, jobs: u32) {
    let mut client = Client::connect(address).expect("it listens");
    for number in 0..jobs {
        let body = format!("stock-{number}");
        let put = Request::Put {
            priority: Priority(number % 3),
            delay: Seconds(if number % 4 == 1 { 1 + number % 20 } else { 0 }),
            // Some run out while an import has them.
            ttr: Seconds(1 + number % 3),
            body: Bytes::from(body.clone()),
        };
        let Ok(Reply::Inserted(job)) = client.ask(&put) else {
            panic!("{put:?}");
        };
        if number % 4 == 2 {
            let priority = Priority(5);
            client.ask(&Request::ReserveJob(job)).expect("it is there");
            client
                .demand(&Request::Bury { job, priority }, &Reply::Buried)
                .expect("it is ours");
        }
        told.put.insert(body, Some(job));
    }
}

/// Whether a server has no jobs; buried ones are kicked.
fn is_empty(address: SocketAddr) -> Result<(), String> {
    let kick = Client::connect(address).and_then(|mut it| it.ask(&Request::Kick { bound: 10_000 }));
    kick.map_err(|error| error.to_string())?;
    let stats = stats(address).map_err(|error| error.to_string())?;
    let jobs = stats
        .iter()
        .filter(|(key, _)| key.starts_with("current-jobs-"));
    let left: Vec<_> = jobs.filter(|(_, count)| *count != "0").collect();
    if left.is_empty() {
        Ok(())
    } else {
        Err(format!("{left:?}"))
    }
}

/// A queue moves over while clients work on both servers, and the import and both servers are killed again and again.
/// Every acknowledged job is done, and each that was done twice is named.
#[test]
fn whoever_dies_on_the_way_no_job_is_lost_and_doubles_are_named() {
    let asked = env::var("TRELLIS_SEED").ok();
    let seed = asked
        .and_then(|it| it.parse().ok())
        .unwrap_or_else(rand::random::<u64>);
    println!("replay: TRELLIS_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);

    let (mut old, mut new) = (beanstalkd(&["-b", "-f0"]), node());
    let (at_old, at_new) = (old.address(), new.address());
    let folder = temporary_folder().expect("a folder");
    let progress = folder.path().join("progress").display().to_string();
    let over = from_to(at_old, at_new);
    let over = words(&over, &["--progress", &progress]);

    let clients = Clients {
        told: Mutex::default(),
        has_switched: AtomicBool::new(false),
        no_more_puts: AtomicBool::new(false),
        no_more_work: AtomicBool::new(false),
    };
    clients.told(|told| stock(at_old, told, 4_000));
    let deaths = rounds(9);
    let last = thread::scope(|scope| {
        let clients = &clients;
        scope.spawn(move || clients.produce("a", at_old, at_new));
        scope.spawn(move || clients.produce("b", at_old, at_new));
        scope.spawn(move || clients.work(at_old, Duration::from_millis(3)));
        scope.spawn(move || clients.work(at_new, Duration::ZERO));
        scope.spawn(move || clients.work(at_new, Duration::ZERO));

        let mut running = None;
        for death in 0..deaths {
            let importing = running.get_or_insert_with(|| {
                let mut command = import(&over);
                command.stdout(Stdio::null()).stderr(Stdio::null());
                command.spawn().expect("it can be run")
            });
            thread::sleep(Duration::from_millis(random.random_range(50..700)));
            match death % 3 {
                0 => {
                    let _ = importing.kill();
                    importing.wait().expect("it is ours");
                    running = None;
                }
                1 => old.restart(None).expect("it comes back"),
                _ => new.restart(None).expect("it comes back"),
            }
            if death == deaths / 2 {
                clients.has_switched.store(true, SeqCst);
            }
        }
        if let Some(mut importing) = running {
            let _ = importing.kill();
            importing.wait().expect("it is ours");
        }
        clients.no_more_puts.store(true, SeqCst);
        let last = imported(&over);
        let emptied = std::panic::catch_unwind(|| {
            let until = Instant::now() + Duration::from_secs(30);
            while Instant::now() < until && is_empty(at_new).is_err() {
                thread::sleep(Duration::from_millis(50));
            }
            wait_for("empty servers", || {
                is_empty(at_old).and_then(|()| is_empty(at_new))
            });
        });
        clients.no_more_work.store(true, SeqCst);
        assert!(emptied.is_ok(), "jobs are left; {last:?}");
        last
    });
    assert_eq!(last.code, Some(0), "{last:?}");

    let told = clients
        .told
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner);
    let was_done = |body: &String| told.done.contains_key(body) || told.maybe_done.contains(body);
    let lost: Vec<_> = told.put.keys().filter(|body| !was_done(body)).collect();
    assert!(lost.is_empty(), "{} lost: {lost:?}", lost.len());

    let doubled = last.report["doubled"].as_array().expect("a list");
    let named: BTreeSet<_> = doubled.iter().filter_map(|it| it["job"].as_u64()).collect();
    let twice = told
        .done
        .iter()
        .filter(|(_, times)| **times > 1)
        .map(|(body, _)| body);
    // A put without an answer may be in, under an id that nobody was told.
    let twice: Vec<_> = twice
        .filter_map(|body| Some((body, told.put.get(body)?)))
        .collect();
    println!(
        "{} jobs put, {} done twice, {} named",
        told.put.len(),
        twice.len(),
        named.len()
    );
    for (body, old) in twice {
        let old = old.unwrap_or_else(|| panic!("{body} was never moved, and done twice"));
        assert!(
            named.contains(&old.0),
            "{body}, job {old}, was done twice and isn't named"
        );
    }
    assert!(
        named.len() <= ON_THE_WAY_MAX * (deaths + 1),
        "{} named",
        named.len()
    );
}

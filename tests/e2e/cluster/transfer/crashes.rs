//! Kills the importer and both servers repeatedly during a live import, while clients use both
//! servers.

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
    time::Duration,
};

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_testkit::{Client, process::temporary_dir, rounds, stats, wait_until_within};
use trellis_types::{JobId, Priority, Seconds};
use trellis_wire::beanstalk::{Reply, Request};

use super::{beanstalkd, from_to_args, import_command, join_args, node, run_import};

/// The number of jobs that an import may have in flight. Each crash may duplicate that many.
const IN_FLIGHT_MAX: usize = 64;

/// The results that the clients observed. Jobs are identified by their bodies.
#[derive(Default)]
struct Ledger {
    /// The acknowledged puts, each with the ID that the old server assigned, or `None` if it went
    /// to the new server.
    puts: BTreeMap<String, Option<JobId>>,
    /// The number of acknowledged deletes of each job.
    deletes: BTreeMap<String, u32>,
    /// The jobs with a `delete` whose outcome is unknown.
    uncertain_deletes: BTreeSet<String>,
}

/// The state that the producer and worker threads share.
struct Clients {
    ledger: Mutex<Ledger>,
    /// Whether the producers use the new server.
    has_switched: AtomicBool,
    stop_producers: AtomicBool,
    stop_workers: AtomicBool,
}

impl Clients {
    fn with_ledger<T>(&self, update: impl FnOnce(&mut Ledger) -> T) -> T {
        update(&mut self.ledger.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Puts up to one job per millisecond: into the old server until `has_switched` is set, and
    /// then into the new one.
    fn produce(&self, name: &str, old: SocketAddr, new: SocketAddr) {
        let (mut client, mut was_new) = (None, false);
        for number in 0.. {
            if self.stop_producers.load(SeqCst) {
                return;
            }
            thread::sleep(Duration::from_millis(1));
            let is_new = self.has_switched.load(SeqCst);
            if is_new != was_new {
                (client, was_new) = (None, is_new);
            }
            let address = if is_new { new } else { old };
            let Some(connection) = client.take().or_else(|| Client::connect(address).ok()) else {
                continue;
            };
            let mut connection = connection;
            let body = format!("{name}-{number}");
            if let Ok(job) = connection.put(&body, 0) {
                self.with_ledger(|ledger| ledger.puts.insert(body, (!is_new).then_some(job)));
                client = Some(connection);
            }
        }
    }

    /// Reserves and deletes jobs on one server until `stop_workers` is set.
    fn work(&self, address: SocketAddr, pause: Duration) {
        let mut client = None;
        while !self.stop_workers.load(SeqCst) {
            thread::sleep(pause);
            let Some(mut connection) = client.take().or_else(|| Client::connect(address).ok())
            else {
                continue;
            };
            let job = match connection.reserve(1) {
                Ok(Some(job)) => job,
                Ok(None) => {
                    client = Some(connection);
                    continue;
                }
                Err(_) => continue,
            };
            let (job, body) = job;
            match connection.request(&Request::Delete(job)) {
                Ok(Reply::Deleted) => {
                    self.with_ledger(|ledger| *ledger.deletes.entry(body).or_default() += 1)
                }
                Ok(Reply::NotFound) => {}
                Ok(_) | Err(_) => {
                    self.with_ledger(|ledger| ledger.uncertain_deletes.insert(body));
                    continue;
                }
            }
            client = Some(connection);
        }
    }
}

/// Puts the jobs that the old server has when the import starts. A quarter are delayed, and a
/// quarter are buried.
fn put_initial_jobs(address: SocketAddr, ledger: &mut Ledger, jobs: u32) {
    let mut client = Client::connect(address).expect("the server is listening");
    for number in 0..jobs {
        let body = format!("stock-{number}");
        let put = Request::Put {
            priority: Priority(number % 3),
            delay: Seconds(if number % 4 == 1 { 1 + number % 20 } else { 0 }),
            // Short enough to expire sometimes while the import has the job reserved.
            ttr: Seconds(1 + number % 3),
            body: Bytes::from(body.clone()),
        };
        let Ok(Reply::Inserted(job)) = client.request(&put) else {
            panic!("{put:?}");
        };
        if number % 4 == 2 {
            let priority = Priority(5);
            // The requests are pipelined, so that a slow round trip cannot use up the job's TTR.
            for request in [Request::ReserveJob(job), Request::Bury { job, priority }] {
                client.send(&request).expect("the server is listening");
            }
            client.receive().expect("it exists");
            assert_eq!(client.receive().expect("a reply"), Reply::Buried);
        }
        ledger.puts.insert(body, Some(job));
    }
}

/// Kicks buried or delayed jobs, so that workers can finish them. Returns an error if the server
/// still has jobs.
fn check_empty(address: SocketAddr) -> Result<(), String> {
    let kick = Client::connect(address)
        .and_then(|mut client| client.request(&Request::Kick { bound: 10_000 }));
    kick.map_err(|error| error.to_string())?;
    let stats = stats(address).map_err(|error| error.to_string())?;
    let jobs = stats
        .iter()
        .filter(|(key, _)| key.starts_with("current-jobs-"));
    let nonzero: Vec<_> = jobs.filter(|(_, count)| *count != "0").collect();
    if nonzero.is_empty() {
        Ok(())
    } else {
        Err(format!("{nonzero:?}"))
    }
}

/// Every acknowledged job must be processed, and the import's report must list each one that was
/// processed twice.
#[test]
fn crashes_during_an_import_lose_no_job_and_duplicates_are_reported() {
    let requested_seed = env::var("TRELLIS_SEED").ok();
    let seed = requested_seed
        .and_then(|value| value.parse().ok())
        .unwrap_or_else(rand::random::<u64>);
    println!("replay: TRELLIS_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);

    let (mut old, mut new) = (beanstalkd(&["-b", "-f0"]), node());
    let (old_address, new_address) = (old.address(), new.address());
    let dir = temporary_dir().expect("a directory");
    let progress = dir.path().join("progress").display().to_string();
    let import_args = from_to_args(old_address, new_address);
    let import_args = join_args(&import_args, &["--progress", &progress]);

    let clients = Clients {
        ledger: Mutex::default(),
        has_switched: AtomicBool::new(false),
        stop_producers: AtomicBool::new(false),
        stop_workers: AtomicBool::new(false),
    };
    clients.with_ledger(|ledger| put_initial_jobs(old_address, ledger, 4_000));
    let crashes = rounds(9);
    let last_import = thread::scope(|scope| {
        let clients = &clients;
        scope.spawn(move || clients.produce("a", old_address, new_address));
        scope.spawn(move || clients.produce("b", old_address, new_address));
        scope.spawn(move || clients.work(old_address, Duration::from_millis(3)));
        scope.spawn(move || clients.work(new_address, Duration::ZERO));
        scope.spawn(move || clients.work(new_address, Duration::ZERO));

        let mut running = None;
        for crash in 0..crashes {
            let import_process = running.get_or_insert_with(|| {
                let mut command = import_command(&import_args);
                command.stdout(Stdio::null()).stderr(Stdio::null());
                command.spawn().expect("the command starts")
            });
            thread::sleep(Duration::from_millis(random.random_range(50..700)));
            match crash % 3 {
                0 => {
                    let _ = import_process.kill();
                    import_process.wait().expect("the test owns it");
                    running = None;
                }
                1 => old.restart(None).expect("the server restarts"),
                _ => new.restart(None).expect("the server restarts"),
            }
            if crash == crashes / 2 {
                clients.has_switched.store(true, SeqCst);
            }
        }
        if let Some(mut import_process) = running {
            let _ = import_process.kill();
            import_process.wait().expect("the test owns it");
        }
        clients.stop_producers.store(true, SeqCst);
        let last_import = run_import(&import_args);
        let drained = std::panic::catch_unwind(|| {
            wait_until_within(Duration::from_secs(60), "empty servers", || {
                check_empty(old_address).and_then(|()| check_empty(new_address))
            });
        });
        clients.stop_workers.store(true, SeqCst);
        assert!(drained.is_ok(), "jobs are left; {last_import:?}");
        last_import
    });
    assert_eq!(last_import.code, Some(0), "{last_import:?}");

    let ledger = clients
        .ledger
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner);
    let was_done = |body: &String| {
        ledger.deletes.contains_key(body) || ledger.uncertain_deletes.contains(body)
    };
    let lost: Vec<_> = ledger.puts.keys().filter(|body| !was_done(body)).collect();
    assert!(lost.is_empty(), "{} lost: {lost:?}", lost.len());

    let doubled = last_import.report["doubled"].as_array().expect("a list");
    let reported: BTreeSet<_> = doubled
        .iter()
        .filter_map(|value| value["job"].as_u64())
        .collect();
    let done_twice = ledger
        .deletes
        .iter()
        .filter(|(_, times)| **times > 1)
        .map(|(body, _)| body);
    // Skip unacknowledged puts. Such a job may exist, but no client knows its ID.
    let done_twice: Vec<_> = done_twice
        .filter_map(|body| Some((body, ledger.puts.get(body)?)))
        .collect();
    println!(
        "{} jobs put, {} processed twice, {} reported",
        ledger.puts.len(),
        done_twice.len(),
        reported.len()
    );
    for (body, old) in done_twice {
        let old =
            old.unwrap_or_else(|| panic!("{body} was processed twice although it was never moved"));
        assert!(
            reported.contains(&old.0),
            "{body}, job {old}, was processed twice and is not reported"
        );
    }
    assert!(
        reported.len() <= IN_FLIGHT_MAX * (crashes + 1),
        "{} named",
        reported.len()
    );
}

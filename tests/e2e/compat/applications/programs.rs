//! Runs the workers and producers of `tests/clients`, and restarts workers that exit, as a
//! supervisor would.

use std::{
    fs::{self, File},
    io::Write as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use tempfile::TempDir;
use trellis_testkit::{
    process::{KillOnDrop, temporary_dir},
    repository_path, wait_until,
};

use super::report::{Counts, Report};

/// The percentage of their time for which the workers are busy.
const LOAD_PERCENT: u64 = 60;

#[derive(Clone, Copy)]
pub(super) struct Load {
    /// For each application.
    pub(super) workers: usize,
    pub(super) job_seconds: u64,
    /// Whether to use the frameworks of `install.sh frameworks` instead of the system's.
    pub(super) uses_current_php: bool,
    /// The programs' niceness. If dozens of interpreters start with the nodes' priority on two
    /// cores, the nodes miss their heartbeats and lose their leader.
    pub(super) niceness: u8,
}

/// Workers and their producers. Each application has its own tube.
pub(super) struct Application {
    pub(super) name: &'static str,
    worker: &'static str,
    producer: &'static str,
    /// Laravel's `block_for`.
    block_for: &'static str,
    /// Whether the worker reconnects and repeats a command that has failed.
    pub(super) repeats_commands: bool,
}

const fn application(
    name: &'static str,
    worker: &'static str,
    producer: &'static str,
) -> Application {
    Application {
        name,
        worker,
        producer,
        block_for: "0",
        repeats_commands: true,
    }
}

/// Pheanstalk repeats a command only up to version 4.
const LARAVEL: Application = Application {
    repeats_commands: false,
    ..application("laravel", "laravel-worker", "laravel-producer")
};

pub(super) const APPLICATIONS: [Application; 6] = [
    LARAVEL,
    Application {
        name: "laravel-blocking",
        block_for: "5",
        ..LARAVEL
    },
    application("symfony", "symfony-worker", "symfony-producer"),
    application("beaneater", "beaneater-worker", "greenstalk-producer"),
    application("greenstalk", "greenstalk-worker", "greenstalk-producer"),
    Application {
        repeats_commands: false,
        ..application("go-beanstalk", "go-beanstalk-worker", "greenstalk-producer")
    },
];

pub(super) struct Programs {
    directory: TempDir,
    stop_producers: Arc<AtomicBool>,
    stop_workers: Arc<AtomicBool>,
    supervisors: Vec<JoinHandle<()>>,
}

impl Programs {
    /// Starts the workers, a long-lived producer and a connect-per-request producer for each
    /// application.
    pub(super) fn start(address: SocketAddr, load: Load) -> Self {
        Self::start_each(|_| address, load)
    }

    /// Like [`Self::start`], but each application connects to the address that `address_of` returns
    /// for its name.
    pub(super) fn start_each(address_of: impl Fn(&str) -> SocketAddr, load: Load) -> Self {
        let (workers, job_seconds) = (load.workers, load.job_seconds);
        let mut programs = Self {
            directory: temporary_dir().expect("a directory"),
            stop_producers: Arc::default(),
            stop_workers: Arc::default(),
            supervisors: Vec::new(),
        };
        let interval_ms = 2 * job_seconds * 1_000 * 100 / (LOAD_PERCENT * workers as u64);
        for application in &APPLICATIONS {
            let producers = ["once", "per-request"].map(|connect| (application.producer, connect));
            for (program, connect) in vec![(application.worker, ""); workers]
                .into_iter()
                .chain(producers)
            {
                let work = programs
                    .directory
                    .path()
                    .join(programs.supervisors.len().to_string());
                fs::create_dir(&work).expect("a directory");
                let mut command = Command::new("nice");
                command
                    .args(["-n", &load.niceness.to_string(), "sh"])
                    .arg(repository_path("tests/clients/run.sh"))
                    .arg(program)
                    .env("ADDR", address_of(application.name).to_string())
                    .env("TUBE", application.name)
                    .env("WORK", work)
                    .env("BLOCK_FOR", application.block_for)
                    .env("CURRENT_PHP", load.uses_current_php.to_string())
                    .env("CONNECT", connect)
                    .env("JOB_SECONDS", job_seconds.to_string())
                    .env("PUT_INTERVAL_MS", interval_ms.to_string())
                    .stdin(Stdio::null())
                    .stdout(append(&programs.events(application)))
                    .stderr(append(&programs.directory.path().join("errors")));
                let stop = match connect {
                    "" => programs.stop_workers.clone(),
                    _ => programs.stop_producers.clone(),
                };
                let events = append(&programs.events(application));
                programs
                    .supervisors
                    .push(thread::spawn(move || supervise(command, &events, &stop)));
            }
        }
        programs
    }

    fn events(&self, application: &Application) -> PathBuf {
        self.directory.path().join(application.name)
    }

    pub(super) fn report(&self) -> Report {
        let counts = APPLICATIONS.iter().map(|application| {
            let events = fs::read_to_string(self.events(application)).expect("the events");
            (application.name, Counts::parse(&events))
        });
        Report(counts.collect())
    }

    /// What the programs have written to standard error.
    pub(super) fn errors(&self) -> String {
        fs::read_to_string(self.directory.path().join("errors")).unwrap_or_default()
    }

    /// Waits until each application has started `count` more jobs.
    pub(super) fn wait_for_runs(&self, count: usize) {
        for (name, before) in self.report().0 {
            wait_until(&format!("jobs of {name}"), || {
                let is_done = self.report().0[name].runs.len() >= before.runs.len() + count;
                is_done.then_some(()).ok_or_else(|| self.errors())
            });
        }
    }

    pub(super) fn stop_producers(&self) {
        self.stop_producers.store(true, Ordering::Relaxed);
        let producers = 2 * APPLICATIONS.len();
        wait_until("the producers to stop", || {
            let stopped = self
                .supervisors
                .iter()
                .filter(|supervisor| supervisor.is_finished())
                .count();
            (stopped >= producers).then_some(()).ok_or(stopped)
        });
    }
}

impl Drop for Programs {
    fn drop(&mut self) {
        self.stop_producers.store(true, Ordering::Relaxed);
        self.stop_workers.store(true, Ordering::Relaxed);
        for supervisor in self.supervisors.drain(..) {
            // A supervisor that has panicked has already printed why.
            let _ = supervisor.join();
        }
    }
}

fn append(path: &Path) -> File {
    File::options()
        .create(true)
        .append(true)
        .open(path)
        .expect("a file")
}

fn supervise(mut command: Command, mut events: &File, stop: &AtomicBool) {
    let mut process = KillOnDrop(command.spawn().expect("sh runs"));
    while !stop.load(Ordering::Relaxed) {
        thread::sleep(Duration::from_millis(200));
        if process.0.try_wait().expect("a child").is_some() {
            events.write_all(b"exit\n").expect("a file");
            process = KillOnDrop(command.spawn().expect("sh runs"));
        }
    }
}

//! Runs the workers and producers of `tests/clients`, records what they print, and restarts those
//! that exit, as a supervisor would.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader},
    net::SocketAddr,
    process::{Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use tempfile::TempDir;
use trellis_testkit::{
    poll_until,
    process::{KillOnDrop, clean_command, temporary_dir, trellis_binary},
    repository_path, stats, wait_until,
};

use super::{
    application::{Application, LONG_JOB_TIME, Load},
    report::{Counts, Report},
};

/// How long the workers may take to finish all jobs after the producers have stopped, beside a long
/// job that is still running.
const FINISH_MAX: Duration = Duration::from_secs(45);

/// A line that a program has printed, or `exit`.
#[derive(Clone)]
pub(super) struct Line {
    pub(super) at: Instant,
    /// The index of the application's producer that printed it, or `None` for a worker.
    pub(super) producer: Option<usize>,
    pub(super) text: String,
}

impl Line {
    /// Returns the first word and the rest.
    pub(super) fn event(&self) -> (&str, &str) {
        self.text.split_once(' ').unwrap_or((&self.text, ""))
    }
}

/// The lines of one application.
#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<Line>>>);

impl Output {
    fn push(&self, producer: Option<usize>, text: String) {
        let mut lines = self.0.lock().expect("no panic");
        let at = Instant::now();
        lines.push(Line { at, producer, text });
    }

    fn count_runs(&self) -> usize {
        let lines = self.0.lock().expect("no panic");
        lines.iter().filter(|line| line.event().0 == "run").count()
    }
}

/// Keeps one program running until it is dropped.
struct Supervisor {
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Supervisor {
    fn start(mut command: Command, output: Output, producer: Option<usize>) -> Self {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let must_stop = is_stopped.clone();
        let thread = thread::spawn(move || {
            let mut process = spawn(&mut command, output.clone(), producer);
            while !must_stop.load(Ordering::Relaxed) {
                thread::park_timeout(Duration::from_millis(200));
                if process.0.try_wait().expect("a child").is_some() {
                    output.push(producer, "exit".to_owned());
                    process = spawn(&mut command, output.clone(), producer);
                }
            }
        });
        Self {
            is_stopped,
            thread: Some(thread),
        }
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // A supervisor that has panicked has already printed why.
            let _ = thread.join();
        }
    }
}

fn spawn(command: &mut Command, output: Output, producer: Option<usize>) -> KillOnDrop {
    let mut child = command.spawn().expect("sh runs");
    let stdout = BufReader::new(child.stdout.take().expect("a pipe"));
    thread::spawn(move || {
        for line in stdout.split(b'\n').map_while(Result::ok) {
            output.push(producer, String::from_utf8_lossy(&line).into_owned());
        }
    });
    KillOnDrop(child)
}

struct Running {
    application: Application,
    output: Output,
    producers: Vec<Supervisor>,
    _workers: Vec<Supervisor>,
}

pub(super) struct Programs {
    running: Vec<Running>,
    directory: TempDir,
}

impl Programs {
    pub(super) fn start(applications: Vec<Application>, load: Load) -> Self {
        let directory = temporary_dir().expect("a directory");
        let errors = File::options()
            .create(true)
            .append(true)
            .open(directory.path().join("errors"))
            .expect("a file");
        let command = |application: &Application, program: &str| {
            let work = TempDir::new_in(&directory).expect("a directory").keep();
            let mut command = clean_command("nice".as_ref());
            command
                .args(["-n", &load.niceness.to_string(), "sh"])
                .arg(repository_path("tests/clients/run.sh"))
                .arg(program)
                .env("ADDR", application.address.to_string())
                .env("TUBE", &application.name)
                .env("WORK", work)
                .env("TRELLIS", trellis_binary().expect("a binary"))
                .env("CURRENT_PHP", load.uses_current_php.to_string())
                .env(
                    "JOB_SECONDS",
                    application.job_time.as_secs_f64().to_string(),
                )
                .envs(application.variables.iter().cloned())
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(errors.try_clone().expect("a file"));
            command
        };
        let start = |application: Application| {
            let output = Output::default();
            let workers = (0..application.workers).map(|_| {
                let command = command(&application, application.worker);
                Supervisor::start(command, output.clone(), None)
            });
            let producers = application.producers.iter().enumerate();
            let producers = producers.map(|(index, producer)| {
                let connect = if producer.keeps_connection {
                    "once"
                } else {
                    "per-request"
                };
                let mut command = command(&application, producer.program);
                command
                    .env("TUBE", &producer.tube)
                    .env("CONNECT", connect)
                    .env("PUT_INTERVAL_MS", producer.interval.as_millis().to_string());
                Supervisor::start(command, output.clone(), Some(index))
            });
            Running {
                _workers: workers.collect(),
                producers: producers.collect(),
                application,
                output,
            }
        };
        let mut running = Vec::new();
        for application in applications {
            let started = start(application);
            // Dozens of interpreters that start at once would starve the nodes.
            wait_until(&format!("{} to start", started.application.name), || {
                let is_silent = started.output.0.lock().expect("no panic").is_empty();
                // Later waits skip the long jobs, so they must be running by now.
                let awaits_long_job = started.application.job_time >= LONG_JOB_TIME
                    && started.output.count_runs() < started.producers.len();
                if is_silent || awaits_long_job {
                    Err(fs::read_to_string(directory.path().join("errors")))
                } else {
                    Ok(())
                }
            });
            running.push(started);
        }
        Self { running, directory }
    }

    /// Returns each application with the lines that it has printed so far.
    pub(super) fn outputs(&self) -> impl Iterator<Item = (&Application, Vec<Line>)> {
        self.running.iter().map(|running| {
            let lines = running.output.0.lock().expect("no panic").clone();
            (&running.application, lines)
        })
    }

    pub(super) fn report(&self) -> Report {
        let counts = self.outputs().map(|(application, lines)| {
            let counts = Counts::parse(lines.iter().map(|line| line.text.as_str()));
            (application.name.clone(), counts)
        });
        Report(counts.collect())
    }

    /// What the programs have written to standard error.
    pub(super) fn errors(&self) -> String {
        fs::read_to_string(self.directory.path().join("errors")).unwrap_or_default()
    }

    /// Waits until each application that has producers has started `count` more jobs. Long jobs are
    /// not waited for.
    pub(super) fn wait_for_runs(&self, count: usize) {
        let targets: Vec<_> = self
            .running
            .iter()
            .filter(|running| !running.producers.is_empty())
            .filter(|running| running.application.job_time < LONG_JOB_TIME)
            .map(|running| (running, running.output.count_runs() + count))
            .collect();
        for (running, target) in targets {
            wait_until(&format!("jobs of {}", running.application.name), || {
                let is_done = running.output.count_runs() >= target;
                is_done.then_some(()).ok_or_else(|| self.errors())
            });
        }
    }

    /// Kills the producers of the applications that `is_selected` accepts.
    pub(super) fn stop_producers(&mut self, is_selected: impl Fn(&Application) -> bool) {
        for running in &mut self.running {
            if is_selected(&running.application) {
                running.producers.clear();
            }
        }
    }

    /// Stops all producers, and lets the workers finish the jobs of the cluster at `address`.
    /// Returns how many are left after [`FINISH_MAX`], and `ttr_wait` for abandoned jobs to return.
    pub(super) fn finish_jobs(&mut self, address: SocketAddr, ttr_wait: Duration) -> u64 {
        let job_times = self
            .running
            .iter()
            .map(|running| running.application.job_time);
        let long_job = job_times.filter(|time| *time >= LONG_JOB_TIME).max();
        let limit = FINISH_MAX + ttr_wait.max(long_job.unwrap_or_default());
        self.stop_producers(|_| true);
        let check = || {
            let stats = wait_until("statistics", || stats(address));
            let count = |state| {
                stats[&format!("current-jobs-{state}")]
                    .parse::<u64>()
                    .expect("a number")
            };
            let states = ["ready", "reserved", "delayed", "buried"];
            match states.map(count).iter().sum() {
                0 => Ok(0),
                left => Err(left),
            }
        };
        poll_until(limit, Duration::from_millis(200), check).unwrap_or_else(|left| left)
    }
}

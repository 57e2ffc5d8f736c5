//! Runs a set of protocol scripts against one backend and collects the results.

use std::{
    fmt,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use super::{Backend, Failure, Script, run::run};

/// How many scripts of the first phase run concurrently. It can be high because scripts mostly
/// wait.
const CONCURRENT_SCRIPTS_MAX: usize = 48;

/// How many `@fresh` scripts run concurrently. It is low because starting their servers is
/// expensive.
const CONCURRENT_SERVERS_MAX: usize = 6;

/// The results of running scripts against one backend.
#[derive(Debug)]
pub struct Report {
    /// The backend's name.
    pub backend: String,
    /// The number of scripts that passed.
    pub passed: usize,
    /// A description of each failure.
    pub failures: Vec<String>,
    /// The title of each script that this backend cannot run, and the reason.
    pub skipped: Vec<(String, String)>,
    /// The duration of the whole suite.
    pub elapsed: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (failed, skipped) = (self.failures.len(), self.skipped.len());
        let elapsed = self.elapsed.as_secs_f64();
        writeln!(
            f,
            "{}: {} scripts passed, {failed} failed, {skipped} skipped, {elapsed:.1} s",
            self.backend, self.passed
        )?;
        for (title, reason) in &self.skipped {
            writeln!(f, "  skipped: {title} ({reason})")?;
        }
        for failure in &self.failures {
            writeln!(f, "  {failure}")?;
        }
        Ok(())
    }
}

/// Runs `scripts` in three phases: the ordinary ones concurrently, then the `@fresh` ones
/// concurrently on dedicated servers, and then the `@alone` ones one at a time.
pub fn run_suite(backend: &Backend, scripts: &[Script]) -> Report {
    let start = Instant::now();
    let report = Mutex::new(Report {
        backend: backend.name.clone(),
        passed: 0,
        failures: Vec::new(),
        skipped: Vec::new(),
        elapsed: Duration::ZERO,
    });
    let (fresh, shared): (Vec<_>, Vec<_>) = scripts
        .iter()
        .partition(|script| script.fresh_flags.is_some());
    let (alone, concurrent): (Vec<_>, Vec<_>) = shared.into_iter().partition(|script| script.alone);
    run_concurrently(backend, &concurrent, CONCURRENT_SCRIPTS_MAX, &report);
    run_concurrently(backend, &fresh, CONCURRENT_SERVERS_MAX, &report);
    run_concurrently(backend, &alone, 1, &report);
    let mut report = report
        .into_inner()
        .unwrap_or_else(|poisoned| poisoned.into_inner());
    report.failures.sort();
    report.skipped.sort();
    report.elapsed = start.elapsed();
    report
}

fn run_concurrently(
    backend: &Backend,
    scripts: &[&Script],
    concurrency: usize,
    report: &Mutex<Report>,
) {
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..concurrency.min(scripts.len()) {
            scope.spawn(|| {
                while let Some(script) = scripts.get(next.fetch_add(1, Ordering::Relaxed)) {
                    run_one(backend, script, report);
                }
            });
        }
    });
}

fn run_one(backend: &Backend, script: &Script, report: &Mutex<Report>) {
    let outcome = backend
        .open(script)
        .map(|fixture| fixture.map(|mut fixture| run(script, backend.server_kind, &mut fixture)));
    let mut report = report
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner());
    match outcome {
        Ok(Ok(Ok(()))) => report.passed += 1,
        Ok(Ok(Err(failure))) => report.failures.push(Failure::to_string(&failure)),
        Ok(Err(reason)) => report.skipped.push((script.title.clone(), reason.into())),
        Err(error) => report
            .failures
            .push(format!("{}: setup failed: {error}", script.title)),
    }
}

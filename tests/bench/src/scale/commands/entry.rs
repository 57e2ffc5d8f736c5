//! An *entry* is the load that tests one command. This module repeats it and counts the results.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::caller::Caller;
use super::data::Data;
use crate::api::is_overload;
use crate::parallel;

/// How long a client sleeps after its command had no effect, so that a busy loop does not take CPU
/// time from the nodes.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// A function that sends the command under test once, along with any requests that set it up.
pub(super) type Step = fn(&mut Caller) -> anyhow::Result<()>;

/// The error for a command that the server accepted but that found no jobs, usually because earlier
/// repetitions consumed them all.
#[derive(Debug)]
pub(super) struct NoJobs;

impl std::fmt::Display for NoJobs {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("no jobs")
    }
}

pub(super) struct Entry {
    pub(super) data: Data,
    step: Step,
}

/// Creates a benchmark case that repeatedly calls `step` on the queues and jobs that `data`
/// describes.
pub(super) fn on(data: Data, step: Step) -> Entry {
    Entry { data, step }
}

#[derive(Default)]
struct Tally {
    done: u64,
    without_jobs: u64,
    throttled: u64,
    errors: u64,
    first_error: Option<anyhow::Error>,
}

impl Entry {
    /// Lets each caller repeat the step for `duration`, and describes the results. Fails if no step
    /// succeeded, because refused requests do not show what the command costs.
    pub(super) fn repeat(
        &self,
        callers: Vec<Caller>,
        duration: Duration,
    ) -> anyhow::Result<String> {
        let start = Instant::now();
        let tallies = parallel::map(callers, |caller| Ok(self.run_caller(caller, duration)))?;
        let sum = |count: fn(&Tally) -> u64| tallies.iter().map(count).sum::<u64>();
        let done = sum(|tally| tally.done);
        let mut text = format!("{done} done in {:.1} s", start.elapsed().as_secs_f64());
        for (count, label) in [
            (sum(|tally| tally.without_jobs), "found no jobs"),
            (sum(|tally| tally.throttled), "throttled"),
            (sum(|tally| tally.errors), "errors"),
        ] {
            if count > 0 {
                text += &format!(", {count} {label}");
            }
        }
        if let Some(error) = tallies.iter().find_map(|tally| tally.first_error.as_ref()) {
            eprintln!("    first error of the next row: {error:#}");
        }
        ensure!(done > 0, "the entry did no work: {text}");
        Ok(text)
    }

    fn run_caller(&self, mut caller: Caller, duration: Duration) -> Tally {
        let (start, mut tally) = (Instant::now(), Tally::default());
        while start.elapsed() < duration {
            let result = (self.step)(&mut caller);
            caller.round += 1;
            match result {
                Ok(()) => {
                    tally.done += 1;
                    continue;
                }
                Err(error) if error.is::<NoJobs>() => tally.without_jobs += 1,
                Err(error) if is_overload(&error) => tally.throttled += 1,
                Err(error) => {
                    tally.errors += 1;
                    tally.first_error.get_or_insert(error);
                }
            }
            std::thread::sleep(RETRY_PAUSE);
        }
        tally
    }
}

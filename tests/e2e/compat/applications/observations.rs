//! Derives from an application's lines what it has noticed of planned operations. The application
//! must have one worker, because a second one would hide its pauses.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use super::{
    application::{Application, Protocol},
    programs::Line,
};

/// A time for which a client made no progress, although it had work.
pub(super) struct Pause {
    pub(super) start: Instant,
    pub(super) length: Duration,
}

impl Pause {
    fn between(start: Instant, end: Instant) -> Self {
        let length = end.saturating_duration_since(start);
        Self { start, length }
    }
}

/// Returns the times at which the jobs' puts were acknowledged, by key.
fn puts(lines: &[Line]) -> HashMap<&str, Instant> {
    let puts = lines.iter().filter(|line| line.event().0 == "put");
    puts.map(|line| (line.event().1, line.at)).collect()
}

/// Returns the longest time from the put of a job to its first run.
pub(super) fn longest_delay(lines: &[Line]) -> Option<Duration> {
    let mut puts = puts(lines);
    let runs = lines.iter().filter(|line| line.event().0 == "run");
    runs.filter_map(|run| {
        Some(
            run.at
                .saturating_duration_since(puts.remove(run.event().1)?),
        )
    })
    .max()
}

/// Returns how much later than planned each producer finished each put.
pub(super) fn producer_pauses(application: &Application, lines: &[Line]) -> Vec<Pause> {
    let mut previous = HashMap::new();
    let mut pauses = Vec::new();
    for line in lines {
        if let (Some(producer), "put" | "put-failed") = (line.producer, line.event().0)
            && let Some(at) = previous.insert(producer, line.at)
        {
            let due = at + application.producers[producer].interval;
            pauses.push(Pause::between(due, line.at));
        }
    }
    pauses
}

/// Returns how long each job waited although the worker was free, or while later jobs overtook it.
/// For example, if a job of 3 s starts at 0 s, and the next is put at 1 s and starts at 7 s, the
/// pause is 4 s. An idle worker pauses for as long as a reserve exceeds its timeout.
pub(super) fn worker_pauses(application: &Application, lines: &[Line]) -> Vec<Pause> {
    let puts = puts(lines);
    let mut free_at = None;
    // The starts of the jobs that were newer than all before them, with the times of their puts.
    let mut newest: Vec<(Instant, Instant)> = Vec::new();
    let mut pauses = Vec::new();
    for line in lines {
        let (event, key) = line.event();
        if event != "run" && event != "poll" {
            continue;
        }
        let mut waits_since = free_at.replace(line.at + application.job_time);
        if let Some(&put_at) = puts.get(key) {
            let overtaker = newest.partition_point(|(_, other)| *other <= put_at);
            match newest.get(overtaker) {
                Some((started_at, _)) => waits_since = Some(*started_at + application.job_time),
                None => newest.push((line.at, put_at)),
            }
            waits_since = waits_since.max(Some(put_at));
        }
        if let Some(start) = waits_since {
            pauses.push(Pause::between(start, line.at));
        }
    }
    pauses
}

/// Returns the errors, and the jobs that were repeated, failed or never run, each with its time.
///
/// A stopping node closes the beanstalkd connections that hold no job. Without the proxy, a
/// long-lived producer may therefore fail one put in a row, which must not have been stored, and a
/// worker that cannot reconnect may exit.
pub(super) fn faults(application: &Application, lines: &[Line]) -> Vec<(Instant, String)> {
    let may_be_disconnected = application.protocol == Protocol::Beanstalk;
    let runs: HashMap<_, _> = lines
        .iter()
        .rev()
        .filter(|line| line.event().0 == "run")
        .map(|line| (line.event().1, line.at))
        .collect();
    let mut has_just_failed = HashMap::new();
    let mut faults = Vec::new();
    for line in lines {
        let (event, key) = line.event();
        let fault = match (event, line.producer) {
            ("error", _) => line.text.as_str(),
            ("failed", _) => "a job was marked as failed",
            ("run", _) if runs[key] != line.at => "a job ran twice",
            ("put", Some(producer)) => {
                has_just_failed.insert(producer, false);
                if runs.contains_key(key) {
                    continue;
                }
                "a job was hidden or lost"
            }
            ("put-failed", Some(producer)) => {
                let is_repeated = has_just_failed.insert(producer, true) == Some(true);
                let is_long_lived = application.producers[producer].keeps_connection;
                if may_be_disconnected && is_long_lived && !is_repeated && !runs.contains_key(key) {
                    continue;
                }
                "a put failed"
            }
            ("exit", None) if may_be_disconnected && !application.repeats_commands => continue,
            ("exit", None) => "the worker exited",
            ("exit", Some(_)) => "a producer exited",
            _ => continue,
        };
        faults.push((line.at, fault.to_owned()));
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an application with jobs of 3 s, and its lines from `(seconds, text)`.
    fn observe(protocol: Protocol, events: &[(u64, &str)]) -> (Application, Vec<Line>) {
        let mut application =
            Application::new("a", protocol, ([127, 0, 0, 1], 1).into(), "").fed_by("", 1_000);
        application.job_time = Duration::from_secs(3);
        let start = Instant::now();
        let line = |(seconds, text): &(u64, &str)| Line {
            at: start + Duration::from_secs(*seconds),
            producer: text.starts_with("put").then_some(0),
            text: (*text).to_owned(),
        };
        (application, events.iter().map(line).collect())
    }

    fn seconds(pauses: Vec<Pause>) -> Vec<u64> {
        pauses.iter().map(|pause| pause.length.as_secs()).collect()
    }

    #[test]
    fn a_job_waits_while_the_worker_is_free_or_runs_later_jobs() {
        let events = [
            (0, "put a"),
            (0, "run a"),
            (1, "put b"),
            (7, "run b"),
            (20, "put c"),
            (21, "put d"),
            (21, "run d"),
            (22, "put e"),
            (24, "run e"),
            (27, "run c"),
        ];
        let (application, lines) = observe(Protocol::Http, &events);
        assert_eq!(
            seconds(worker_pauses(&application, &lines)),
            [0, 4, 0, 0, 3]
        );
        assert_eq!(
            seconds(producer_pauses(&application, &lines)),
            [0, 18, 0, 0]
        );
    }

    #[test]
    fn only_a_direct_producer_may_fail_a_put_and_only_once() {
        let events = [
            (0, "put-failed a"),
            (1, "put-failed b"),
            (2, "put hidden"),
            (3, "put twice"),
            (4, "run twice"),
            (5, "run twice"),
        ];
        let faults_of = |protocol| {
            let (application, lines) = observe(protocol, &events);
            let faults = faults(&application, &lines).into_iter();
            faults.map(|(_, fault)| fault).collect::<Vec<_>>()
        };
        let direct = [
            "a put failed",
            "a job was hidden or lost",
            "a job ran twice",
        ];
        assert_eq!(faults_of(Protocol::Beanstalk), direct);
        assert_eq!(faults_of(Protocol::Proxied).len(), direct.len() + 1);
    }
}

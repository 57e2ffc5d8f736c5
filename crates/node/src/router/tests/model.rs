//! A sequential model of one server with one client. It knows the reply to each command.

use std::collections::BTreeMap;

use trellis_types::{JobId, Priority, TubeName};
use trellis_wire::beanstalk::Request;

pub(super) struct Model {
    pub(super) jobs: BTreeMap<JobId, Job>,
    pub(super) used: TubeName,
    pub(super) watched: Vec<TubeName>,
}

#[derive(Debug)]
pub(super) struct Job {
    pub(super) tube: TubeName,
    /// The state as `stats-job` names it.
    pub(super) state: &'static str,
    /// No two jobs have the same.
    pub(super) priority: Priority,
}

impl Model {
    pub(super) fn new() -> Self {
        Self {
            jobs: BTreeMap::new(),
            used: TubeName::default_tube(),
            watched: vec![TubeName::default_tube()],
        }
    }

    /// Returns the job that a reserve gets, among those that `is_candidate` accepts.
    pub(super) fn next_job(&self, is_candidate: impl Fn(JobId) -> bool) -> Option<JobId> {
        let ready = self.jobs.iter().filter(|(id, job)| {
            job.state == "ready" && self.watched.contains(&job.tube) && is_candidate(**id)
        });
        ready.min_by_key(|(_, job)| job.priority).map(|(id, _)| *id)
    }

    /// Executes a command other than `put` and `reserve`, and returns its reply.
    pub(super) fn execute(&mut self, command: &Request) -> String {
        const UNRESERVED: &[&str] = &["ready", "delayed", "buried"];
        match command {
            Request::ReserveJob(job) => {
                self.change(*job, UNRESERVED, "reserved", &format!("reserved {job}"))
            }
            Request::Release { job, priority, .. } => {
                self.set_priority_if_reserved(*job, *priority);
                self.change(*job, &["reserved"], "ready", "Released")
            }
            Request::Bury { job, priority } => {
                self.set_priority_if_reserved(*job, *priority);
                self.change(*job, &["reserved"], "buried", "Buried")
            }
            Request::Touch(job) => self.change(*job, &["reserved"], "reserved", "Touched"),
            Request::KickJob(job) => {
                self.change(*job, &["delayed", "buried"], "ready", "KickedJob")
            }
            Request::Delete(job) if self.jobs.remove(job).is_some() => "Deleted".to_owned(),
            Request::Peek(job) if self.jobs.contains_key(job) => format!("found {job}"),
            Request::Delete(_) | Request::Peek(_) => "NotFound".to_owned(),
            Request::Kick { .. } => match self.kick("buried") {
                0 => format!("Kicked({})", self.kick("delayed")),
                count => format!("Kicked({count})"),
            },
            Request::Use(tube) => {
                self.used = tube.clone();
                format!("using {tube}")
            }
            Request::ListTubeUsed => format!("using {}", self.used),
            Request::Ignore(tube) if self.watched == [tube.clone()] => "NotIgnored".to_owned(),
            Request::Watch(tube) | Request::Ignore(tube) => {
                self.watched.retain(|other| other != tube);
                if matches!(command, Request::Watch(_)) {
                    self.watched.push(tube.clone());
                }
                format!("watching {}", self.watched.len())
            }
            other => panic!("the model lacks {other:?}"),
        }
    }

    fn change(&mut self, job: JobId, from: &[&str], to: &'static str, reply: &str) -> String {
        match self.jobs.get_mut(&job) {
            Some(job) if from.contains(&job.state) => {
                job.state = to;
                reply.to_owned()
            }
            _ => "NotFound".to_owned(),
        }
    }

    fn set_priority_if_reserved(&mut self, job: JobId, priority: Priority) {
        if let Some(job) = self.jobs.get_mut(&job)
            && job.state == "reserved"
        {
            job.priority = priority;
        }
    }

    /// Kicks all jobs of the used tube that are in `state`, and returns their number.
    fn kick(&mut self, state: &str) -> usize {
        let mut count = 0;
        for job in self.jobs.values_mut() {
            if job.tube == self.used && job.state == state {
                job.state = "ready";
                count += 1;
            }
        }
        count
    }
}

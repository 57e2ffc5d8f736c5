use std::ops::{AddAssign, SubAssign};

use trellis_types::{
    JobId, Seconds, TubeName,
    limits::{MOVED_AT_ONCE_BYTES_MAX, MOVED_AT_ONCE_JOBS_MAX},
};
use trellis_wire::beanstalk::{
    Reply, Request,
    client::{facts, names},
};

use super::{
    endpoint::Endpoint,
    job::Job,
    server::{JobFacts, Lost, Server, State},
};

/// Connections for what anybody may ask. A node answers the reads of one connection one by one, each as fast as it hears
/// from a majority.
const READERS: usize = 16;

/// Tubes, or jobs, whose figures are asked for at once.
const FIGURES_AT_ONCE: u64 = 1_024;

/// The server that jobs are taken from.
pub(super) struct Source {
    pub(super) server: Server,
    readers: Vec<Server>,
    watched: TubeName,
    /// Bodies that may come at once, were all of them as long as the server allows.
    bodies_at_once: usize,
    /// How many ids behind a job are looked at for more of its kind.
    neighbours: u64,
}

/// What a tube holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub ready: u64,
    pub delayed: u64,
    pub buried: u64,
    pub reserved: u64,
}

impl Counts {
    pub(super) fn all(self) -> u64 {
        self.ready + self.delayed + self.buried + self.reserved
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, more: Self) {
        self.ready += more.ready;
        self.delayed += more.delayed;
        self.buried += more.buried;
        self.reserved += more.reserved;
    }
}

impl SubAssign for Counts {
    fn sub_assign(&mut self, fewer: Self) {
        self.ready = self.ready.saturating_sub(fewer.ready);
        self.delayed = self.delayed.saturating_sub(fewer.delayed);
        self.buried = self.buried.saturating_sub(fewer.buried);
        self.reserved = self.reserved.saturating_sub(fewer.reserved);
    }
}

/// A tube of the source.
pub(super) struct Tube {
    pub name: TubeName,
    pub counts: Counts,
    /// How much longer it is paused; 0 if it isn't.
    pub pause_left: Seconds,
}

impl Drop for Source {
    fn drop(&mut self) {
        self.server.leave();
    }
}

impl Source {
    pub(super) fn connect(address: Endpoint<'_>) -> Result<Self, Lost> {
        let mut server = Server::connect(address)?;
        let longest = server.stat("max-job-size")?.max(1);
        let bodies = MOVED_AT_ONCE_BYTES_MAX as u64 / longest;
        let readers = (0..READERS).map(|_| Server::connect(address));
        Ok(Self {
            server,
            readers: readers.collect::<Result<_, _>>()?,
            watched: TubeName::default_tube(),
            bodies_at_once: bodies.clamp(1, MOVED_AT_ONCE_JOBS_MAX as u64) as usize,
            neighbours: MOVED_AT_ONCE_JOBS_MAX as u64,
        })
    }

    /// Asks what anybody may ask, spread over all readers.
    fn read(&mut self, requests: &[Request]) -> Result<Vec<Reply>, Lost> {
        let share = requests.len().div_ceil(READERS).max(1);
        for (reader, some) in self.readers.iter_mut().zip(requests.chunks(share)) {
            reader.send(some);
        }
        let mut replies = Vec::with_capacity(requests.len());
        for (reader, some) in self.readers.iter_mut().zip(requests.chunks(share)) {
            reader.hear(some.len(), &mut replies)?;
        }
        Ok(replies)
    }

    fn jobs(&mut self, ids: impl Iterator<Item = JobId>) -> Result<Vec<Option<JobFacts>>, Lost> {
        let requests: Vec<_> = ids.map(Request::StatsJob).collect();
        let replies = self.read(&requests)?;
        self.server.understood(&replies)
    }

    /// These tubes, or all if none is named; those that don't exist are left out.
    pub(super) fn tubes(&mut self, wanted: &[TubeName]) -> Result<Vec<Tube>, Lost> {
        let mut all = wanted.to_vec();
        if all.is_empty() {
            let reply = self.server.ask(Request::ListTubes)?;
            let Reply::Ok(yaml) = &reply else {
                return Err(self.server.unexpected("list-tubes", &reply));
            };
            all = names(yaml)
                .filter_map(|name| TubeName::parse(name.as_bytes()).ok())
                .collect();
        }
        let mut tubes = Vec::new();
        for some in all.chunks(FIGURES_AT_ONCE as usize) {
            let requests: Vec<_> = some.iter().cloned().map(Request::StatsTube).collect();
            for (name, reply) in some.iter().zip(self.read(&requests)?) {
                match &reply {
                    Reply::Ok(yaml) => tubes.push(tube(name, yaml)),
                    Reply::NotFound => {}
                    other => return Err(self.server.unexpected("stats-tube", other)),
                }
            }
        }
        Ok(tubes)
    }

    /// Reserves ready jobs of a tube, so that no worker gets them meanwhile.
    pub(super) fn take(&mut self, tube: &TubeName) -> Result<Vec<Job>, Lost> {
        if self.watched != *tube {
            let before = std::mem::replace(&mut self.watched, tube.clone());
            let change = [Request::Watch(tube.clone()), Request::Ignore(before)];
            self.server.ask_all(&change)?;
        }
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while taken.len() < MOVED_AT_ONCE_JOBS_MAX && bytes < MOVED_AT_ONCE_BYTES_MAX {
            let more = self
                .bodies_at_once
                .min(MOVED_AT_ONCE_JOBS_MAX - taken.len());
            let requests = vec![Request::ReserveWithTimeout(Seconds(0)); more];
            let before = taken.len();
            for reply in self.server.ask_all(&requests)? {
                match reply {
                    Reply::Reserved { job, body } => {
                        bytes += body.len();
                        taken.push((job, body));
                    }
                    Reply::TimedOut | Reply::DeadlineSoon => {}
                    other => return Err(self.server.unexpected("reserve-with-timeout", &other)),
                }
            }
            if taken.len() < before + more {
                break;
            }
        }
        let known = self.jobs(taken.iter().map(|(job, _)| *job))?;
        // One that is gone already is as good as moved.
        let jobs = taken.into_iter().zip(known);
        Ok(jobs
            .filter_map(|((id, body), facts)| Some(Job::new(id, &facts?, Seconds(0), body)))
            .collect())
    }

    /// Jobs of a tube that no worker gets, and that stay where they are: delayed ones, buried ones, and ready ones of a
    /// paused tube. A delayed job that was reserved would be ready as soon as its holder dies.
    pub(super) fn find(&mut self, tube: &TubeName, state: State) -> Result<Vec<Job>, Lost> {
        let peek = match state {
            State::Delayed => Request::PeekDelayed,
            State::Buried => Request::PeekBuried,
            State::Ready | State::Reserved => Request::PeekReady,
        };
        let replies = self.server.ask_all(&[Request::Use(tube.clone()), peek])?;
        let first = match replies.last() {
            Some(Reply::Found { job, .. }) => *job,
            Some(Reply::NotFound) | None => return Ok(Vec::new()),
            Some(other) => return Err(self.server.unexpected("peek", other)),
        };
        // Peeking shows one job at a time; more of its kind have the next ids, since they were put together.
        let last = first.0.saturating_add(self.neighbours);
        let ids: Vec<_> = (first.0..=last).map(JobId).collect();
        let known = self.jobs(ids.iter().copied())?;
        let mut found: Vec<(JobId, JobFacts)> = ids
            .into_iter()
            .zip(known)
            .filter_map(|(id, facts)| Some((id, facts?)))
            .filter(|(_, facts)| facts.tube == *tube && facts.state == state)
            .collect();
        self.neighbours = match found.len() {
            0..=1 => (self.neighbours / 2).max(1),
            few if few < MOVED_AT_ONCE_JOBS_MAX => (self.neighbours * 2).min(FIGURES_AT_ONCE),
            _ => self.neighbours,
        };
        found.truncate(MOVED_AT_ONCE_JOBS_MAX);

        let (mut jobs, mut bytes) = (Vec::with_capacity(found.len()), 0);
        for some in found.chunks(self.bodies_at_once) {
            let requests: Vec<_> = some.iter().map(|(id, _)| Request::Peek(*id)).collect();
            for ((id, facts), reply) in some.iter().zip(self.read(&requests)?) {
                match reply {
                    Reply::Found { body, .. } => {
                        bytes += body.len();
                        jobs.push(Job::new(*id, facts, facts.delay_left(), body));
                    }
                    Reply::NotFound => {}
                    other => return Err(self.server.unexpected("peek", &other)),
                }
            }
            if bytes >= MOVED_AT_ONCE_BYTES_MAX {
                break;
            }
        }
        Ok(jobs)
    }
}

impl JobFacts {
    /// A second more than what is told without its fraction: late by a moment rather than early.
    fn delay_left(&self) -> Seconds {
        match self.state {
            State::Delayed => Seconds(self.time_left.saturating_add(1)),
            _ => Seconds(0),
        }
    }
}

fn tube(name: &TubeName, yaml: &[u8]) -> Tube {
    let number = |key: &str| {
        let value = facts(yaml).find(|(found, _)| *found == key);
        value.and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
    };
    Tube {
        name: name.clone(),
        counts: Counts {
            ready: number("current-jobs-ready"),
            delayed: number("current-jobs-delayed"),
            buried: number("current-jobs-buried"),
            reserved: number("current-jobs-reserved"),
        },
        pause_left: Seconds(u32::try_from(number("pause-time-left")).unwrap_or(u32::MAX)),
    }
}

//! Background load for process tests: producers and workers that record their results in a
//! [`Ledger`].
//!
//! Each put has a unique body, so the ledger can show afterwards whether a job was lost or
//! delivered twice. A client does not reconnect; it stops at its first error.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use trellis_types::{JobId, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use crate::{Client, wait_until};

/// The results that the clients of a [`Load`] observed.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The job ID of each put that got `INSERTED`, by body.
    pub acknowledged: BTreeMap<String, JobId>,
    /// The bodies of the puts that got no reply, or an error. Such a job may be delivered once or
    /// not at all.
    pub unknown: BTreeSet<String>,
    /// How many times each body was delivered to a worker.
    pub delivered: BTreeMap<String, u32>,
    /// The error messages of all clients.
    pub errors: Vec<String>,
    /// When each put was acknowledged. [`Load::finish`] sorts the list.
    pub acknowledged_at: Vec<Instant>,
    /// When the last producer stopped, or `None` before [`Load::finish`].
    pub finished_at: Option<Instant>,
}

impl Ledger {
    /// Returns the longest interval without an acknowledged put between `start` and the end of the
    /// load.
    pub fn longest_gap_since(&self, start: Instant) -> Duration {
        let mut last = start;
        let mut gap = Duration::ZERO;
        let times = self.acknowledged_at.iter().chain(&self.finished_at);
        for at in times.filter(|at| **at >= start) {
            gap = gap.max(*at - last);
            last = *at;
        }
        gap
    }

    /// Asserts that each acknowledged job was delivered, that no job was delivered twice, and that
    /// each delivered job was put. A failure lists up to ten bodies.
    pub fn assert_each_delivered_once(&self) {
        let is_delivered = |body: &&String| self.delivered.contains_key(*body);
        let lost: Vec<_> = self
            .acknowledged
            .keys()
            .filter(|entry| !is_delivered(entry))
            .take(10)
            .collect();
        assert!(
            lost.is_empty(),
            "acknowledged and never delivered: {lost:?}"
        );
        let duplicated: Vec<_> = self
            .delivered
            .iter()
            .filter(|entry| *entry.1 > 1)
            .take(10)
            .collect();
        assert!(
            duplicated.is_empty(),
            "delivered more than once: {duplicated:?}"
        );
        let was_put =
            |body: &&String| self.acknowledged.contains_key(*body) || self.unknown.contains(*body);
        let never_put: Vec<_> = self
            .delivered
            .keys()
            .filter(|entry| !was_put(entry))
            .take(10)
            .collect();
        assert!(
            never_put.is_empty(),
            "delivered and never put: {never_put:?}"
        );
    }

    /// Asserts that no client had an error.
    pub fn assert_no_error(&self) {
        let count = self.errors.len();
        let first: Vec<_> = self.errors.iter().take(10).collect();
        assert!(
            first.is_empty(),
            "{count} errors, the first ones: {first:#?}"
        );
    }
}

/// Producer and worker threads that run until [`Self::finish`] is called.
#[derive(Debug)]
pub struct Load {
    ledger: Arc<Mutex<Ledger>>,
    stop_putting: Arc<AtomicBool>,
    stop_working: Arc<AtomicBool>,
    producers: Vec<JoinHandle<()>>,
    workers: Vec<JoinHandle<()>>,
    tube: TubeName,
}

impl Load {
    /// Starts `producers` producers and `workers` workers for each of `addresses`. Returns when all
    /// of them are connected.
    pub fn start(
        addresses: &[SocketAddr],
        tube: &str,
        producers: usize,
        workers: usize,
    ) -> io::Result<Self> {
        let tube = TubeName::parse(tube.as_bytes()).map_err(io::Error::other)?;
        let mut load = Self {
            ledger: Arc::default(),
            stop_putting: Arc::default(),
            stop_working: Arc::default(),
            producers: Vec::new(),
            workers: Vec::new(),
            tube,
        };
        for (address_index, address) in addresses.iter().enumerate() {
            for number in 0..producers {
                let client = Client::for_tube(*address, &load.tube)?;
                let (ledger, stop) = (Arc::clone(&load.ledger), Arc::clone(&load.stop_putting));
                let name = format!("{address_index}-{number}");
                load.producers.push(thread::spawn(move || {
                    produce(client, &name, &ledger, &stop)
                }));
            }
            for _ in 0..workers {
                let client = Client::for_tube(*address, &load.tube)?;
                let (ledger, stop) = (Arc::clone(&load.ledger), Arc::clone(&load.stop_working));
                load.workers
                    .push(thread::spawn(move || work(client, &ledger, &stop)));
            }
        }
        Ok(load)
    }

    /// Locks the ledger and returns the results so far.
    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.ledger)
    }

    /// Waits until `count` more puts are acknowledged. Panics with the clients' errors after 30 s.
    pub fn wait_for_puts(&self, count: usize) {
        let target = self.ledger().acknowledged.len() + count;
        wait_until(&format!("{target} acknowledged puts"), || {
            let ledger = self.ledger();
            match ledger.acknowledged.len() {
                acknowledged if acknowledged >= target => Ok(()),
                acknowledged => Err(format!("{acknowledged} puts, errors {:?}", ledger.errors)),
            }
        });
    }

    /// Stops the producers, lets the workers empty the tube, and returns the ledger. A worker that
    /// had an error has already stopped.
    pub fn finish(self) -> Ledger {
        self.stop_putting.store(true, Ordering::Relaxed);
        for producer in self.producers {
            let _ = producer.join();
        }
        lock(&self.ledger).finished_at = Some(Instant::now());
        self.stop_working.store(true, Ordering::Relaxed);
        for worker in self.workers {
            let _ = worker.join();
        }
        let mut ledger = lock(&self.ledger);
        ledger.acknowledged_at.sort();
        std::mem::take(&mut ledger)
    }
}

/// Ignores poisoning, because the records stay valid when a test panics while it holds the lock.
fn lock(ledger: &Mutex<Ledger>) -> MutexGuard<'_, Ledger> {
    ledger.lock().unwrap_or_else(PoisonError::into_inner)
}

fn produce(mut client: Client, name: &str, ledger: &Mutex<Ledger>, stop: &AtomicBool) {
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let body = format!("{name}-{number}");
        let result = client.put(&body, 0);
        let at = Instant::now();
        let mut ledger = lock(ledger);
        match result {
            Ok(job) => {
                ledger.acknowledged.insert(body, job);
                ledger.acknowledged_at.push(at);
            }
            Err(error) => {
                ledger.errors.push(format!("put {body}: {error}"));
                ledger.unknown.insert(body);
                return;
            }
        }
    }
}

fn work(mut client: Client, ledger: &Mutex<Ledger>, stop: &AtomicBool) {
    loop {
        let stopping = stop.load(Ordering::Relaxed);
        let (job, body) = match client.reserve(1) {
            Ok(Some(reserved)) => reserved,
            Ok(None) if stopping => return,
            Ok(None) => continue,
            Err(error) => {
                lock(ledger).errors.push(format!("reserve: {error}"));
                return;
            }
        };
        *lock(ledger).delivered.entry(body).or_default() += 1;
        if let Err(error) = client.expect_reply(&Request::Delete(job), &Reply::Deleted) {
            lock(ledger).errors.push(format!("delete {job:?}: {error}"));
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_is_the_longest_interval_between_puts() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let ledger = Ledger {
            acknowledged_at: [0, 10, 500, 520].map(at).into(),
            ..Ledger::default()
        };
        assert_eq!(ledger.longest_gap_since(at(5)), Duration::from_millis(490));
    }

    #[test]
    fn a_gap_after_the_last_put_counts() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let ledger = Ledger {
            acknowledged_at: [0, 10].map(at).into(),
            finished_at: Some(at(900)),
            ..Ledger::default()
        };
        assert_eq!(ledger.longest_gap_since(at(5)), Duration::from_millis(890));
        assert_eq!(ledger.longest_gap_since(at(20)), Duration::from_millis(880));
    }
}

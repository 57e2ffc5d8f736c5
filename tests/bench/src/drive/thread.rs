//! The event loop of a driver thread, for all protocols that use a plain socket.
//!
//! Each iteration starts the open-loop operations that are due, writes the queued requests, waits
//! for epoll, and passes the replies to the actors. The actors queue their next requests for the
//! following iteration.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use rustix::event::epoll;
use rustix::time::{ClockId, Timespec, clock_gettime};
use trellis_types::TubeName;
use trellis_wire::beanstalk::Request;

use super::actor::{Actor, ActorContext, TubeRotation};
use super::codec::{CodecOptions, Protocol, new_codec};
use super::connection::Connection;
use super::pacer::Pacer;
use super::tally::Tally;
use super::timing::{Timing, nanos};
use crate::plan::{Mix, Plan};

/// The most bytes read from a socket in one call.
const SCRATCH_BYTES: usize = 64 << 10;
/// The most epoll events handled in one iteration, before the loop checks again for due operations.
const EVENTS_MAX: usize = 256;
/// The timeout for connecting, and for each read during setup.
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);
/// A generous estimate of the time until all NATS servers know of a new stream.
const NATS_PROPAGATION_DELAY: Duration = Duration::from_millis(200);
/// A thread stops after this many failures, because further ones would add no information.
const FAILURES_MAX: u64 = 100;

/// One thread's share of the connections and actors.
#[derive(Debug)]
pub(super) struct DriverThread {
    connections: Vec<Connection>,
    /// For each connection, the index of its actor.
    actor_by_connection: Vec<usize>,
    actors: Vec<Actor>,
    /// `None` in a closed loop.
    pacer: Option<Pacer>,
    timing: Timing,
    tally: Tally,
    epoll: rustix::fd::OwnedFd,
}

impl DriverThread {
    /// Opens the connections of thread number `index`. The tube names include `run_id`, unless
    /// `--tube` or `--rotate-tubes` chooses them.
    pub(super) fn connect(
        plan: &Plan,
        run_id: &str,
        index: usize,
        timing: Timing,
    ) -> anyhow::Result<Self> {
        let load = &plan.load;
        let target = |number: usize| plan.targets[number % plan.targets.len()];
        let body = random_body(load.body_bytes);
        let rotation_tubes: Arc<[TubeName]> = (0..load.rotate_tubes)
            .map(|number| TubeName::parse(format!("roam-{number}").as_bytes()))
            .collect::<Result<_, _>>()?;

        let mut thread = Self {
            connections: Vec::new(),
            actor_by_connection: Vec::new(),
            actors: Vec::new(),
            pacer: load.rate.map(|rate| Pacer::new(rate, index, load.threads)),
            timing,
            tally: Tally::new(),
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
        };
        for number in (index..load.connections).step_by(load.threads) {
            let actor = thread.actors.len();
            let tube_number = if load.mix == Mix::Delivery {
                number
            } else {
                number % load.tubes
            };
            let name = load
                .tube
                .clone()
                .unwrap_or_else(|| format!("bench-{run_id}-{tube_number}"));
            let tube = TubeName::parse(name.as_bytes())?;
            let creates_tube = load.mix == Mix::Delivery || number < load.tubes;
            let add =
                |thread: &mut Self, target_index: usize, setup: &[Request], role_offset: usize| {
                    let options = CodecOptions {
                        connection_id: 2 * number + role_offset,
                        creates_tube,
                        depth: load.depth,
                        batch: load.batch,
                    };
                    thread.add_connection(plan, target(target_index), options, setup, actor)
                };
            let use_tube = Request::Use(tube.clone());
            let watch_only = [
                Request::Watch(tube),
                Request::Ignore(TubeName::parse(b"default")?),
            ];
            let (producer, worker) = match load.mix {
                Mix::Put => (add(&mut thread, number, &[use_tube], 0)?, None),
                Mix::Cycle => {
                    let [watch, ignore] = watch_only;
                    (
                        add(&mut thread, number, &[use_tube, watch, ignore], 0)?,
                        None,
                    )
                }
                Mix::Delivery => {
                    let producer = add(&mut thread, number, &[use_tube], 0)?;
                    (
                        producer,
                        Some(add(&mut thread, number + 1, &watch_only, 1)?),
                    )
                }
            };
            thread.actors.push(Actor::new(
                load.mix,
                producer,
                worker,
                load.depth,
                body.clone(),
                (!rotation_tubes.is_empty())
                    .then(|| TubeRotation::new(Arc::clone(&rotation_tubes), number * 31)),
            ));
        }
        Ok(thread)
    }

    fn add_connection(
        &mut self,
        plan: &Plan,
        target: std::net::SocketAddr,
        options: CodecOptions,
        setup: &[Request],
        actor: usize,
    ) -> anyhow::Result<usize> {
        let protocol = plan.load.protocol;
        let codec = new_codec(protocol, options).context("this protocol needs its own driver")?;
        let connection = Connection::open(target, codec, setup, SETUP_TIMEOUT)?;
        connection.stream.set_nonblocking(true)?;
        if options.creates_tube && protocol == Protocol::Nats {
            // The other NATS servers learn of a new stream a little later. Until then, requests to
            // them get no responder.
            std::thread::sleep(NATS_PROPAGATION_DELAY);
        }
        let index = self.connections.len();
        let data = epoll::EventData::new_u64(index as u64);
        epoll::add(&self.epoll, &connection.stream, data, epoll::EventFlags::IN)?;
        self.connections.push(connection);
        self.actor_by_connection.push(actor);
        Ok(index)
    }

    /// Runs the load until the measured period is over and all operations have finished. It stops
    /// early after too many failures, when all connections have failed, or when no reply arrives
    /// within the timeout.
    pub(super) fn run(mut self) -> anyhow::Result<Tally> {
        let start = Instant::now();
        let mut scratch = vec![0; SCRATCH_BYTES];
        let mut events = Vec::with_capacity(EVENTS_MAX);
        let mut to_flush: Vec<usize> = Vec::new();
        let mut cpu_at_start: Option<Duration> = None;
        let mut cpu_at_end: Option<Duration> = None;
        let mut last_reply = 0;

        self.start_actors(nanos(start.elapsed()));
        to_flush.extend(0..self.connections.len());
        loop {
            let now = nanos(start.elapsed());
            if cpu_at_start.is_none() && now >= self.timing.measure_start {
                cpu_at_start = Some(thread_cpu());
            }
            if cpu_at_end.is_none() && now >= self.timing.measure_end {
                cpu_at_end = Some(thread_cpu());
            }
            self.start_due_operations(now, &mut to_flush);
            self.flush(&mut to_flush)?;

            if now >= self.timing.measure_end && self.actors.iter().all(|actor| self.is_done(actor))
            {
                break;
            }
            if self.tally.failed >= FAILURES_MAX
                || self.connections.iter().all(|connection| connection.failed)
            {
                break;
            }
            if now.saturating_sub(last_reply) > self.timing.timeout {
                self.fail_unfinished();
                break;
            }

            events.clear();
            let timeout = self.poll_timeout(now);
            match epoll::wait(
                &self.epoll,
                rustix::buffer::spare_capacity(&mut events),
                Some(&timeout),
            ) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            for event in &events {
                let index = usize::try_from(event.data.u64())?;
                let now = nanos(start.elapsed());
                if self.read_replies(index, now, &mut scratch) {
                    last_reply = now;
                }
                to_flush.push(index);
                let actor = &self.actors[self.actor_by_connection[index]];
                to_flush.push(actor.producer);
                to_flush.extend(actor.worker);
            }
        }
        let (cpu_start, cpu_end) = (
            cpu_at_start.unwrap_or_default(),
            cpu_at_end.unwrap_or_else(thread_cpu),
        );
        self.tally.cpu = cpu_end.saturating_sub(cpu_start);
        Ok(self.tally)
    }

    fn actor_context<'a>(
        connections: &'a mut [Connection],
        tally: &'a mut Tally,
        timing: Timing,
        now: u64,
        open_loop: bool,
    ) -> ActorContext<'a> {
        ActorContext {
            connections,
            tally,
            now,
            measure_start: timing.measure_start,
            measure_end: timing.measure_end,
            open_loop,
        }
    }

    fn start_actors(&mut self, now: u64) {
        let open_loop = self.pacer.is_some();
        let mut context = Self::actor_context(
            &mut self.connections,
            &mut self.tally,
            self.timing,
            now,
            open_loop,
        );
        for actor in &mut self.actors {
            actor.start_worker(&mut context);
            if !open_loop {
                actor.fill_pipeline(&mut context);
            }
        }
    }

    fn start_due_operations(&mut self, now: u64, to_flush: &mut Vec<usize>) {
        let Some(pacer) = &mut self.pacer else { return };
        let cutoff = now.min(self.timing.measure_end.saturating_sub(1));
        let mut context = Self::actor_context(
            &mut self.connections,
            &mut self.tally,
            self.timing,
            now,
            true,
        );
        while pacer.next_due() <= cutoff {
            let (number, due) = pacer.advance();
            let actor = (number % self.actors.len() as u64) as usize;
            self.actors[actor].on_due(due, &mut context);
            to_flush.push(self.actors[actor].producer);
        }
    }

    /// Returns true if the actor is idle or one of its connections has failed.
    fn is_done(&self, actor: &Actor) -> bool {
        let has_failed = |index: usize| self.connections[index].failed;
        actor.is_idle() || has_failed(actor.producer) || actor.worker.is_some_and(has_failed)
    }

    /// Returns how long epoll may wait: until the next operation is due or the measured period
    /// ends, and at most 100 ms.
    fn poll_timeout(&self, now: u64) -> Timespec {
        let mut wake_at = now + 100_000_000;
        if now < self.timing.measure_end {
            wake_at = wake_at.min(self.timing.measure_end);
            if let Some(pacer) = &self.pacer {
                wake_at = wake_at.min(pacer.next_due());
            }
        }
        let nanos = wake_at.saturating_sub(now);
        Timespec {
            tv_sec: (nanos / 1_000_000_000) as i64,
            tv_nsec: (nanos % 1_000_000_000) as i64,
        }
    }

    /// Reads from a connection once, and passes each complete reply to its actor. Returns true if
    /// there was a reply.
    fn read_replies(&mut self, index: usize, now: u64, scratch: &mut [u8]) -> bool {
        let actor = &mut self.actors[self.actor_by_connection[index]];
        if self.connections[index].failed {
            return false;
        }
        if let Err(error) = self.connections[index].read(scratch) {
            self.fail_connection(index, &error.to_string());
            return false;
        }
        let open_loop = self.pacer.is_some();
        let mut context = Self::actor_context(
            &mut self.connections,
            &mut self.tally,
            self.timing,
            now,
            open_loop,
        );
        let mut got_reply = false;
        loop {
            match context.connections[index].next_reply() {
                Ok(Some(reply)) => match context.connections[index].pending.pop_front() {
                    Some(pending) => actor.on_reply(&reply, pending, &mut context),
                    None => context
                        .tally
                        .record_failure(|| format!("{reply:?} came without a request")),
                },
                Ok(None) => break,
                Err(decode_error) => {
                    self.fail_connection(index, &format!("{decode_error:#}"));
                    return got_reply;
                }
            }
            got_reply = true;
        }
        got_reply
    }

    fn flush(&mut self, to_flush: &mut Vec<usize>) -> anyhow::Result<()> {
        for index in to_flush.drain(..) {
            let connection = &mut self.connections[index];
            if connection.failed || connection.out.is_empty() {
                continue;
            }
            let was_blocked = connection.write_blocked;
            if let Err(error) = connection.flush() {
                self.fail_connection(index, &error.to_string());
            } else if was_blocked != connection.write_blocked {
                let mut flags = epoll::EventFlags::IN;
                flags.set(epoll::EventFlags::OUT, connection.write_blocked);
                let data = epoll::EventData::new_u64(index as u64);
                epoll::modify(&self.epoll, &connection.stream, data, flags)?;
            }
        }
        Ok(())
    }

    /// Marks a connection as failed. It records a failure for each pending request, or one if there
    /// is none.
    fn fail_connection(&mut self, index: usize, reason: &str) {
        let connection = &mut self.connections[index];
        connection.failed = true;
        let (target, unanswered) = (connection.target, connection.pending.len().max(1));
        // The socket stays open until the run ends, but it must no longer wake the loop.
        let _ = epoll::delete(&self.epoll, &connection.stream);
        for _ in 0..unanswered {
            self.tally.record_failure(|| format!("{target}: {reason}"));
        }
    }

    fn fail_unfinished(&mut self) {
        let seconds = self.timing.timeout / 1_000_000_000;
        let unfinished: usize = self.actors.iter().map(Actor::unfinished).sum();
        for _ in 0..unfinished.max(1) {
            self.tally.record_failure(|| {
                format!(
                    "no reply came for {seconds} s while {unfinished} operations were in flight"
                )
            });
        }
    }
}

/// Returns the CPU time that the calling thread has used.
pub(super) fn thread_cpu() -> Duration {
    let used = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(
        used.tv_sec.unsigned_abs(),
        u32::try_from(used.tv_nsec).unwrap_or(0),
    )
}

/// Returns pseudorandom, and therefore incompressible, bytes. The seed is fixed, so every run gets
/// the same body.
pub(crate) fn random_body(bytes: usize) -> Bytes {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut body = Vec::with_capacity(bytes + 8);
    while body.len() < bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        body.extend_from_slice(&state.to_le_bytes());
    }
    body.truncate(bytes);
    body.into()
}

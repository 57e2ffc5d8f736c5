//! The behavior of one simulated client: which request it sends next, and which latencies it
//! records.
//!
//! An [`Actor`] does no I/O. It queues requests on its connections, and its thread writes them and
//! passes the replies back. All times are nanoseconds since the thread started.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use trellis_types::{Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::connection::{Connection, PendingRequest};
use super::tally::{Step, Tally};
use crate::plan::Mix;

/// The priority of all jobs.
const PRIORITY: Priority = Priority(1024);
/// Long enough that no reservation expires during a run, which would deliver a job twice.
const TTR: Seconds = Seconds(600);
/// Much longer than the default `--timeout`, so that a lost job shows up as a missing reply.
const RESERVE_TIMEOUT: Seconds = Seconds(600);

/// One client, or with [`Mix::Delivery`] a producer and its worker.
#[derive(Debug)]
pub(super) struct Actor {
    mix: Mix,
    /// The index of the connection that puts jobs. With [`Mix::Cycle`] it also reserves and deletes
    /// them.
    pub(super) producer: usize,
    /// The index of the connection that reserves and deletes jobs with [`Mix::Delivery`].
    pub(super) worker: Option<usize>,
    /// The most operations that may be in flight.
    depth: usize,
    body: Bytes,
    rotation: Option<TubeRotation>,
    in_flight: usize,
    /// In an open loop, the due times of the operations that wait because `depth` operations are in
    /// flight.
    backlog: VecDeque<u64>,
    /// The start times of the puts whose jobs have not reached the worker, oldest first. Jobs are
    /// delivered in this order.
    undelivered_puts: VecDeque<u64>,
    /// Counted only with [`Mix::Delivery`], as is `jobs_deleted`.
    puts_acknowledged: u64,
    jobs_deleted: u64,
    operations_started: u64,
}

/// The tubes of `--rotate-tubes`. The actor switches to another one before each put.
#[derive(Clone, Debug)]
pub(super) struct TubeRotation {
    tubes: Arc<[TubeName]>,
    position: usize,
}

impl TubeRotation {
    /// Starts the rotation at `position`. `tubes` must not be empty.
    pub(super) fn new(tubes: Arc<[TubeName]>, position: usize) -> Self {
        Self { tubes, position }
    }

    fn next(&mut self) -> TubeName {
        // The stride is prime, so the rotation visits every tube unless their number is a multiple
        // of it.
        self.position = (self.position + 7_919) % self.tubes.len();
        self.tubes[self.position].clone()
    }
}

/// The parts of its thread's state that an actor uses while it handles an event.
pub(super) struct ActorContext<'a> {
    pub(super) connections: &'a mut [Connection],
    pub(super) tally: &'a mut Tally,
    /// Nanoseconds since the thread started, like `measure_start` and `measure_end`.
    pub(super) now: u64,
    pub(super) measure_start: u64,
    pub(super) measure_end: u64,
    /// In an open loop, a latency is recorded if its operation was due in the measured period. In a
    /// closed loop, it is recorded if its step ends in that period.
    pub(super) open_loop: bool,
}

impl ActorContext<'_> {
    fn is_measured(&self, operation_start: u64) -> bool {
        if self.open_loop {
            (self.measure_start..self.measure_end).contains(&operation_start)
        } else {
            self.is_in_period()
        }
    }

    /// Whether the measurement period is in progress. Without a fixed request rate (`open_loop`),
    /// the period is extended until this thread has completed an operation, so that a short run on
    /// a slow machine still has a result.
    fn is_in_period(&self) -> bool {
        let is_extended = !self.open_loop && self.tally.operations == 0;
        self.now >= self.measure_start && (self.now < self.measure_end || is_extended)
    }

    fn record(&mut self, step: Step, step_start: u64, operation_start: u64) {
        if self.is_measured(operation_start) {
            self.tally.record(step, self.now.saturating_sub(step_start));
        }
    }

    fn count_operation(&mut self) {
        if self.is_in_period() {
            self.tally.operations += 1;
            self.tally.overtime = Duration::from_nanos(self.now.saturating_sub(self.measure_end));
        }
    }
}

impl Actor {
    pub(super) fn new(
        mix: Mix,
        producer: usize,
        worker: Option<usize>,
        depth: usize,
        body: Bytes,
        rotation: Option<TubeRotation>,
    ) -> Self {
        Self {
            mix,
            producer,
            worker,
            depth,
            body,
            rotation,
            in_flight: 0,
            backlog: VecDeque::new(),
            undelivered_puts: VecDeque::new(),
            puts_acknowledged: 0,
            jobs_deleted: 0,
            operations_started: 0,
        }
    }

    /// Sends the worker's first reserve, if the actor has a worker, so that the first job finds it
    /// waiting.
    pub(super) fn start_worker(&mut self, context: &mut ActorContext<'_>) {
        if let Some(worker) = self.worker {
            let pending = PendingRequest {
                step: Step::Delivery,
                step_start: context.now,
                operation_start: context.now,
            };
            context.connections[worker].send(&Request::Reserve, pending);
        }
    }

    /// Starts operations until `depth` are in flight. Only a closed loop calls this.
    pub(super) fn fill_pipeline(&mut self, context: &mut ActorContext<'_>) {
        while self.in_flight < self.depth {
            self.start_operation(context.now, context);
        }
    }

    /// Starts an open-loop operation that became due at `due`, or adds it to the backlog if `depth`
    /// operations are in flight.
    pub(super) fn on_due(&mut self, due: u64, context: &mut ActorContext<'_>) {
        if self.in_flight < self.depth {
            self.start_operation(due, context);
        } else {
            self.backlog.push_back(due);
        }
    }

    /// Returns true if no operation is in flight or in the backlog.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.backlog.is_empty()
    }

    /// Returns the number of operations in flight or in the backlog.
    pub(super) fn unfinished(&self) -> usize {
        self.in_flight + self.backlog.len()
    }

    fn start_operation(&mut self, start: u64, context: &mut ActorContext<'_>) {
        self.in_flight += 1;
        self.operations_started += 1;
        if let Some(rotation) = &mut self.rotation {
            let pending = PendingRequest {
                step: Step::Use,
                step_start: start,
                operation_start: start,
            };
            context.connections[self.producer].send(&Request::Use(rotation.next()), pending);
        }
        let put = Request::Put {
            priority: PRIORITY,
            delay: Seconds(0),
            ttr: TTR,
            body: self.body.clone(),
        };
        context.connections[self.producer].send(
            &put,
            PendingRequest {
                step: Step::Put,
                step_start: start,
                operation_start: start,
            },
        );
        if self.worker.is_some() {
            self.undelivered_puts.push_back(start);
        }
    }

    /// Ends an operation, whether it succeeded or failed. An open loop then starts the oldest one
    /// in the backlog, and a closed loop starts a new one unless the measured period is over.
    fn finish_operation(&mut self, context: &mut ActorContext<'_>) {
        self.in_flight -= 1;
        if context.open_loop {
            if let Some(due) = self.backlog.pop_front() {
                self.start_operation(due, context);
            }
        } else if context.now < context.measure_end {
            self.start_operation(context.now, context);
        }
    }

    /// Handles the reply to `pending`, and sends the operation's next request if there is one.
    pub(super) fn on_reply(
        &mut self,
        reply: &Reply,
        pending: PendingRequest,
        context: &mut ActorContext<'_>,
    ) {
        let PendingRequest {
            step,
            step_start,
            operation_start,
        } = pending;
        match (step, reply) {
            (Step::Use, Reply::Using(_)) => context.record(Step::Use, step_start, operation_start),
            (Step::Put, Reply::Inserted(_)) => {
                context.record(Step::Put, step_start, operation_start);
                match self.mix {
                    Mix::Put => {
                        context.count_operation();
                        self.finish_operation(context);
                    }
                    Mix::Cycle => {
                        let pending = PendingRequest {
                            step: Step::Reserve,
                            step_start: context.now,
                            operation_start,
                        };
                        let reserve = Request::ReserveWithTimeout(RESERVE_TIMEOUT);
                        context.connections[self.producer].send(&reserve, pending);
                    }
                    Mix::Delivery => {
                        self.puts_acknowledged += 1;
                        self.finish_if_delivered(context);
                    }
                }
            }
            (Step::Reserve, Reply::Reserved { job, .. }) => {
                context.record(Step::Reserve, step_start, operation_start);
                let pending = PendingRequest {
                    step: Step::Delete,
                    step_start: context.now,
                    operation_start,
                };
                context.connections[self.producer].send(&Request::Delete(*job), pending);
            }
            (Step::Delivery, Reply::Reserved { job, .. }) => {
                let (Some(worker), Some(put_start)) =
                    (self.worker, self.undelivered_puts.pop_front())
                else {
                    return context.tally.record_failure(|| {
                        format!(
                            "job {} was delivered, but this client did not put it",
                            job.0
                        )
                    });
                };
                context.record(Step::Delivery, put_start, put_start);
                // Pipeline the next reserve after the delete, so that the next put finds the worker
                // waiting.
                let pending = |step| PendingRequest {
                    step,
                    step_start: context.now,
                    operation_start: put_start,
                };
                let (delete, reserve) = (pending(Step::Delete), pending(Step::Delivery));
                context.connections[worker].send(&Request::Delete(*job), delete);
                context.connections[worker].send(&Request::Reserve, reserve);
            }
            (Step::Delete, Reply::Deleted) => {
                context.record(Step::Delete, step_start, operation_start);
                if self.worker.is_some() {
                    self.jobs_deleted += 1;
                    self.finish_if_delivered(context);
                } else {
                    context.record(Step::Cycle, operation_start, operation_start);
                    context.count_operation();
                    self.finish_operation(context);
                }
            }
            (step, other) => {
                let name = step.name();
                context
                    .tally
                    .record_failure(|| format!("{name} was answered with {other:?}"));
                if step == Step::Use {
                    return;
                }
                // Only an actor without a worker continues. After a failure, a producer and its
                // worker could no longer match deliveries to puts.
                if self.worker.is_none() {
                    self.finish_operation(context);
                }
            }
        }
    }

    /// Finishes a delivery operation once both the producer's put and the worker's delete are
    /// acknowledged. The two replies can arrive in either order.
    fn finish_if_delivered(&mut self, context: &mut ActorContext<'_>) {
        if self.puts_acknowledged.min(self.jobs_deleted) + self.in_flight as u64
            > self.operations_started
        {
            context.count_operation();
            self.finish_operation(context);
        }
    }
}

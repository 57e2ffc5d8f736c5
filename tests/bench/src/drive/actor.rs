use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use trellis_types::{Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::connection::{Connection, PendingRequest};
use super::tally::{Step, Tally};
use crate::plan::Mix;

/// Everybody's jobs are alike. The time to run is long, so that none is delivered twice.
const PRIORITY: Priority = Priority(1024);
const TTR: Seconds = Seconds(600);
/// Longer than any patience: a reserve that waits so long has found out that a job is lost.
const RESERVE_TIMEOUT: Seconds = Seconds(600);

/// One client, or a producer with its worker: what it has under way, and what it does next.
#[derive(Debug)]
pub(super) struct Actor {
    mix: Mix,
    /// Where it puts (and, in a cycle, reserves).
    pub(super) producer: usize,
    /// Where its jobs are delivered, with [`Mix::Delivery`].
    pub(super) worker: Option<usize>,
    depth: usize,
    body: Bytes,
    rotation: Option<TubeRotation>,
    in_flight: usize,
    /// In an open loop: due, and not sent since `depth` operations are under way.
    backlog: VecDeque<u64>,
    /// When the puts that were not yet delivered began; delivered in this order.
    undelivered_puts: VecDeque<u64>,
    puts_acknowledged: u64,
    jobs_deleted: u64,
    operations_started: u64,
}

/// The tubes that an actor goes through.
#[derive(Clone, Debug)]
pub(super) struct TubeRotation {
    tubes: Arc<[TubeName]>,
    position: usize,
}

impl TubeRotation {
    /// Begins at place `at` of some tubes, at least one.
    pub(super) fn new(tubes: Arc<[TubeName]>, position: usize) -> Self {
        Self { tubes, position }
    }

    fn next(&mut self) -> TubeName {
        // A step that meets all of them, since it has no divisor in common with a round number.
        self.position = (self.position + 7_919) % self.tubes.len();
        self.tubes[self.position].clone()
    }
}

/// What an actor may see and change while it acts.
pub(super) struct ActorContext<'a> {
    pub(super) connections: &'a mut [Connection],
    pub(super) tally: &'a mut Tally,
    /// Nanoseconds.
    pub(super) now: u64,
    pub(super) measure_start: u64,
    pub(super) measure_end: u64,
    /// In an open loop an operation counts by when it was due, else by when it ended.
    pub(super) open_loop: bool,
}

impl ActorContext<'_> {
    fn is_measured(&self, operation_start: u64) -> bool {
        let time = if self.open_loop {
            operation_start
        } else {
            self.now
        };
        (self.measure_start..self.measure_end).contains(&time)
    }

    fn record(&mut self, step: Step, step_start: u64, operation_start: u64) {
        if self.is_measured(operation_start) {
            self.tally.record(step, self.now.saturating_sub(step_start));
        }
    }

    fn count_operation(&mut self) {
        if (self.measure_start..self.measure_end).contains(&self.now) {
            self.tally.operations += 1;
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

    /// A worker waits before the first job comes.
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

    /// Closed loop: as many operations as may be under way.
    pub(super) fn fill_pipeline(&mut self, context: &mut ActorContext<'_>) {
        while self.in_flight < self.depth {
            self.start_operation(context.now, context);
        }
    }

    /// Open loop: an operation is due, or was a moment ago.
    pub(super) fn on_due(&mut self, due: u64, context: &mut ActorContext<'_>) {
        if self.in_flight < self.depth {
            self.start_operation(due, context);
        } else {
            self.backlog.push_back(due);
        }
    }

    /// True if every operation that was begun has ended.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.backlog.is_empty()
    }

    /// Operations that were begun or due and have not ended.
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

    /// An operation has ended, well or not; the next one begins if it may.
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

    /// Takes the reply that was awaited as `expected`.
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
                        format!("job {} was delivered and never put here", job.0)
                    });
                };
                context.record(Step::Delivery, put_start, put_start);
                // It waits for the next one at once, so that the next put finds it waiting.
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
                // A pair whose put or delivery failed can't tell which job comes next; it stops.
                if self.worker.is_none() {
                    self.finish_operation(context);
                }
            }
        }
    }

    /// With a worker, an operation has ended when both sides have their answer.
    fn finish_if_delivered(&mut self, context: &mut ActorContext<'_>) {
        if self.puts_acknowledged.min(self.jobs_deleted) + self.in_flight as u64
            > self.operations_started
        {
            context.count_operation();
            self.finish_operation(context);
        }
    }
}

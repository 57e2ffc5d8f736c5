//! The linearizability search of Wing and Gong, with Lowe's cache of visited configurations.
//!
//! The search is depth-first. It *places* one step after another into a sequential order, applies
//! each to the model, and backtracks when no step fits. A step may be placed next if no other
//! pending step returned before it was invoked. Candidates are tried in order of invocation, each
//! with every outcome that the model allows.
//!
//! A *configuration* is the set of placed steps together with the model's state. Each is explored
//! only once, and is identified by a 128-bit hash.
//!
//! A step with an unknown outcome is *optional*: the order may omit it. Unless it is marked
//! [`Step::try_first`], it is tried only after the completed candidates, and only if it can affect
//! them.

use std::collections::HashSet;

use crate::{
    history::Nanos,
    model::{ModelOp, TimeWindow, Tube, Undo},
};

/// An operation, reduced to its time interval and its effect on the model.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    /// The index in `Run::ops`, or `None` for a step that stands for a node's final state.
    pub(crate) op: Option<usize>,
    pub(crate) from: Nanos,
    /// The time of the reply, or `Nanos::MAX` for an optional step.
    pub(crate) to: Nanos,
    pub(crate) model_op: ModelOp,
    /// Marks an optional step that probably took effect. The search tries to place it as early as
    /// possible.
    pub(crate) try_first: bool,
}

#[derive(Debug)]
pub(crate) enum SearchResult {
    /// A valid order, as indexes into the steps.
    Order(Vec<usize>),
    /// The search ended without finding a valid order.
    NoOrder(DeadEnd),
    /// The search used up its budget, so the result is unknown.
    OutOfBudget,
}

/// The deepest point that a failed search reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeadEnd {
    /// The step that had to be placed before the search could advance in time.
    pub(crate) step: usize,
    /// The jobs of the candidate steps at that point, and the jobs that conflicted with them.
    pub(crate) suspects: Vec<usize>,
}

/// A doubly linked list of the calls and returns of the steps that are not placed yet, in order of
/// time. It omits optional steps.
struct PendingSteps {
    next: Vec<usize>,
    prev: Vec<usize>,
    /// The position in `entries` of each step's call. `return_entry` has that of its return.
    call_entry: Vec<usize>,
    return_entry: Vec<usize>,
    /// Each entry holds a step's index and whether it is the return. The entry at [`HEAD`] is a
    /// sentinel.
    entries: Vec<(usize, bool)>,
    /// The number of steps in the list.
    len: usize,
}

const HEAD: usize = 0;

impl PendingSteps {
    fn new(steps: &[Step]) -> Self {
        let mut times = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            if step.to != Nanos::MAX {
                // A call sorts before a return with the same timestamp, because the two operations
                // may have overlapped.
                times.push((step.from, false, index));
                times.push((step.to, true, index));
            }
        }
        times.sort_unstable();
        let count = times.len() + 1;
        let mut pending = Self {
            next: (1..=count).collect(),
            prev: (0..=count).map(|index| index.saturating_sub(1)).collect(),
            call_entry: vec![0; steps.len()],
            return_entry: vec![0; steps.len()],
            entries: vec![(usize::MAX, false)],
            len: times.len() / 2,
        };
        for (index, (_, is_return, step)) in (1..).zip(times) {
            pending.entries.push((step, is_return));
            if is_return {
                pending.return_entry[step] = index;
            } else {
                pending.call_entry[step] = index;
            }
        }
        pending
    }

    fn entry(&self, index: usize) -> Option<(usize, bool)> {
        self.entries.get(index).copied()
    }

    /// Unlinks the call and the return of `step`.
    fn lift(&mut self, step: usize) {
        for index in [self.call_entry[step], self.return_entry[step]] {
            let (prev, next) = (self.prev[index], self.next[index]);
            self.next[prev] = next;
            if next < self.prev.len() {
                self.prev[next] = prev;
            }
        }
        self.len -= 1;
    }

    /// Reverses the latest [`Self::lift`], which must have been of `step`.
    fn unlift(&mut self, step: usize) {
        for index in [self.return_entry[step], self.call_entry[step]] {
            let (prev, next) = (self.prev[index], self.next[index]);
            self.next[prev] = index;
            if next < self.prev.len() {
                self.prev[next] = index;
            }
        }
        self.len += 1;
    }

    /// Returns the pending step with the earliest return. It must be placed before any step that
    /// was invoked later than that.
    fn first_to_return(&self) -> Option<usize> {
        let mut index = self.next[HEAD];
        loop {
            match self.entry(index)? {
                (step, true) => return Some(step),
                _ => index = self.next[index],
            }
        }
    }
}

/// One level of the depth-first search: the candidates for the next position, and how many have
/// been tried.
struct Frame {
    /// The latest invocation among the placed steps that are not optional. The next step cannot
    /// take effect before it.
    earliest: Nanos,
    /// The return time of `due_step`. The next step cannot take effect after it.
    latest: Nanos,
    /// The pending step with the earliest return.
    due_step: usize,
    /// The optional steps to try before all other candidates.
    try_first: Vec<usize>,
    try_first_index: usize,
    /// The entry of [`PendingSteps`] whose step is being tried.
    cursor: usize,
    /// The next outcome to try for the current candidate.
    outcome_index: usize,
    /// The optional steps to try last. It is computed once the other candidates are exhausted.
    optional: Option<Vec<usize>>,
    optional_index: usize,
    /// The jobs of the completed candidates, and the jobs that conflicted with them. They select
    /// the optional steps.
    relevant_jobs: Vec<usize>,
    /// The jobs known to prevent `due_step`, or a deeper step, from being placed. Backjumping uses
    /// them.
    conflicts: Option<Vec<usize>>,
    /// Whether the result of a candidate can depend on any job of the tube.
    all_jobs_relevant: bool,
    /// Whether a candidate is a bury. Optional buries of other jobs then matter too, because they
    /// determine the order of buried jobs.
    has_bury: bool,
}

/// A step on the search stack, with what is needed to undo it.
struct PlacedStep {
    step: usize,
    undo_timers: Undo,
    undo_step: Undo,
    previous_set_hash: u128,
    /// The jobs that the step names or changed.
    jobs: Vec<usize>,
    frame: Frame,
}

struct Search<'s, 't> {
    tube: &'s mut Tube<'t>,
    steps: &'s [Step],
    pending: PendingSteps,
    is_placed: Vec<bool>,
    /// The optional steps, by job. The last list holds those that name no job.
    optional: Vec<Vec<usize>>,
    /// The optional steps that are marked [`Step::try_first`].
    try_first: Vec<usize>,
    /// The hashes of the configurations reached so far.
    visited: HashSet<u128>,
    /// The hash of the set of placed steps.
    set_hash: u128,
    budget: u64,
    backjump: bool,
}

fn involves(placed: &PlacedStep, jobs: &[usize]) -> bool {
    placed.jobs.iter().any(|job| jobs.contains(job))
}

/// Searches for a valid order of `steps`. `budget` limits the number of attempts to place a step.
///
/// With `backjump`, a dead end backtracks directly to the latest step that involves a conflicting
/// job. That finds most orders sooner but can miss one, so [`SearchResult::NoOrder`] then proves
/// nothing.
pub(crate) fn search(
    tube: &mut Tube<'_>,
    job_count: usize,
    steps: &[Step],
    budget: u64,
    backjump: bool,
) -> SearchResult {
    let mut optional = vec![Vec::new(); job_count + 1];
    for (index, step) in steps.iter().enumerate() {
        if step.to == Nanos::MAX {
            optional[step.model_op.job().unwrap_or(job_count)].push(index);
        }
    }
    let mut search = Search {
        tube,
        steps,
        pending: PendingSteps::new(steps),
        is_placed: vec![false; steps.len()],
        optional,
        try_first: (0..steps.len())
            .filter(|step| steps[*step].try_first)
            .collect(),
        visited: HashSet::new(),
        set_hash: 0,
        budget,
        backjump,
    };
    search.run()
}

impl Search<'_, '_> {
    fn run(&mut self) -> SearchResult {
        let mut placed: Vec<PlacedStep> = Vec::new();
        let mut dead_end = DeadEnd::default();
        let mut deepest = 0;
        let Some(mut frame) = self.new_frame(0) else {
            return SearchResult::Order(Vec::new());
        };
        loop {
            if self.budget == 0 {
                self.rewind(placed);
                return SearchResult::OutOfBudget;
            }
            if let Some((step, undo_timers, undo_step, jobs)) = self.advance(&mut frame) {
                let earliest = match self.steps[step].to {
                    Nanos::MAX => frame.earliest,
                    _ => frame.earliest.max(self.steps[step].from),
                };
                placed.push(PlacedStep {
                    step,
                    undo_timers,
                    undo_step,
                    previous_set_hash: self.set_hash,
                    jobs,
                    frame,
                });
                self.set_hash ^= step_hash(step);
                self.is_placed[step] = true;
                if self.steps[step].to != Nanos::MAX {
                    self.pending.lift(step);
                }
                match self.new_frame(earliest) {
                    Some(next) => frame = next,
                    None => {
                        let order = placed.iter().map(|placed| placed.step).collect();
                        self.rewind(placed);
                        return SearchResult::Order(order);
                    }
                }
                continue;
            }
            let depth = self.steps.len() - self.pending.len;
            if depth >= deepest {
                deepest = depth;
                dead_end = DeadEnd {
                    step: frame.due_step,
                    suspects: frame.relevant_jobs.clone(),
                };
            }
            let conflicts = frame.conflicts.take().filter(|_| self.backjump);
            let mut last = placed.pop();
            if let Some(conflicts) = &conflicts {
                // Backjump over the steps that involve none of the conflicting jobs, since
                // reordering them is unlikely to help.
                while let Some(unrelated) = last.take_if(|last| !involves(last, conflicts)) {
                    self.undo(unrelated);
                    last = placed.pop();
                }
            }
            match last {
                Some(last) => {
                    frame = self.undo(last);
                    if let Some(conflicts) = conflicts {
                        frame.conflicts.get_or_insert_default().extend(conflicts);
                    }
                }
                None => return SearchResult::NoOrder(dead_end),
            }
        }
    }

    fn rewind(&mut self, mut placed: Vec<PlacedStep>) {
        while let Some(last) = placed.pop() {
            self.undo(last);
        }
    }

    fn undo(&mut self, last: PlacedStep) -> Frame {
        self.tube.undo(last.undo_step);
        self.tube.undo(last.undo_timers);
        self.is_placed[last.step] = false;
        self.set_hash = last.previous_set_hash;
        if self.steps[last.step].to != Nanos::MAX {
            self.pending.unlift(last.step);
        }
        last.frame
    }

    /// Returns `None` if only optional steps remain, which means that the order is complete.
    fn new_frame(&self, earliest: Nanos) -> Option<Frame> {
        let due_step = self.pending.first_to_return()?;
        Some(Frame {
            earliest,
            latest: self.steps[due_step].to,
            due_step,
            try_first: self
                .try_first
                .iter()
                .copied()
                .filter(|step| {
                    !self.is_placed[*step] && self.steps[*step].from <= self.steps[due_step].to
                })
                .collect(),
            try_first_index: 0,
            cursor: self.pending.next[HEAD],
            outcome_index: 0,
            optional: None,
            optional_index: 0,
            relevant_jobs: Vec::new(),
            conflicts: None,
            all_jobs_relevant: false,
            has_bury: false,
        })
    }

    /// Applies the frame's next candidate that leads to an unvisited configuration. Returns its
    /// index, the undo records of the timers and of the step, and the jobs involved.
    fn advance(&mut self, frame: &mut Frame) -> Option<(usize, Undo, Undo, Vec<usize>)> {
        loop {
            let preferred = frame.try_first.get(frame.try_first_index).copied();
            let step = match &frame.optional {
                _ if preferred.is_some() => preferred.unwrap_or_default(),
                None => match self.pending.entry(frame.cursor) {
                    Some((step, false)) => step,
                    _ => {
                        frame.optional = Some(self.relevant_optional_steps(frame));
                        frame.outcome_index = 0;
                        continue;
                    }
                },
                Some(list) => *list.get(frame.optional_index)?,
            };
            if let Some((undo_timers, undo_step, jobs)) = self.place(step, frame) {
                return Some((step, undo_timers, undo_step, jobs));
            }
            frame.outcome_index = 0;
            if preferred.is_some() {
                frame.try_first_index += 1;
            } else if frame.optional.is_none() {
                frame.cursor = self.pending.next[frame.cursor];
            } else {
                frame.optional_index += 1;
            }
        }
    }

    /// Applies expired timers, and then the next outcome of `step` that leads to an unvisited
    /// configuration. If there is none, it leaves the model unchanged.
    fn place(&mut self, step: usize, frame: &mut Frame) -> Option<(Undo, Undo, Vec<usize>)> {
        self.budget = self.budget.saturating_sub(1);
        let Step {
            from, to, model_op, ..
        } = &self.steps[step];
        let now = frame.earliest.max(*from);
        let window = TimeWindow {
            // An optional step is placed where a later step needs it, but it may have taken effect
            // at any time since its invocation.
            from: if *to == Nanos::MAX { *from } else { now },
            to: frame.latest,
            op_interval: (*from, *to),
        };
        let timers = self.tube.expired_timers(now);
        let timers = self.tube.apply(&timers);
        let outcomes = self.tube.outcomes(model_op, window);
        if frame.outcome_index == 0 && frame.optional.is_none() && *to != Nanos::MAX {
            frame.relevant_jobs.extend(model_op.job());
            frame.all_jobs_relevant |= model_op.depends_on_all_jobs();
            frame.has_bury |= matches!(model_op, ModelOp::Bury { .. });
            if let Err(conflicting) = &outcomes {
                frame.relevant_jobs.extend(conflicting);
            }
        }
        if step == frame.due_step
            && let Err(conflicting) = &outcomes
        {
            let own_job = model_op.job().into_iter();
            frame
                .conflicts
                .get_or_insert_default()
                .extend(own_job.chain(conflicting.iter().copied()));
        }
        let outcomes = outcomes.unwrap_or_default();
        while let Some(outcome) = outcomes.get(frame.outcome_index) {
            frame.outcome_index += 1;
            let undo_step = self.tube.apply(outcome);
            if self
                .visited
                .insert(self.set_hash ^ step_hash(step) ^ self.tube.hash())
            {
                let jobs = outcome.jobs().chain(model_op.job()).collect();
                return Some((timers, undo_step, jobs));
            }
            self.tube.undo(undo_step);
        }
        self.tube.undo(timers);
        None
    }

    /// Returns the optional steps that are not placed yet, were invoked in time, and can affect the
    /// frame's candidates.
    fn relevant_optional_steps(&self, frame: &mut Frame) -> Vec<usize> {
        frame.relevant_jobs.sort_unstable();
        frame.relevant_jobs.dedup();
        let tube_list = self.optional.len() - 1;
        let lists: Vec<usize> = if frame.all_jobs_relevant {
            (0..=tube_list).collect()
        } else {
            frame
                .relevant_jobs
                .iter()
                .copied()
                .chain([tube_list])
                .collect()
        };
        let mut steps: Vec<usize> = lists
            .into_iter()
            .flat_map(|job| &self.optional[job])
            .copied()
            .collect();
        if frame.has_bury && !frame.all_jobs_relevant {
            let all = self.optional.iter().flatten().copied();
            let other_buries = all.filter(|step| {
                let Step { model_op, .. } = &self.steps[*step];
                let job = model_op.job();
                matches!(model_op, ModelOp::Bury { .. })
                    && job.is_none_or(|job| !frame.relevant_jobs.contains(&job))
            });
            steps.extend(other_buries);
        }
        steps
            .into_iter()
            .filter(|step| !self.is_placed[*step] && self.steps[*step].from <= frame.latest)
            .filter(|step| !self.is_overtaken(*step))
            .collect()
    }

    /// Whether the next step of the same operation is placed, so that it is too late for this one.
    fn is_overtaken(&self, step: usize) -> bool {
        let next = self.steps.get(step + 1);
        next.is_some_and(|next| next.op == self.steps[step].op) && self.is_placed[step + 1]
    }
}

/// Returns the hash of one step. The hash of a set of steps is the XOR of these.
fn step_hash(step: usize) -> u128 {
    // Each 64-bit half is splitmix64 with a different salt.
    let round = |salt: u64| {
        let mut word = (step as u64)
            .wrapping_add(salt)
            .wrapping_mul(0x9E37_79B9_7F4A_7C15);
        word = (word ^ (word >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        u128::from(word ^ (word >> 31))
    };
    (round(0x51) << 64) | round(0xA7)
}

//! The search of Wing and Gong, with Lowe's memory of configurations: is there an order?
//!
//! Operations are tried in the order of their questions. One may come next if no other that is
//! still to be placed was answered before it was asked. A configuration (which are placed, and the
//! state they lead to) that was tried once is not tried again. Operations without an answer are
//! tried only where one with an answer needs them: they may be left out.

use std::collections::HashSet;

use crate::{
    history::Nanos,
    model::{ModelOp, TimeWindow, Tube, Undo},
};

/// An operation as the search sees it.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    /// Which operation of the run, or none of them (what was left at the end).
    pub(crate) op: Option<usize>,
    pub(crate) from: Nanos,
    /// `Nanos::MAX` if it may be left out.
    pub(crate) to: Nanos,
    pub(crate) model_op: ModelOp,
    /// That it has no answer and must have happened all the same: placed as soon as it can be.
    pub(crate) try_first: bool,
}

/// What the search found.
#[derive(Debug)]
pub(crate) enum SearchResult {
    /// There is an order: this one.
    Order(Vec<usize>),
    /// There is none.
    NoOrder(DeadEnd),
    /// It gave up.
    OutOfBudget,
}

/// How far it came.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeadEnd {
    /// The step that fits nowhere.
    pub(crate) step: usize,
    /// The jobs that stand against it.
    pub(crate) suspects: Vec<usize>,
}

/// Calls and returns of the steps still to be placed, by time, as a linked list.
struct PendingSteps {
    next: Vec<usize>,
    prev: Vec<usize>,
    /// The entry of each step's call and return.
    call_entry: Vec<usize>,
    return_entry: Vec<usize>,
    entries: Vec<(usize, bool)>,
    len: usize,
}

const HEAD: usize = 0;

impl PendingSteps {
    fn new(steps: &[Step]) -> Self {
        let mut times = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            if step.to != Nanos::MAX {
                // A call stands before a return of the same moment: they may have overlapped.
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

    /// The first step that must be placed before time goes on.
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

/// Where the search stands before one more step is placed.
struct Frame {
    earliest: Nanos,
    latest: Nanos,
    due_step: usize,
    /// Steps without an answer that are tried first.
    try_first: Vec<usize>,
    try_first_index: usize,
    /// The entry whose options are being tried.
    cursor: usize,
    outcome_index: usize,
    /// Steps without an answer to be tried here; set when the others are exhausted.
    optional: Option<Vec<usize>>,
    optional_index: usize,
    relevant_jobs: Vec<usize>,
    /// Jobs that stand against what must be placed next, as far as that is known.
    conflicts: Option<Vec<usize>>,
    /// Whether any job of the tube can matter.
    all_jobs_relevant: bool,
    /// Whether a job was to be buried: then it matters which others lie there already.
    has_bury: bool,
}

/// A step that was placed, and how to take it back.
struct PlacedStep {
    step: usize,
    undo_timers: Undo,
    undo_step: Undo,
    previous_set_hash: u128,
    /// The jobs that it changed or looked at.
    jobs: Vec<usize>,
    frame: Frame,
}

struct Search<'s, 't> {
    tube: &'s mut Tube<'t>,
    steps: &'s [Step],
    pending: PendingSteps,
    is_placed: Vec<bool>,
    /// Steps without an answer, by the job that they concern; the last list is of those that
    /// concern the whole tube.
    optional: Vec<Vec<usize>>,
    /// Those of them that must have happened.
    try_first: Vec<usize>,
    visited: HashSet<u128>,
    set_hash: u128,
    budget: u64,
    backjump: bool,
}

/// Whether a step has to do with one of these jobs.
fn involves(placed: &PlacedStep, jobs: &[usize]) -> bool {
    placed.jobs.iter().any(|job| jobs.contains(job))
}

/// Looks for an order. `budget` bounds the configurations that it looks at. With `leaps` it goes back
/// to what concerns the jobs in question, at once: most orders are found sooner, but that it finds
/// none says nothing.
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
                // What has nothing to do with these jobs cannot help.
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

    /// `None` if nothing is left to be placed.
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

    /// Places the next step that leads to something new.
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

    /// The next untried option of one step.
    fn place(&mut self, step: usize, frame: &mut Frame) -> Option<(Undo, Undo, Vec<usize>)> {
        self.budget = self.budget.saturating_sub(1);
        let Step {
            from, to, model_op, ..
        } = &self.steps[step];
        let now = frame.earliest.max(*from);
        let window = TimeWindow {
            // What has no answer is placed where it is needed; it may have happened long before.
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

    /// Steps without an answer that can matter here.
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
            .collect()
    }
}

/// Marks a step in the hash of a set of steps.
fn step_hash(step: usize) -> u128 {
    // Two rounds of splitmix64.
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

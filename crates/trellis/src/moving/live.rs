use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

use trellis_types::{Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    carrier::{Carrier, Stop},
    endpoint::Endpoint,
    job::{Job, Twin},
    notes::Notes,
    report::{jobs, would_move},
    server::{Lost, State},
    source::{Counts, Source, Tube},
    target::Target,
};
use crate::{
    args::ImportArgs,
    exit::{Exit, Failure},
};

/// Between two looks at jobs that workers have reserved.
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// Moves jobs from one running server into another.
///
/// A ready job is reserved, put, and deleted when the put is acknowledged. A delayed or buried one is not reserved, since
/// it would be ready if this process died. If somebody was quicker with the old job its copy is deleted again.
pub(super) fn import(args: &ImportArgs, from: &str) -> Result<(), Failure> {
    let unreachable = |lost: Lost| Failure::new(Exit::Unreachable, lost.to_string());
    let from = Endpoint::new(from, args);
    let mut source = Source::connect(from).map_err(unreachable)?;
    let mut target = Target::connect(Endpoint::new(&args.to, args)).map_err(unreachable)?;
    if are_one_queue(&mut source, &mut target).map_err(unreachable)? {
        let why = format!("{from} and {} are the same server or cluster", args.to);
        return Err(Failure::new(Exit::Usage, why));
    }
    let tubes = source.tubes(&args.tubes).map_err(unreachable)?;
    for name in &args.tubes {
        if !tubes.iter().any(|tube| tube.name == *name) {
            crate::telemetry::say(&format!("{from} has no tube {name}"), None);
        }
    }
    if args.confirm.dry_run {
        let counts = tubes.into_iter().map(|tube| (tube.name, tube.counts));
        would_move(counts.collect(), &[], &[], args.json);
        return Ok(());
    }
    let what = format!("import from {from} to {}", args.to);
    let notes = Notes::open(args.progress.as_deref(), &what, false)?;
    let mut import = Import {
        args,
        from,
        carrier: Carrier::new(notes)?,
        paused: BTreeSet::new(),
    };
    let result = import.run(source, target);
    let left = Source::connect(from).and_then(|mut it| it.tubes(&args.tubes));
    import.carrier.report.left = left.ok().map(|tubes| sum(&tubes));
    import.carrier.tell(result, args.json)
}

/// What is used on one side is there on the other one.
fn are_one_queue(source: &mut Source, target: &mut Target) -> Result<bool, Lost> {
    let name = target.mark()?;
    Ok(!source.tubes(&[name])?.is_empty())
}

struct Import<'a> {
    args: &'a ImportArgs,
    from: Endpoint<'a>,
    carrier: Carrier,
    /// Tubes that were paused in the new place, too: once, so that whoever ends that pause has the last word.
    paused: BTreeSet<TubeName>,
}

impl Import<'_> {
    fn run(&mut self, mut source: Source, mut target: Target) -> Result<(), Failure> {
        loop {
            let lost = match self.work(&mut source, &mut target) {
                Ok(()) => return Ok(()),
                Err(Stop::End(ended)) => return Err(ended),
                Err(Stop::Pause(lost)) => lost,
            };
            // What is reserved there is ready again for workers.
            drop((source, target));
            let (from, to) = (self.from, Endpoint::new(&self.args.to, self.args));
            let connect = || Ok((Source::connect(from)?, Target::connect(to)?));
            (source, target) = self.carrier.connect_again(lost, connect)?;
        }
    }

    /// Goes round the tubes until all are empty.
    fn work(&mut self, source: &mut Source, target: &mut Target) -> Result<(), Stop> {
        self.settle_all(source, target)?;
        let mut waiting_since = None;
        loop {
            let tubes = source.tubes(&self.args.tubes)?;
            let mut counts = sum(&tubes);
            if !target.buries {
                let buried = std::mem::take(&mut counts.buried);
                if counts.all() == 0 && buried > 0 {
                    let why = format!(
                        "cannot move {}: {} does not support reserve-job. Kick or delete them",
                        jobs(buried),
                        self.args.to
                    );
                    return Err(Failure::new(Exit::Failed, why).into());
                }
            }
            if counts.all() == 0 {
                return Ok(());
            }
            let before = self.carrier.report.moved;
            let until = before + counts.all();
            for tube in &tubes {
                self.empty(tube, source, target, until)?;
            }
            if self.carrier.report.moved > before {
                waiting_since = None;
                continue;
            }
            self.carrier.check_asked_to_stop()?;
            let since = *waiting_since.get_or_insert_with(Instant::now);
            if since.elapsed().as_secs() >= self.args.wait {
                if counts.reserved < counts.all() {
                    let why = format!(
                        "{} could not be moved within {} s ({}): a queue's rate, concurrency or per-key limit may be blocking them. Remove the limit, or increase --wait",
                        jobs(counts.all()),
                        self.args.wait,
                        counts.text()
                    );
                    return Err(Failure::new(Exit::Temporary, why).into());
                }
                let why = format!(
                    "{} reserved by workers for {} s: run the import again later, or increase --wait",
                    if counts.all() == 1 {
                        "1 job was".to_owned()
                    } else {
                        format!("{} were", jobs(counts.all()))
                    },
                    self.args.wait
                );
                return Err(Failure::new(Exit::Temporary, why).into());
            }
            let reserved = jobs(counts.all());
            self.carrier
                .progress
                .update(|_| format!("waiting for {reserved} reserved by workers"));
            thread::sleep(LOOK_AGAIN);
        }
    }

    /// Moves as many jobs as the tube had when it was counted: others have their turn, too.
    fn empty(
        &mut self,
        tube: &Tube,
        source: &mut Source,
        target: &mut Target,
        until: u64,
    ) -> Result<(), Stop> {
        let Counts {
            ready,
            delayed,
            buried,
            ..
        } = tube.counts;
        let is_paused = tube.pause_left > Seconds(0);
        if is_paused && tube.counts.all() > 0 && self.paused.insert(tube.name.clone()) {
            target.pause(&tube.name, tube.pause_left)?;
        }
        let buried = if target.buries { buried } else { 0 };
        for (count, state) in [
            (ready, State::Ready),
            (delayed, State::Delayed),
            (buried, State::Buried),
        ] {
            let mut left = count;
            while left > 0 {
                let found = if state == State::Ready && !is_paused {
                    source.take(&tube.name)?
                } else {
                    source.find(&tube.name, state)?
                };
                if found.is_empty() {
                    break;
                }
                left = left.saturating_sub(found.len() as u64);
                self.carry(&found, source, target, until)?;
            }
        }
        Ok(())
    }

    /// Copies jobs, then deletes them where they were.
    fn carry(
        &mut self,
        found: &[Job],
        source: &mut Source,
        target: &mut Target,
        until: u64,
    ) -> Result<(), Stop> {
        let trouble = self.carrier.copy(target, found)?;
        let twins = self.carrier.notes.twins().to_vec();
        let deletes: Vec<_> = twins.iter().map(|twin| Request::Delete(twin.old)).collect();
        let mut replies = Vec::with_capacity(deletes.len());
        let lost = source.server.ask_into(&deletes, &mut replies).err();
        for (twin, reply) in twins.iter().zip(&replies) {
            match reply {
                Reply::Deleted => {
                    self.carrier.notes.settled(twin.old);
                    let left = until.saturating_sub(self.carrier.report.moved + 1);
                    self.carrier.moved(1, left);
                }
                Reply::NotFound => self.take_back(twin, target)?,
                other => return Err(source.server.unexpected("delete", other).into()),
            }
        }
        if let Some(lost) = lost.or(trouble) {
            return Err(lost.into());
        }
        self.carrier.notes.end()?;
        Ok(())
    }

    /// Somebody else has the old job, or has done it: the copy must go.
    fn take_back(&mut self, twin: &Twin, target: &mut Target) -> Result<(), Stop> {
        let notes = &mut self.carrier.notes;
        if target.server.delete(twin.new)? {
            notes.taken_back(twin.old)?;
        } else {
            notes.doubled(twin.old, &twin.tube, Some(twin.new))?;
            notes.settled(twin.old);
        }
        Ok(())
    }

    /// After a connection, or an earlier run, has broken off: sees to it that what was under way is in one place.
    fn settle_all(&mut self, source: &mut Source, target: &mut Target) -> Result<(), Stop> {
        for (old, tube) in self.carrier.notes.tried().to_vec() {
            self.carrier.notes.doubled(old, &tube, None)?;
        }
        for twin in self.carrier.notes.twins().to_vec() {
            self.settle(&twin, source, target)?;
            self.carrier.notes.settled(twin.old);
        }
        self.carrier.notes.end()?;
        Ok(())
    }

    /// A server that has lost its jobs gives their ids to others, so nothing is deleted here that hasn't an equal on the
    /// other side.
    fn settle(
        &mut self,
        twin: &Twin,
        source: &mut Source,
        target: &mut Target,
    ) -> Result<(), Stop> {
        let old = source.server.content(twin.old)?;
        if let Some(priority) = target.waits_for_burial(twin.new)? {
            if old.is_some() {
                target.server.delete(twin.new)?;
                self.carrier.notes.taken_back(twin.old)?;
                return Ok(());
            }
            target.bury([(twin.new, priority)].into_iter())?;
        }
        let new = target.server.content(twin.new)?;
        if old.is_some() && old == new {
            if source.server.delete(twin.old)? {
                self.carrier.moved(1, 0);
                return Ok(());
            }
            return self.take_back(twin, target);
        }
        if old.is_none() {
            self.carrier.moved(1, 0);
        }
        // Done there, or done here: nobody can tell whether only once.
        self.carrier
            .notes
            .doubled(twin.old, &twin.tube, Some(twin.new))?;
        Ok(())
    }
}

fn sum(tubes: &[Tube]) -> Counts {
    let mut all = Counts::default();
    for tube in tubes {
        all += tube.counts;
    }
    all
}

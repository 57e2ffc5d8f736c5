use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use trellis_api::{attributes::SqsMetadata, import::IMPORTED_BYTES_MAX};
use trellis_cli::confirm::accept_loss;
use trellis_types::{
    Seconds, TubeName,
    limits::{MOVED_AT_ONCE_BYTES_MAX, MOVED_AT_ONCE_JOBS_MAX},
};
use trellis_wire::binlog::{Logged, State};

use super::{
    carrier::{Carrier, Stop},
    delays::Delays,
    endpoint::Endpoint,
    job::Job,
    managed::Managed,
    notes::Notes,
    report::jobs,
    restore::Restore,
    source::Counts,
    store::{Bodies, Place, Store, count},
    target::Target,
    target_api, to_backup,
};
use crate::{
    args::ImportArgs,
    exit::{Exit, Failure},
    utc,
};

/// Puts jobs that lie in files into a running server, or into a backup. The files stay as they are.
pub(super) fn import(args: &ImportArgs, path: &Path, mut store: Store) -> Result<(), Failure> {
    for damage in &store.damages {
        crate::telemetry::say(damage, None);
    }
    let damaged = store.damages.join("; ");
    let whole = || match damaged.as_str() {
        "" => Ok(()),
        _ => Err(Failure::new(
            Exit::Damaged,
            format!("some jobs may be missing: {damaged}"),
        )),
    };
    let dry_run = args.confirm.dry_run;
    let has_queues = !args.jobs_only && store.managed.selected(&args.tubes).next().is_some();
    if args.out.is_some() || (dry_run && !has_queues) {
        let lost = store.lost_as_plain(&args.tubes);
        accept_loss(&lost, &args.confirm)?;
        match &args.out {
            Some(out) if !dry_run => to_backup::write(&mut store, out, &lost, args.json)?,
            _ => show(&store, &lost, args.json),
        }
        return whole();
    }
    let to = Endpoint::new(&args.to, args);
    let mut target = match Target::connect(to) {
        Ok(target) => target,
        Err(lost) if dry_run => {
            crate::telemetry::say(&format!("the target was not checked: {lost}"), None);
            show(&store, &[], args.json);
            return whole();
        }
        Err(lost) => return Err(Failure::new(Exit::Unreachable, lost.to_string())),
    };
    let what = format!("import from {} to {}", path.display(), args.to);
    let earlier = Notes::peek(args.progress.as_deref(), &what)?;
    store.jobs.retain(|job| !earlier.knows(job.header.job));
    let (restore, lost) = match has_queues {
        true => match plan(args, &store, &mut target, &earlier) {
            // A dry run lists the backup whatever the target says; scripts rely on that.
            Err(ended) if dry_run => (
                None,
                vec![format!("the import would be refused: {}", ended.message)],
            ),
            planned => planned.map_err(|ended| ended.context("nothing was imported"))?,
        },
        false => (None, store.lost_as_plain(&args.tubes)),
    };
    drop(earlier);
    let is_plain = |job: &&Logged<Place>| !restore.as_ref().is_some_and(|it| it.takes(job));
    check(
        &store.jobs.iter().filter(is_plain).collect::<Vec<_>>(),
        &target,
        &args.to,
    )?;
    accept_loss(&lost, &args.confirm)?;
    if dry_run {
        show(&store, &lost, args.json);
        return whole();
    }

    let notes = Notes::open(args.progress.as_deref(), &what, true)?;
    let Store {
        jobs: mut all,
        damages,
        bodies,
        managed,
    } = store;
    // Another run may have continued until the progress file was locked.
    all.retain(|job| !notes.knows(job.header.job));
    // New ids decide the order in the target. The sort is stable, so plain tubes stay as they are.
    all.sort_by_key(|job| {
        let id = job.header.job;
        managed.queue(&job.tube).map(|queue| {
            // Buried messages keep their order of burial, unless they have a place in an ordered key.
            let by_burial = job.header.state == State::Buried && !queue.policy.per_key.ordered;
            (
                job.tube.clone(),
                by_burial,
                (!by_burial).then(|| (managed.position(id), id)),
            )
        })
    });
    let mut carrier = Carrier::new(notes)?;
    carrier.report.left = Some(count(all.iter()));
    carrier.report.damages = damages;
    carrier.report.lost = lost;
    let mut result = Import {
        to,
        carrier: &mut carrier,
        target,
        bodies,
        managed,
        restore: restore.as_ref(),
        delays: Delays::default(),
    }
    .run(&all);
    if let Err(ended) = &mut result
        && args.progress.is_none()
        && carrier.report.moved > 0
    {
        ended.message += &format!(
            "; this run had no --progress file, so another run imports the first {} again",
            jobs(carrier.report.moved)
        );
    }
    carrier.tell(result.and_then(|()| whole()), args.json)
}

/// How the managed queues are restored, if the target can hold them, and what is lost.
fn plan(
    args: &ImportArgs,
    store: &Store,
    target: &mut Target,
    earlier: &Notes,
) -> Result<(Option<Restore>, Vec<String>), Failure> {
    // Continuing with plain jobs would lose the keys of a queue that is half restored.
    let must_restore = store
        .managed
        .selected(&args.tubes)
        .any(|name| earlier.is_unfinished(name));
    let api = match target_api::find(args, target) {
        Ok(api) => api,
        Err(why) if args.api.is_some() || must_restore => {
            return Err(Failure::new(Exit::Failed, why));
        }
        Err(why) => return Ok((None, [vec![why], store.lost_as_plain(&args.tubes)].concat())),
    };
    let restore = Restore::plan(api, store, &args.tubes, earlier)?;
    let plain = store
        .managed
        .selected(&args.tubes)
        .filter(|name| !restore.queues.contains(*name));
    let mut lost = restore.warnings.clone();
    lost.extend(
        store
            .managed
            .losses(plain, &store.jobs, |job| restore.takes(job)),
    );
    Ok((Some(restore), lost))
}

/// Finds out before the first put what can't be put at all.
fn check(all: &[&Logged<Place>], target: &Target, to: &str) -> Result<(), Failure> {
    let longest = all.iter().map(|job| u64::from(job.header.body_bytes)).max();
    let too_long = |job: &&Logged<Place>| u64::from(job.header.body_bytes) > target.body_bytes_max;
    let count_too_long = all.iter().copied().filter(too_long).count() as u64;
    if count_too_long > 0 {
        let why = format!(
            "{} larger than the {} bytes that {to} accepts; the largest has {}: raise body_bytes_max on all target \
             nodes (beanstalkd: -z). Nothing was moved",
            if count_too_long == 1 {
                "1 job is".to_owned()
            } else {
                format!("{} are", jobs(count_too_long))
            },
            target.body_bytes_max,
            longest.unwrap_or(0)
        );
        return Err(Failure::new(Exit::Failed, why));
    }
    let buried = count(all.iter().copied()).buried;
    if buried > 0 && !target.buries {
        let why = format!(
            "{to} does not support reserve-job, which is required to bury {}. Nothing was moved",
            jobs(buried)
        );
        return Err(Failure::new(Exit::Failed, why));
    }
    Ok(())
}

struct Import<'a> {
    to: Endpoint<'a>,
    carrier: &'a mut Carrier,
    target: Target,
    bodies: Bodies,
    managed: Managed,
    restore: Option<&'a Restore>,
    delays: Delays,
}

impl Import<'_> {
    fn run(&mut self, all: &[Logged<Place>]) -> Result<(), Failure> {
        // What an earlier run has tried without an answer is put again.
        for (old, tube) in self.carrier.notes.tried().to_vec() {
            self.carrier.notes.doubled(old, &tube, None)?;
        }
        self.carrier.notes.answered();
        self.put_all(Vec::new())?;
        if let Some(restore) = self.restore {
            restore.create(self.carrier)?;
        }
        let mut rest = all;
        while !rest.is_empty() {
            let (now, later) = rest.split_at(self.batch_length(rest));
            rest = later;
            let result = self.copy(now);
            // Part of a batch may have arrived before an error.
            let arrived = count(
                now.iter()
                    .filter(|job| self.carrier.notes.knows(job.header.job)),
            );
            if let Some(left) = &mut self.carrier.report.left {
                *left -= arrived;
                let left = left.all();
                self.carrier.moved(arrived.all(), left);
            }
            result?;
        }
        self.restore
            .map_or(Ok(()), |restore| restore.finish(&mut self.carrier.notes))
    }

    /// A batch has either plain jobs, or messages of one queue.
    fn batch_length(&self, jobs: &[Logged<Place>]) -> usize {
        let queue_of = |job: &Logged<Place>| {
            self.restore
                .filter(|it| it.takes(job))
                .map(|_| job.tube.clone())
        };
        let queue = jobs.first().and_then(queue_of);
        let most = match queue {
            Some(_) => IMPORTED_BYTES_MAX,
            None => MOVED_AT_ONCE_BYTES_MAX,
        };
        let mut bytes = 0;
        let batch = jobs.iter().take(MOVED_AT_ONCE_JOBS_MAX).take_while(|job| {
            bytes += self.managed.stored_bytes(job);
            bytes <= most && queue_of(job) == queue
        });
        batch.count().max(1)
    }

    fn copy(&mut self, logged: &[Logged<Place>]) -> Result<(), Failure> {
        let batch = logged
            .iter()
            .map(|job| self.job(job))
            .collect::<Result<Vec<_>, _>>()?;
        let Some(restore) = self
            .restore
            .filter(|it| logged.iter().all(|job| it.takes(job)))
        else {
            return self.put_all(batch);
        };
        let mut messages = Vec::with_capacity(batch.len());
        for (logged, job) in logged.iter().zip(&batch) {
            let mut message = self.managed.message(logged, job);
            if self.managed.stored_bytes(logged) > job.body.len() {
                message.sqs = Some(SqsMetadata::from_trailer(&self.bodies.trailer(logged)?));
            }
            messages.push(message);
        }
        let (sent_ms, mut keys) = (utc::now_ms(), BTreeSet::new());
        for (logged, message) in logged.iter().zip(&mut messages) {
            if logged.header.state == State::Delayed {
                let queue = self.managed.queue(&logged.tube);
                let is_ordered = queue.is_some_and(|it| it.policy.per_key.ordered);
                let key = message.key.clone().filter(|_| is_ordered);
                let key = key.map(|key| (logged.tube.clone(), key));
                let due_ms = logged.header.deadline_ns / 1_000_000;
                message.delay_ms = Some(self.delays.delay_ms(key.as_ref(), due_ms, sent_ms));
                keys.extend(key);
            }
        }
        self.carrier.restore(&restore.api, &batch, messages)?;
        self.delays
            .record(keys, utc::now_ms().saturating_sub(sent_ms));
        Ok(())
    }

    fn put_all(&mut self, mut batch: Vec<Job>) -> Result<(), Failure> {
        batch.sort_by(|one, other| one.tube.cmp(&other.tube));
        while let Err(stop) = self.put(&mut batch) {
            let lost = match stop {
                Stop::End(ended) => return Err(ended),
                Stop::Pause(lost) => lost,
            };
            let connect = || Target::connect(self.to);
            self.target = self.carrier.connect_again(lost, connect)?;
        }
        Ok(())
    }

    /// Puts those that have not arrived yet. To be called until it succeeds.
    fn put(&mut self, batch: &mut Vec<Job>) -> Result<(), Stop> {
        // Those whose burial an earlier try, or run, has left open.
        for twin in self.carrier.notes.twins().to_vec() {
            if let Some(priority) = self.target.waits_for_burial(twin.new)? {
                self.target.bury([(twin.new, priority)].into_iter())?;
            }
            self.carrier.notes.settled(twin.old);
        }
        batch.retain(|job| !self.carrier.notes.knows(job.id));
        if !batch.is_empty()
            && let Some(lost) = self.carrier.copy(&mut self.target, batch)?
        {
            return Err(lost.into());
        }
        self.carrier.notes.end()?;
        Ok(())
    }

    fn job(&mut self, logged: &Logged<Place>) -> Result<Job, Failure> {
        let header = &logged.header;
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let left = match header.state {
            State::Delayed => {
                u128::from(header.deadline_ns).saturating_sub(now.unwrap_or_default().as_nanos())
            }
            _ => 0,
        };
        let seconds =
            |ns: u128| Seconds(u32::try_from(ns.div_ceil(1_000_000_000)).unwrap_or(u32::MAX));
        Ok(Job {
            id: header.job,
            tube: logged.tube.clone(),
            priority: header.priority,
            delay: seconds(left),
            ttr: seconds(header.ttr_ns.into()),
            buried: header.state == State::Buried,
            body: self.bodies.read(logged)?,
        })
    }
}

/// What a dry run prints.
fn show(store: &Store, lost: &[String], as_json: bool) {
    let mut tubes = BTreeMap::<TubeName, Counts>::new();
    for job in &store.jobs {
        *tubes.entry(job.tube.clone()).or_default() += count([job].into_iter());
    }
    super::report::would_move(tubes.into_iter().collect(), &store.damages, lost, as_json);
}

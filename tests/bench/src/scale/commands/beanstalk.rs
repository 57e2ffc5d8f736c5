//! The most expensive form of each beanstalkd command.

use std::iter::repeat_n;

use anyhow::{bail, ensure};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::caller::Caller;
use super::data::Data::{Backlog, Delayed, Empty, Shared};
use super::data::IDLE_QUEUES;
use super::entry::{Entry, NoJobs, on};
use crate::scale::bulk::{open_tube, put};
use crate::scale::payload;

/// The number of commands that a client sends without waiting for a reply.
const PIPELINE_DEPTH: usize = 16;

/// Builds a list with a named benchmark case for each variant of [`Request`]. It fails to compile
/// if a variant is missing.
macro_rules! for_each_request {
    ($($($variant:ident)|+ => $entry:expr,)+) => {{
        let _is_exhaustive = |request: Request| match request {
            $($(Request::$variant { .. })|+ => {})+
        };
        vec![$($((format!("beanstalk:{}", stringify!($variant)), $entry)),+),+]
    }};
}

pub(super) fn entries() -> Vec<(String, Entry)> {
    for_each_request! {
        Put => on(Empty, |c| pipeline(c, put(0, &payload::large().into()))),
        Use => on(Shared, |c| run(c, new_tubes(c)?.into_iter().map(Request::Use))),
        Watch | Ignore => on(Shared, watch_and_ignore),
        Reserve | Release => on(Backlog, |c| reserve_and_release(c, Request::Reserve)),
        ReserveWithTimeout => on(Backlog, |c| {
            watch_idle_queues(c)?;
            reserve_and_release(c, Request::ReserveWithTimeout(Seconds(1)))
        }),
        ReserveJob => on(Backlog, |c| reserve_and_release(c, Request::ReserveJob(c.job()))),
        Delete => on(Backlog, delete),
        Bury | KickJob => on(Backlog, bury_and_kick),
        Touch => on(Backlog, |c| {
            let job = reserve(c, Request::Reserve)?;
            pipeline(c, Request::Touch(job))?;
            release(c, job)
        }),
        Kick => on(Delayed, |c| run(c, [Request::Kick { bound: u32::MAX }])),
        Peek => on(Shared, |c| run(c, next_jobs(c).map(Request::Peek))),
        PeekReady => on(Shared, |c| pipeline(c, Request::PeekReady)),
        PeekDelayed => on(Shared, |c| pipeline(c, Request::PeekDelayed)),
        PeekBuried => on(Shared, |c| pipeline(c, Request::PeekBuried)),
        StatsJob => on(Shared, |c| pipeline(c, Request::StatsJob(c.job()))),
        StatsTube => on(Shared, |c| pipeline(c, Request::StatsTube(c.queue()))),
        Stats => on(Shared, |c| pipeline(c, Request::Stats)),
        ListTubes => on(Shared, |c| pipeline(c, Request::ListTubes)),
        ListTubesWatched => on(Shared, |c| {
            watch_idle_queues(c)?;
            pipeline(c, Request::ListTubesWatched)
        }),
        ListTubeUsed => on(Shared, |c| pipeline(c, Request::ListTubeUsed)),
        PauseTube => on(Shared, |c| {
            let pause = |delay| Request::PauseTube { tube: c.queue(), delay: Seconds(delay) };
            run(c, [pause(60), pause(0)])
        }),
        Quit => on(Backlog, quit),
    }
}

/// Pipelines `requests`. Reads all replies even after a failure, so that the next step does not
/// receive leftover replies.
fn run(caller: &mut Caller, requests: impl IntoIterator<Item = Request>) -> anyhow::Result<()> {
    let mut result = Ok(());
    caller.beanstalk.pipeline(requests, |reply| {
        if result.is_ok() {
            result = check(&reply);
        }
        Ok(())
    })?;
    result
}

fn check(reply: &Reply) -> anyhow::Result<()> {
    use Reply::*;

    match reply {
        NotFound | TimedOut | Kicked(0) => bail!(NoJobs),
        Inserted(_)
        | Buried
        | Using(_)
        | Reserved { .. }
        | Deleted
        | Released
        | Touched
        | Watching(_)
        | Found { .. }
        | Kicked(_)
        | KickedJob
        | Paused
        | Ok(_) => anyhow::Ok(()),
        InsertedBuried(_) | DeadlineSoon | NotIgnored | OutOfMemory | InternalError | Draining
        | BadFormat | UnknownCommand | ExpectedCrlf | JobTooBig => bail!("refused with {reply:?}"),
    }
}

fn pipeline(caller: &mut Caller, request: Request) -> anyhow::Result<()> {
    run(caller, repeat_n(request, PIPELINE_DEPTH))
}

/// Returns the IDs of the next [`PIPELINE_DEPTH`] large jobs assigned to `caller`, wrapping around
/// after the last one.
fn next_jobs(caller: &Caller) -> impl Iterator<Item = JobId> + use<> {
    let jobs = caller
        .own_jobs()
        .cycle()
        .skip(caller.round * PIPELINE_DEPTH);
    Vec::from_iter(jobs.take(PIPELINE_DEPTH)).into_iter()
}

/// Returns maximum-length names of tubes that do not exist. There are nearly as many names as a
/// client may watch.
fn new_tubes(caller: &Caller) -> anyhow::Result<Vec<TubeName>> {
    tube_names(|number| format!("{:0100}{number:0100}", caller.index))
}

fn tube_names(name: impl Fn(usize) -> String) -> anyhow::Result<Vec<TubeName>> {
    (0..IDLE_QUEUES)
        .map(|number| Ok(TubeName::parse(name(number).as_bytes())?))
        .collect()
}

fn watch_and_ignore(caller: &mut Caller) -> anyhow::Result<()> {
    let tubes = new_tubes(caller)?;
    run(caller, tubes.iter().cloned().map(Request::Watch))?;
    run(caller, tubes.into_iter().map(Request::Ignore))
}

fn watch_idle_queues(caller: &mut Caller) -> anyhow::Result<()> {
    if caller.round > 0 {
        return Ok(());
    }
    let tubes = tube_names(|number| format!("idle-{number}"))?;
    run(caller, tubes.into_iter().map(Request::Watch))
}

fn reserve(caller: &mut Caller, request: Request) -> anyhow::Result<JobId> {
    match caller.beanstalk.round_trip(request)? {
        Reply::Reserved { job, .. } => Ok(job),
        other => bail!("reserve: {other:?}"),
    }
}

/// Releases `job` with a priority that puts it behind the other large jobs, so that the next
/// reserve must read a different body.
fn release(caller: &mut Caller, job: JobId) -> anyhow::Result<()> {
    let (priority, delay) = (Priority(u32::try_from(caller.round + 1)?), Seconds(0));
    run(
        caller,
        [Request::Release {
            job,
            priority,
            delay,
        }],
    )
}

fn reserve_and_release(caller: &mut Caller, request: Request) -> anyhow::Result<()> {
    let job = reserve(caller, request)?;
    release(caller, job)
}

/// The first round deletes the large jobs without reserving them, so that the node must read their
/// bodies from disk to record their history. Later rounds consume the small jobs.
fn delete(caller: &mut Caller) -> anyhow::Result<()> {
    if caller.round == 0 {
        return run(
            caller,
            Vec::from_iter(caller.own_jobs().map(Request::Delete)),
        );
    }
    match caller
        .beanstalk
        .round_trip(Request::ReserveWithTimeout(Seconds(0)))?
    {
        Reply::Reserved { job, .. } => run(caller, [Request::Delete(job)]),
        other => check(&other),
    }
}

fn bury_and_kick(caller: &mut Caller) -> anyhow::Result<()> {
    let (job, priority) = (caller.job(), Priority(0));
    run(
        caller,
        [
            Request::ReserveJob(job),
            Request::Bury { job, priority },
            Request::KickJob(job),
        ],
    )
}

/// Quits with reserved jobs, which the node must release.
fn quit(caller: &mut Caller) -> anyhow::Result<()> {
    caller.beanstalk = open_tube(&caller.node, &caller.queue())?;
    pipeline(caller, Request::ReserveWithTimeout(Seconds(0)))?;
    let is_closed = caller.beanstalk.round_trip(Request::Quit).is_err();
    ensure!(is_closed, "quit got a reply");
    Ok(())
}

//! `trellis tubes relocate`, which moves a tenant's queues and their jobs to another shard.
//!
//! Only empty tubes can be reassigned (design 17.2), so the jobs travel through a backup:
//!
//! 1. `source` stops the queues and copies them. It then deletes the copied jobs by ID, and deletes
//!    the empty queues while a placement holds back puts. Whatever arrives in between makes the
//!    placement fail, and is copied in another round.
//! 2. `target` creates the queues in their new shard, and imports the copies while a hold keeps
//!    producers out. It then reopens the queues, and moves their schedules.
//!
//! `state` records each step before the next one depends on it, and every step can be repeated. The
//! same command therefore finishes an interrupted move, and `mark` keeps other commands away from
//! it. See ADR 0044.

mod args;
mod copies;
mod estimate;
mod failed_jobs;
mod failure_report;
mod mark;
mod originals;
mod plan;
mod reassignment;
mod remote;
mod room;
mod schedules;
mod source;
mod state;
mod target;

use std::path::{self, Path};

use trellis_cli::{
    confirm::confirmed,
    exit::{Exit, Failure},
    output::{notice, print},
};

pub use args::RelocateArgs;

use self::{
    mark::Mark,
    plan::Plan,
    reassignment::Reassignment,
    remote::Remote,
    source::Source,
    state::{Directory, Stage, State},
};

/// Runs `trellis tubes relocate`.
pub fn run(args: &RelocateArgs) -> Result<(), Failure> {
    let reassignment = Reassignment::parse(&args.pattern, &args.group)?;
    let mut remote = Remote::connect(args)?;
    // Messages name the directory, and the user may repeat the command elsewhere.
    let path = path::absolute(&args.dir)
        .map_err(|error| Failure::new(Exit::Usage, format!("--dir: {error}")))?;
    let mut directory = match Directory::open(&path)? {
        Some(directory) => {
            plan::check_resumable(&remote, &reassignment, &directory, args.abort)?;
            directory
        }
        None if args.abort => {
            mark::check_no_other(&remote.overview()?, &reassignment.pattern, None)?;
            let reason = format!("{} has no move to abort", path.display());
            return Err(Failure::new(Exit::Failed, reason));
        }
        None => match start(&remote, &reassignment, &path, args)? {
            Some(directory) => directory,
            None => return Ok(()),
        },
    };
    if args.abort {
        check_abortable(&directory)?;
    }
    if args.confirm.dry_run && directory.state.stage == Stage::Finished {
        print("the move has already finished\n");
        return Ok(());
    }
    if args.confirm.dry_run {
        if args.abort {
            originals::preview_abort(&remote, &directory.state)?;
        }
        let action = if args.abort { "abort" } else { "continue" };
        let progress = directory.state.describe();
        print(&format!("would {action} the move, in which {progress}\n"));
        return Ok(());
    }
    remote.start_retrying()?;
    if args.abort {
        abort(&remote, directory)?;
        print(
            "aborted the move; the queues are open or paused as before, and converted tubes remain queues\n",
        );
        return Ok(());
    }
    finish(&remote, &reassignment, &mut directory, args)
        .map_err(|failure| after_failure(failure, &remote, directory))
}

/// Checks and shows the plan, and creates the directory once the user has agreed. Returns `None` if
/// there is nothing further to do.
fn start(
    remote: &Remote,
    reassignment: &Reassignment,
    path: &Path,
    args: &RelocateArgs,
) -> Result<Option<Directory>, Failure> {
    let plan = Plan::check(remote, reassignment)
        .map_err(|failure| failure.context("nothing was changed"))?;
    let Some(plan) = plan else {
        print(&format!(
            "{reassignment} is already in effect, and no move is marked as unfinished\n"
        ));
        return Ok(None);
    };
    print(&plan.text());
    if !confirmed(&plan.action(), &args.confirm)? {
        return Ok(None);
    }
    let state = State::new(reassignment.clone(), plan.clusters);
    Directory::create(path, state).map(Some)
}

fn check_abortable(directory: &Directory) -> Result<(), Failure> {
    if directory.state.is_abortable() {
        return Ok(());
    }
    let next_step = match directory.state.stage {
        Stage::Finished => "to undo it, start another move",
        _ => "repeat the command without --abort",
    };
    let reason = format!(
        "the move cannot be aborted, because {}: {next_step}",
        directory.state.describe()
    );
    Err(Failure::new(Exit::Failed, reason))
}

/// Runs the remaining steps.
fn finish(
    remote: &Remote,
    reassignment: &Reassignment,
    directory: &mut Directory,
    args: &RelocateArgs,
) -> Result<(), Failure> {
    // Nothing more may be deleted if an earlier copy has become unreadable.
    let mut copies = copies::load_recorded(directory)?;
    if directory.state.stage != Stage::Finished {
        add_mark(remote, directory)?;
    }
    if directory.state.stage == Stage::Emptying {
        let mut source = Source {
            remote,
            reassignment,
            directory,
            copies: &mut copies,
            failed_copies: 0,
        };
        source.empty_and_place(args.wait)?;
    }
    target::fill(remote, directory, copies)
}

/// Marks the move in the cluster, and fails if another one has been marked meanwhile.
fn add_mark(remote: &Remote, directory: &mut Directory) -> Result<(), Failure> {
    let Reassignment { pattern, groups } = directory.state.reassignment.clone();
    let recorded = &mut directory.state.mark;
    let mark = recorded.get_or_insert_with(|| Mark::new(&pattern)).clone();
    directory.save()?;
    let overview = mark.add(remote, &groups)?;
    if !directory.state.is_marked {
        mark::check_no_other(&overview, &pattern, Some(&mark))?;
        directory.state.is_marked = true;
        directory.save()?;
    }
    Ok(())
}

/// Undoes a move that has deleted nothing, and clears its directory. An error says what remains.
fn abort(remote: &Remote, directory: Directory) -> Result<(), Failure> {
    let repeat = format!(
        "repeat the command with --dir {} --abort",
        directory.path().display()
    );
    originals::restore_all(remote, &directory.state).map_err(|failure| {
        let reason = format!(
            "THE QUEUES MAY STILL BE CLOSED AND PAUSED ({}): {repeat}",
            failure.message
        );
        Failure::new(failure.exit, reason)
    })?;
    let mut rules = Vec::new();
    if directory.state.has_hold {
        rules.push(Mark::hold(&directory.state.reassignment.pattern));
    }
    rules.extend(directory.state.mark.clone());
    for rule in rules {
        rule.remove(remote).map_err(|failure| {
            let reason = format!(
                "the queues are as before, but the move is still marked ({}): once all shards respond, {repeat}",
                failure.message
            );
            Failure::new(failure.exit, reason)
        })?;
    }
    directory.clear()
}

/// Adds the next step to an error. If nothing has been deleted, this also reopens the queues.
fn after_failure(failure: Failure, remote: &Remote, directory: Directory) -> Failure {
    let path = directory.path().display().to_string();
    let next_step = if directory.state.stage == Stage::Finished {
        format!(
            "All jobs have moved. To remove the move's mark, repeat the command with --dir {path}"
        )
    } else if !directory.state.is_abortable() {
        format!(
            "Keep {path}, which may hold the only copy of some jobs, and repeat the command with that --dir. Until \
             then, the queues may be stopped"
        )
    } else {
        notice("reopening the queues");
        remote.clear_interrupt();
        match abort(remote, directory) {
            Ok(()) => {
                "No job was moved, and the queues are as before; converted tubes remain queues"
                    .to_owned()
            }
            Err(error) => format!("No job was deleted; {}", error.message),
        }
    };
    Failure::new(failure.exit, format!("{}. {next_step}", failure.message))
}

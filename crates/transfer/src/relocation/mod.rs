//! `trellis tubes relocate`, which moves a tenant's queues and their jobs to another shard.
//!
//! Only empty tubes can be reassigned (design 17.2), so the jobs travel through a backup:
//!
//! 1. `source` stops the queues and copies them. It then deletes the copied jobs by ID, and deletes
//!    the empty queues while a placement holds back puts. Whatever arrives in between makes the
//!    placement fail, and is copied in another round.
//! 2. `target` creates the queues in their new shard, and imports the copies.
//!
//! `state` records each step before the next one depends on it, and every step can be repeated. The
//! same command therefore finishes an interrupted move. See ADR 0044.

mod args;
mod copies;
mod plan;
mod reassignment;
mod remote;
mod source;
mod state;
mod target;

use trellis_cli::{
    confirm::confirmed,
    exit::{Exit, Failure},
    output::{notice, print},
};

pub use args::RelocateArgs;

use self::{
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
    let mut directory = match Directory::open(&args.dir)? {
        Some(directory) => {
            plan::check_resumable(&remote, &reassignment, &directory, args.abort)?;
            directory
        }
        None if args.abort => {
            let reason = format!("{} has no move to abort", args.dir.display());
            return Err(Failure::new(Exit::Failed, reason));
        }
        None => match start(&remote, &reassignment, args)? {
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
        let action = if args.abort { "abort" } else { "continue" };
        let progress = directory.state.describe();
        print(&format!("would {action} the move, in which {progress}\n"));
        return Ok(());
    }
    remote.start_retrying()?;
    if args.abort {
        source::reopen(&remote, directory)?;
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
    args: &RelocateArgs,
) -> Result<Option<Directory>, Failure> {
    let plan = Plan::check(remote, reassignment)
        .map_err(|failure| failure.context("nothing was changed"))?;
    let Some(plan) = plan else {
        print(&format!(
            "{reassignment} is already in effect. If a move was interrupted, its jobs may still be in its \
             directory: repeat the command with that --dir\n"
        ));
        return Ok(None);
    };
    print(&plan.text());
    if !confirmed(&plan.action(), &args.confirm)? {
        return Ok(None);
    }
    let state = State::new(reassignment.clone(), plan.clusters);
    Directory::create(&args.dir, state).map(Some)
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
    if directory.state.stage == Stage::Emptying {
        let mut source = Source {
            remote,
            reassignment,
            directory,
            copies: &mut copies,
        };
        source.empty_and_place(args.wait)?;
    }
    target::fill(remote, directory, copies)
}

/// Adds the next step to an error. A refusal before any deletion also reopens the queues, because
/// repeating the command would not help the tenant.
fn after_failure(failure: Failure, remote: &Remote, directory: Directory) -> Failure {
    let may_succeed_later = matches!(failure.exit, Exit::Temporary | Exit::Unreachable);
    let next_step = if !directory.state.is_abortable() {
        format!(
            "Keep {}, which may hold the only copy of some jobs, and repeat the command",
            directory.path().display()
        )
    } else if may_succeed_later {
        "No job was deleted, but the queues may be stopped. Repeat the command, or add --abort to reopen them".to_owned()
    } else {
        notice("reopening the queues");
        match source::reopen(remote, directory) {
            Ok(()) => {
                "No job was moved, and the queues are as before; converted tubes remain queues"
                    .to_owned()
            }
            Err(error) => format!(
                "No job was deleted, but the queues were not reopened ({}). Repeat the command with --abort",
                error.message
            ),
        }
    };
    Failure::new(failure.exit, format!("{}. {next_step}", failure.message))
}

//! `trellis apply`: declarative configuration of queues and schedules.
//!
//! A *project file* in TOML declares the desired queues and schedules. It also accepts the queue
//! tables of Cloudflare's wrangler.toml. The command first compares each declaration with the
//! cluster and validates the resulting [`Step`]s, and only then applies them: queues first, then
//! schedules. It deletes nothing that the file omits.

mod consumer;
mod file;
mod queues;
mod schedules;
mod source;
mod step;

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::atomic::Ordering,
};

use clap::Args;
use serde_json::json;

use crate::{
    args::CommonArgs,
    confirm::{ConfirmArgs, accept_loss},
    exit::{Exit, Failure},
    interrupt::interrupt_flag,
    output::{check_printed, notice, one_line, print},
};
use file::Project;
use step::{Change, Step};

/// Arguments of `trellis apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// Project file (TOML), or - for standard input.
    #[arg(short = 'f', long, value_name = "FILE")]
    file: PathBuf,
    /// Apply the table `env.NAME` of the file instead of its top level, as in wrangler.toml.
    #[arg(long = "env", value_name = "NAME")]
    environment: Option<String>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    common: CommonArgs,
}

/// Makes the cluster match a project file. The command is idempotent.
///
/// The whole file is validated before the first change. An interrupted run reports the changes that
/// it applied.
pub fn run(args: &ApplyArgs) -> Result<(), Failure> {
    let input = open(&args.file)?;
    let path = if args.file == Path::new("-") {
        "standard input".to_owned()
    } else {
        args.file.display().to_string()
    };
    let project = Project::read(&path, input, args.environment.as_deref())?;
    for warning in &project.warnings {
        notice(&format!("warning: {warning}"));
    }
    let client = args.common.connect()?;
    let dry_run = args.confirm.dry_run;
    let print_text = |text: String| {
        if !args.common.json {
            print(&text);
        }
    };
    for (name, reason) in &project.ignored {
        print_text(format!("{} is ignored: {reason}\n", one_line(name)));
    }
    let (planned_queues, warnings) = queues::plan(&client, &project, dry_run)?;
    let planned_schedules = project.schedules.iter().map(|(name, entry)| {
        schedules::plan(&client, name, entry, &planned_queues, dry_run)
            .map_err(|error| entry.location.locate(&format!("schedule {name}"), error))
    });
    let planned_schedules = planned_schedules.collect::<Result<Vec<_>, _>>()?;
    accept_loss(&warnings, &args.confirm)?;

    let is_change = |step: &&Step| step.change != Change::None;
    let steps = planned_queues
        .iter()
        .chain(planned_schedules.iter().map(|(step, _)| step));
    let changes = steps.clone().filter(is_change).count();
    let unchanged = steps.count() - changes;
    let stop = interrupt_flag()?;
    let proceed = || {
        if stop.load(Ordering::SeqCst) {
            Err(Failure::new(Exit::Temporary, "interrupted"))
        } else {
            // A further step could create a secret that cannot be shown.
            check_printed().map(|()| !dry_run)
        }
    };
    let (mut queues, mut schedules) = (Vec::new(), Vec::new());
    let apply = || -> Result<(), Failure> {
        for mut step in planned_queues {
            if proceed()? {
                queues::apply(&client, &project, &mut step)
                    .map_err(|failure| failure.context(&step.name))?;
            }
            print_text(step.describe("queue"));
            queues.push_mut(step).check_secret_printed()?;
        }
        for (mut step, request) in planned_schedules {
            if proceed()? {
                schedules::apply(&client, &mut step, &request)
                    .map_err(|failure| failure.context(format!("schedule {}", step.name)))?;
            }
            print_text(step.describe("schedule"));
            schedules.push_mut(step).check_secret_printed()?;
        }
        Ok(())
    };
    let result = apply().map_err(|failure| {
        let done = queues.iter().chain(&schedules).filter(is_change).count();
        let advice = if done < changes {
            " (run again to continue)"
        } else {
            ""
        };
        failure.context(format!("stopped after {done} of {changes} changes{advice}"))
    });
    // The JSON report is printed even after a failure, because it has the only copy of new secrets.
    if args.common.json {
        queues.sort_by(|first, second| first.name.cmp(&second.name));
        let mut report = json!({
            "dry_run": dry_run,
            "queues": queues,
            "schedules": schedules,
            "without_effect": project.ignored.keys().collect::<Vec<_>>(),
        });
        if let Err(failure) = &result {
            report["error"] = failure.message.as_str().into();
        }
        print(&format!("{report}\n"));
        queues
            .iter()
            .chain(&schedules)
            .try_for_each(Step::check_secret_printed)?;
    }
    result?;
    print_text(if dry_run {
        format!("dry run: {changes} to change, {unchanged} unchanged\n")
    } else {
        format!("{changes} changed, {unchanged} unchanged\n")
    });
    Ok(())
}

/// Validates all of a project file that can be checked without a cluster.
pub fn check(path: &Path) -> Result<(), Failure> {
    Project::read(&path.display().to_string(), open(path)?, None).map(drop)
}

fn open(path: &Path) -> Result<Box<dyn Read>, Failure> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stdin()));
    }
    let file = File::open(path).map_err(|error| {
        Failure::new(
            Exit::Usage,
            format!("cannot use --file {} ({error})", path.display()),
        )
    })?;
    Ok(Box::new(file))
}

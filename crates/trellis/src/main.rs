//! Layer 8: the `trellis` binary. It reads the configuration, assembles a node from the lower layers, and dispatches
//! commands.
//!
//! Only this crate and `cli` read the command line and the environment; the server crates receive validated settings.

mod args;
mod backup;
mod commands;
mod config;
mod drain;
mod gather;
mod idle;
mod local;
mod manual;
mod memory;
mod moving;
mod others;
mod ports;
mod progress;
mod recover;
#[cfg(test)]
mod reference;
mod restore;
mod serve;
mod settings;
mod telemetry;
mod token;
mod utc;

use std::process::ExitCode;

use clap::FromArgMatches as _;
use trellis_cli::{
    admin::{groups, scale, top, upgrade},
    aliases, exit, outgoing, project, queues, worker,
};

use args::{Cli, Command, ConfigCommand, ServeArgs, TubesCommand, UpgradeCommand};
use config::Said;
use exit::{Exit, Failure};
use serve::protect::Guards;
use settings::Settings;

/// It gives back what a wave of jobs took, and takes less time than the system's own
/// (docs/performance.md). RocksDB's C++ keeps to the system's: were this one to replace `malloc`,
/// no process could start under a library that fakes its clock, as the stories of faults do.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options. By default it keeps freed pages for 10 s, in four arenas per core of the host. A burst of one
/// kind of request then adds to the next, which can exceed a container's memory limit.
#[expect(unsafe_code, reason = "jemalloc reads this symbol as a C string")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static ALLOCATOR_OPTIONS: &[u8; 29] = b"narenas:4,dirty_decay_ms:500\0";

/// Parses the command line, or else its translation from another spelling.
fn parse() -> Result<Cli, clap::Error> {
    let arguments: Vec<_> = std::env::args_os().collect();
    let matches = args::help::command()
        .try_get_matches_from(&arguments)
        .or_else(|error| match aliases::translate(&arguments) {
            Some(translated) => args::help::command().try_get_matches_from(translated),
            None => Err(error),
        })
        .map_err(args::help::explain_port)?;
    Cli::from_arg_matches(&matches)
}

fn main() -> ExitCode {
    let cli = match parse() {
        Ok(cli) => cli,
        Err(error) => {
            // `--help` and `--version` come here too.
            let exit = if error.use_stderr() {
                Exit::Usage
            } else {
                Exit::Done
            };
            // A pipe that is closed is no reason to fail.
            let _ = error.print();
            return exit.into();
        }
    };
    let result = match cli.command {
        Command::Serve(args) => serve::run(&args),
        Command::Local(args) => local::run(&args),
        Command::Status { admin, json } => commands::status(&admin, json),
        Command::Top { admin, every } => top::top(&admin, every),
        Command::Queues { what } => queues::run(*what),
        Command::Worker(args) => worker::run(&args),
        Command::Apply(args) => project::run(&args),
        Command::Webhooks { what } => outgoing::webhooks(what),
        Command::Schedules { what } => outgoing::schedules(*what),
        Command::Outgoing { what } => outgoing::outgoing(what),
        Command::Tubes { what } => tubes(what),
        Command::Member { what } => commands::member(what),
        Command::Group { what } => groups::run(what),
        Command::Upgrade {
            what: UpgradeCommand::Finish { admin },
        } => commands::finish_upgrade(&admin),
        Command::Upgrade {
            what: UpgradeCommand::Check(args),
        } => upgrade::check(&args),
        Command::Import(args) => moving::import(&args),
        Command::Export(args) => moving::export(&args),
        Command::Snapshot { admin } => commands::snapshot(&admin),
        Command::Backup { what } => backup::run(what),
        Command::Restore {
            file,
            if_empty,
            json,
            serve,
        } => restore::run(&file, if_empty, json, &serve),
        Command::Recover {
            give_up,
            if_needed,
            only_on,
            force,
            json,
            serve,
        } => recover::run(
            &serve,
            give_up.as_deref(),
            if_needed,
            only_on.as_deref(),
            force,
            json,
        ),
        Command::Drain { wait: None, admin } => commands::drain(&admin),
        Command::Drain {
            wait: Some(seconds),
            admin,
        } => drain::waiting(&admin, seconds),
        Command::Scale { to, admin } => scale::run(&admin, &to),
        Command::Rebuild {
            data_dir,
            force,
            admin,
        } => commands::rebuild(&admin, data_dir.as_deref(), force),
        Command::Health { wait, admin } => commands::health(&admin, wait),
        Command::Idle => idle::run(),
        Command::Token { what } => token::run(what),
        Command::Config { what } => config_command(what),
        Command::Completions { shell } => {
            manual::completions(shell);
            Ok(())
        }
        Command::Man { folder } => manual::pages(&folder),
    };
    match result {
        Ok(()) => Exit::Done.into(),
        Err(ended) => {
            telemetry::last_line(&ended);
            ended.exit.into()
        }
    }
}

/// `trellis tubes …`
fn tubes(what: TubesCommand) -> Result<(), Failure> {
    match what {
        TubesCommand::List {
            admin,
            api,
            sort,
            prefix,
            json,
        } => top::tubes(&admin, api.as_deref(), sort, &prefix, json),
        TubesCommand::Place {
            pattern,
            group,
            admin,
        } => groups::place(&pattern, &group, &admin),
        TubesCommand::Unplace { pattern, admin } => groups::place(&pattern, &[], &admin),
        TubesCommand::Jobs {
            tube,
            filter,
            page,
            common,
        } => queues::messages(&tube, &filter, &page, &common),
        TubesCommand::Clear {
            tube,
            filter,
            confirm,
            common,
        } => queues::purge(&tube, &[], &filter, &confirm, &common),
    }
}

/// `trellis config …`
fn config_command(what: ConfigCommand) -> Result<(), Failure> {
    match what {
        ConfigCommand::Check { skip_files, serve } => {
            let (_, settings) = settings_of(&serve)?;
            if let Some(doubt) = settings.doubts.first() {
                return Err(doubt.clone().into());
            }
            if !skip_files {
                Guards::open(&settings)?;
            }
            println!("the configuration of {} is valid", settings.name);
        }
        ConfigCommand::Show(args) => {
            let (said, settings) = settings_of(&args)?;
            let shown = toml::to_string(&settings.in_force(said.config))
                .map_err(|error| Failure::new(Exit::Defect, error.to_string()))?;
            print!("{shown}");
        }
    }
    Ok(())
}

/// Reads and checks the configuration.
///
/// # Errors
///
/// [`Exit::Config`] with one sentence about the first mistake.
fn settings_of(args: &ServeArgs) -> Result<(Said, Settings), Failure> {
    let said = config::read(args)?;
    let settings = Settings::check(&said)?;
    Ok((said, settings))
}

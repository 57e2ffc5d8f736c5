//! The `trellis` binary, which is the top layer. It reads the configuration, assembles a node from the lower layers,
//! and dispatches commands.
//!
//! Only this crate reads the server's configuration. The lower layers receive validated settings.

mod args;
mod backup;
mod commands;
mod config;
mod drain;
mod idle;
mod local;
mod manual;
mod memory;
mod metrics;
mod peers;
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
mod transfer;
mod utc;

use std::process::ExitCode;

use clap::FromArgMatches as _;
use trellis_cli::{
    admin::{groups, scale, top, upgrade},
    aliases, exit, outgoing, project, queues, worker,
};

use args::{Cli, Command, ConfigCommand, ServeArgs, TubesCommand, UpgradeCommand};
use config::LoadedConfig;
use exit::{Exit, Failure};
use serve::security::PortSecurity;
use settings::Settings;

/// jemalloc returns memory to the system after a burst of jobs, and is faster than the system allocator
/// (docs/performance.md).
///
/// It serves only Rust code, and RocksDB keeps the system allocator. If jemalloc replaced `malloc`, the process would
/// hang under libfaketime, which the fault tests use.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options. By default it keeps freed pages for 10 s, in four arenas per core of the host. A burst of one
/// kind of request then adds to the next, which can exceed a container's memory limit.
#[expect(unsafe_code, reason = "jemalloc reads this symbol as a C string")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static ALLOCATOR_OPTIONS: &[u8; 29] = b"narenas:4,dirty_decay_ms:500\0";

/// Parses the command line. If that fails, it tries again with the aliases translated.
fn parse_args() -> Result<Cli, clap::Error> {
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
    let cli = match parse_args() {
        Ok(cli) => cli,
        Err(error) => {
            // clap also reports `--help` and `--version` as errors.
            let exit = if error.use_stderr() {
                Exit::Usage
            } else {
                Exit::Done
            };
            // A closed pipe must not change the exit code.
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
        Command::Tubes { what } => tubes_command(what),
        Command::Member { what } => commands::member(what),
        Command::Group { what } => groups::run(what),
        Command::Upgrade {
            what: UpgradeCommand::Finish { admin },
        } => commands::finish_upgrade(&admin),
        Command::Upgrade {
            what: UpgradeCommand::Check(args),
        } => upgrade::check(&args),
        Command::Import(args) => transfer::import(&args),
        Command::Export(args) => transfer::export(&args),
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
        } => drain::drain_and_wait(&admin, seconds),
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
        Command::Man { folder: dir } => manual::write_man_pages(&dir),
    };
    match result {
        Ok(()) => Exit::Done.into(),
        Err(failure) => {
            telemetry::print_exit_reason(&failure);
            failure.exit.into()
        }
    }
}

/// Runs the subcommands of `trellis tubes`.
fn tubes_command(command: TubesCommand) -> Result<(), Failure> {
    match command {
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

/// Runs the subcommands of `trellis config`. Unlike `serve`, `check` treats a warning as an error.
fn config_command(command: ConfigCommand) -> Result<(), Failure> {
    match command {
        ConfigCommand::Check { skip_files, serve } => {
            let (_, settings) = load_settings(&serve)?;
            if let Some(warning) = settings.warnings.first() {
                return Err(warning.clone().into());
            }
            if !skip_files {
                PortSecurity::open(&settings)?;
            }
            println!("the configuration of {} is valid", settings.name);
        }
        ConfigCommand::Show(args) => {
            let (loaded, settings) = load_settings(&args)?;
            let text = toml::to_string(&settings.effective_config(loaded.config))
                .map_err(|error| Failure::new(Exit::Defect, error.to_string()))?;
            print!("{text}");
        }
    }
    Ok(())
}

/// Loads and validates the configuration. The first error is returned as [`Exit::Config`].
fn load_settings(args: &ServeArgs) -> Result<(LoadedConfig, Settings), Failure> {
    let loaded = config::load(args)?;
    let settings = Settings::check(&loaded)?;
    Ok((loaded, settings))
}

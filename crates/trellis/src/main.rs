//! The `trellis` binary, which is the top layer. It reads the configuration, assembles a node from
//! the lower layers, and dispatches commands.
//!
//! Only this crate reads the server's configuration. The lower layers receive validated settings.

// These macros panic if a write fails. Use the functions of `trellis_cli::output` instead.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod args;
mod commands;
mod config;
mod memory;
mod recovery;
#[cfg(test)]
mod reference;
mod serve;
mod telemetry;

use std::process::ExitCode;

use clap::FromArgMatches as _;
use trellis_cli::{
    aliases,
    exit::{self, Exit},
    output,
};

use args::Cli;

/// jemalloc returns memory to the system after a burst of jobs, and is faster than the system
/// allocator (docs/internals/benchmarks.md).
///
/// It serves only Rust code, and RocksDB keeps the system allocator. If jemalloc replaced `malloc`,
/// the process would hang under libfaketime, which the fault tests use.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options. By default it keeps freed pages for 10 s, in four arenas per core of the
/// host. A burst of one kind of request then adds to the next, which can exceed a container's
/// memory limit.
#[cfg(feature = "jemalloc")]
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
        .map_err(|error| args::help::explain_flag(error, &arguments))?;
    Cli::from_arg_matches(&matches)
}

fn main() -> ExitCode {
    let result = match parse_args() {
        Ok(cli) => commands::run(cli.command),
        Err(error) if error.use_stderr() => {
            let _ = error.print();
            return Exit::Usage.into();
        }
        // clap also reports `--help` and `--version` as errors.
        Err(help) => {
            output::print_with(|| help.print());
            Ok(())
        }
    };
    match result.and_then(|()| output::finish_printing()) {
        Ok(()) => Exit::Done.into(),
        Err(failure) => {
            telemetry::print_exit_reason(&failure);
            failure.exit.into()
        }
    }
}

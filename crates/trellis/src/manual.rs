//! The command line as shells and `man` want it: made from the same description as `--help`.

use std::{io, path::Path};

use clap_complete::Shell;

use crate::{
    args::help,
    exit::{Exit, Failure},
};

/// `trellis completions SHELL`
pub(crate) fn completions(shell: Shell) {
    clap_complete::generate(shell, &mut help::command(), "trellis", &mut io::stdout());
}

/// `trellis man DIR`: `trellis.1`, and a page for each command.
///
/// # Errors
///
/// That a file can't be written there.
pub(crate) fn write_man_pages(dir: &Path) -> Result<(), Failure> {
    // `serve -v` calls itself as beanstalkd does; a page needs a name of its own.
    let command = help::command()
        .mut_subcommand("serve", |serve| serve.display_name("trellis-serve"))
        .mut_subcommand("config", |config| {
            config
                .mut_subcommand("check", |check| check.display_name("trellis-config-check"))
                .mut_subcommand("show", |show| show.display_name("trellis-config-show"))
        });
    clap_mangen::generate_to(command, dir)
        .map_err(|error| Failure::new(Exit::DataDir, format!("{}: {error}", dir.display())))
}

//! Generates shell completions and man pages from the same clap definition as `--help`.

use std::{io, path::Path};

use clap_complete::Shell;

use crate::{
    args::help,
    exit::{Exit, Failure},
};

/// Runs `trellis completions SHELL`.
pub(crate) fn completions(shell: Shell) {
    clap_complete::generate(shell, &mut help::command(), "trellis", &mut io::stdout());
}

/// Runs `trellis man DIR`, which writes `trellis.1` and a page for each command.
pub(crate) fn write_man_pages(dir: &Path) -> Result<(), Failure> {
    // A command with `ServeArgs` has the display name `trellis`, so that `-v` prints the program's name as beanstalkd
    // does. It gets a man page only under a distinct name.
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

//! Generates shell completions and man pages from the same clap definition as `--help`.

use std::path::Path;

use clap_complete::Shell;
use trellis_cli::output::print;

use crate::{
    args::help,
    exit::{Exit, Failure},
};

/// Runs `trellis completions SHELL`.
pub(crate) fn completions(shell: Shell) {
    // The generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut help::command(), "trellis", &mut script);
    print(&String::from_utf8_lossy(&script));
}

/// Runs `trellis man DIR`, which writes `trellis.1` and a page for each command.
pub(crate) fn write_man_pages(dir: &Path) -> Result<(), Failure> {
    // A command with `ServeArgs` has the display name `trellis`, so that `-v` prints the program's
    // name as beanstalkd does. It gets a man page only under a distinct name.
    let command = help::command()
        .mut_subcommand("serve", |serve| serve.display_name("trellis-serve"))
        .mut_subcommand("restore", |restore| restore.display_name("trellis-restore"))
        .mut_subcommand("recover", |recover| recover.display_name("trellis-recover"))
        .mut_subcommand("config", |config| {
            config
                .mut_subcommand("check", |check| check.display_name("trellis-config-check"))
                .mut_subcommand("show", |show| show.display_name("trellis-config-show"))
        });
    clap_mangen::generate_to(command, dir)
        .map_err(|error| Failure::new(Exit::DataDir, format!("{}: {error}", dir.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_pages_exist(dir: &Path, command: &clap::Command, name: &str) {
        assert!(dir.join(format!("{name}.1")).exists(), "{name}.1");
        for child in command
            .get_subcommands()
            .filter(|child| !child.is_hide_set())
        {
            assert_pages_exist(dir, child, &format!("{name}-{}", child.get_name()));
        }
    }

    #[test]
    fn every_command_has_a_man_page() {
        let dir = tempfile::tempdir().expect("a directory");
        write_man_pages(dir.path()).expect("the pages are written");
        assert_pages_exist(dir.path(), &help::command(), "trellis");
    }
}

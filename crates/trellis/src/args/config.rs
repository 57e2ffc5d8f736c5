//! The arguments of `trellis config`.

use clap::Subcommand;

use super::ServeArgs;

/// Subcommands of `trellis config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate the configuration.
    ///
    /// Exits with 78 if it is invalid.
    Check {
        /// Do not require the certificate and token files or a readable data directory, which may
        /// exist only on the node's machine.
        #[arg(long)]
        skip_files: bool,
        #[command(flatten)]
        serve: Box<ServeArgs>,
    },
    /// Print the effective settings as a file that `--config` accepts.
    Show(Box<ServeArgs>),
}

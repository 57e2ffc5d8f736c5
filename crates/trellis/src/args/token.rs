//! The arguments of `trellis token`.

use std::path::PathBuf;

use clap::Subcommand;
use trellis_cli::{args::CommonArgs, units::days};

/// Subcommands of `trellis token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token in the cluster or in an access file.
    ///
    /// The token is printed only once; only its hash is stored.
    Create {
        /// Name of the token's owner, which is logged with each change.
        name: String,
        /// Permissions, separated by commas: admin (everything) or backup; for the HTTP API also
        /// read, produce, consume, convert or admin with :QUEUE or :PREFIX*.
        #[arg(long, value_name = "RIGHT", required = true, value_delimiter = ',')]
        rights: Vec<String>,
        /// Access file that the nodes read (`admin_access`). Created if missing. With -, the entry
        /// is printed after the token instead. Without this flag, the cluster stores the token,
        /// which is then valid only for the HTTP API.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Days until the token expires.
        #[arg(long, value_name = "DAYS", value_parser = days)]
        days: Option<u32>,
        /// Create an access key for SQS clients, and print it as environment variables.
        #[arg(long)]
        sqs: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// List tokens, without their secrets.
    #[command(alias = "ls")]
    List {
        /// Access file to read. Default: list the tokens that the cluster stores.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Revoke a token.
    #[command(aliases = ["rm", "remove", "delete"])]
    Revoke {
        /// ID or name of the token.
        token: String,
        /// Access file from which to remove it. Default: revoke a token that the cluster stores.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        #[command(flatten)]
        common: CommonArgs,
    },
}

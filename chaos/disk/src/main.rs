//! `trellis-chaos-disk`: mounts a faulty file system.

use clap::Parser;
use trellis_chaos_disk::{MountArgs, serve};

#[derive(Parser)]
#[command(version, about)]
enum Cli {
    /// Mount an empty file system, and serve it until standard input is closed.
    Mount(MountArgs),
}

fn main() -> anyhow::Result<()> {
    let Cli::Mount(args) = Cli::parse();
    serve(args)
}

//! `trellis idle`: keeps a container running, so that offline commands can be executed in it.

use trellis_cli::output::print_stderr;

use crate::{
    exit::{Exit, Failure},
    serve::signals::{SignalAction, Signals},
};

/// Blocks until a signal arrives that would stop a node.
pub(crate) fn run() -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;
    runtime.block_on(async {
        let mut signals = Signals::new()?;
        print_stderr("idle until SIGTERM or SIGINT; no node is running\n");
        while signals.next().await != SignalAction::Stop {}
        Ok(())
    })
}

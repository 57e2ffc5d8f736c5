//! Pausing and resuming all webhooks and schedules.

use trellis_api::{
    Operation,
    cluster::{Outgoing, OutgoingState},
    routes::{PauseOutgoing, ResumeOutgoing, ShowOutgoing},
};

use super::args::OutgoingCommand;
use crate::{args::CommonArgs, client::Client, exit::Failure};

/// Runs a subcommand of `trellis outgoing`.
pub fn outgoing(command: OutgoingCommand) -> Result<(), Failure> {
    match command {
        OutgoingCommand::Show { common } => run::<ShowOutgoing>(&common).map(drop),
        OutgoingCommand::Pause { common } => run::<PauseOutgoing>(&common)?.require_all_shards(),
        OutgoingCommand::Resume { common } => run::<ResumeOutgoing>(&common)?.require_all_shards(),
    }
}

fn run<O: Operation<Path = (), Body = (), Response = Outgoing>>(
    common: &CommonArgs,
) -> Result<Client, Failure> {
    let client = common.connect()?;
    let response = client.call(&O::request((), ()))?;
    common.print(&response, |outgoing| {
        format!("{}\n", describe(outgoing.state))
    })?;
    Ok(client)
}

fn describe(state: OutgoingState) -> &'static str {
    match state {
        OutgoingState::On => "webhooks and schedules are active",
        OutgoingState::Paused => {
            "webhooks and schedules are paused (resume them with `trellis outgoing resume`)"
        }
        OutgoingState::Restored => {
            "webhooks and schedules are paused because this cluster was restored or recovered (resume them with \
             `trellis outgoing resume`)"
        }
    }
}

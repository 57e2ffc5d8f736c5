//! `trellis tubes`: inspects, clears and places tubes.

use trellis_cli::{
    admin::{groups, top},
    queues,
};

use crate::{args::TubesCommand, exit::Failure};

/// Runs the subcommands of `trellis tubes`.
pub(super) fn run(command: TubesCommand) -> Result<(), Failure> {
    match command {
        TubesCommand::List {
            endpoint,
            sort,
            prefix,
            json,
        } => top::tubes(&endpoint, sort, &prefix, json),
        TubesCommand::OneTube(command) => queues::run_for_tube(command),
        TubesCommand::Place {
            pattern,
            group,
            wait,
            force,
            admin,
        } => groups::place(&pattern, &group, wait, force, &admin),
        TubesCommand::Relocate(args) => trellis_transfer::relocation::run(&args),
        TubesCommand::Unplace { pattern, admin } => groups::place(&pattern, &[], 0, false, &admin),
        TubesCommand::Jobs {
            tube,
            filter,
            page,
            common,
        } => queues::messages(&tube, &filter, &page, &common),
        TubesCommand::Clear {
            tube,
            ids,
            in_flight,
            filter,
            confirm,
            common,
        } => queues::purge(&tube, &ids, in_flight, &filter, &confirm, &common),
    }
}

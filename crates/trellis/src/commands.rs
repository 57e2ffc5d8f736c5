//! Dispatches the command line. Most commands that need only a client are implemented in
//! `trellis_cli`, and those for imports and backup files in `trellis_transfer`.

mod config;
mod drain;
mod health;
mod idle;
mod local;
mod manual;
mod member;
mod proxy;
mod rebuild;
mod recover;
mod restore;
mod snapshot;
mod status;
mod token;
mod tubes;

use trellis_cli::{
    admin::{self, groups, scale, top},
    outgoing, project, queues, worker,
};
use trellis_consensus::IoCause;
use trellis_transfer::backup;

use crate::{
    args::{Command, UpgradeCommand},
    exit::{Exit, Failure},
    serve,
};

/// Runs a command to completion.
pub(crate) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Serve(args) => serve::run(&args).map_err(allow_restart),
        Command::Local(args) => local::run(&args),
        Command::Proxy(args) => proxy::run(&args).map_err(allow_restart),
        Command::Status { admin, json } => status::run(&admin, json),
        Command::Top { admin, every } => top::top(&admin, every),
        Command::Queues { what } => queues::run(*what),
        Command::Worker(args) => worker::run(&args),
        Command::Apply(args) => project::run(&args),
        Command::Webhooks { what } => outgoing::webhooks(what),
        Command::Schedules { what } => outgoing::schedules(*what),
        Command::Outgoing { what } => outgoing::outgoing(what),
        Command::Tubes { what } => tubes::run(what),
        Command::Member { what } => member::run(what),
        Command::Group { what } => groups::run(what),
        Command::Upgrade {
            what: UpgradeCommand::Finish { admin },
        } => admin::upgrade::finish(&admin),
        Command::Upgrade {
            what: UpgradeCommand::Check(args),
        } => admin::upgrade::check(&args),
        Command::Import(args) => trellis_transfer::import(&args),
        Command::Export(args) => trellis_transfer::export(&args),
        Command::Snapshot { admin } => snapshot::run(&admin),
        Command::Backup { what } => backup::run(what),
        Command::Restore {
            file,
            group,
            if_empty,
            force,
            json,
            serve,
        } => restore::run(&file, group, if_empty, force, json, &serve),
        Command::Recover {
            give_up,
            if_needed,
            only_on,
            force,
            json,
            serve,
        } => recover::run(
            &serve,
            give_up.as_deref(),
            if_needed,
            only_on.as_deref(),
            force,
            json,
        ),
        Command::Drain {
            now: true, admin, ..
        } => drain::drain_now(&admin),
        Command::Drain { wait, admin, .. } => drain::drain_and_wait(&admin, wait),
        Command::Scale { to, admin } => scale::run(&admin, &to),
        Command::Rebuild {
            data_dir: Some(dir),
            salvage: true,
            bodies_from,
            discard,
            ..
        } => rebuild::salvage(&dir, &bodies_from, &discard),
        Command::Rebuild {
            data_dir,
            config,
            force,
            admin,
            ..
        } => rebuild::run(&admin, data_dir.as_deref(), config, force),
        Command::Health { wait, admin } => health::run(&admin, wait),
        Command::Idle => idle::run(),
        Command::Token { what } => token::run(what),
        Command::Config { what } => config::run(what),
        Command::Completions { shell } => {
            manual::completions(shell);
            Ok(())
        }
        Command::Man { folder: dir } => manual::write_man_pages(&dir),
    }
}

/// Replaces an exit code after which systemd does not restart a server, if the cause may pass. A
/// certificate on a network volume, for example, may be readable a moment later.
fn allow_restart(mut failure: Failure) -> Failure {
    let is_permanent = matches!(failure.exit, Exit::Config | Exit::DataDir);
    if is_permanent && IoCause::may_pass(&failure.message) {
        failure.exit = Exit::System;
    }
    failure
}

#[cfg(test)]
mod tests {
    use std::io;

    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_file_that_may_become_readable_does_not_prevent_a_restart() {
        let exit_after = |errno: Errno| {
            let message = format!("cannot read tls.key: {}", io::Error::from(errno));
            allow_restart(Failure::new(Exit::Config, message)).exit
        };
        for errno in [
            Errno::IO,
            Errno::STALE,
            Errno::NFILE,
            Errno::NOLCK,
            Errno::TIMEDOUT,
        ] {
            assert_eq!(exit_after(errno), Exit::System, "{errno}");
        }
        for errno in [Errno::NOENT, Errno::ACCESS, Errno::ROFS] {
            assert_eq!(exit_after(errno), Exit::Config, "{errno}");
        }
    }
}

//! Starts beanstalkd.

use std::path::Path;

use super::{Launcher, Server, free_ports};
use crate::drive::Protocol;

impl Server {
    /// Starts beanstalkd on a free port, with the additional `args`. If they include `-b`, a binlog
    /// directory is inserted after it.
    pub(crate) fn beanstalkd(
        program: &Path,
        args: &[&str],
        launcher: &Launcher,
    ) -> anyhow::Result<Self> {
        let port = free_ports(1)?;
        let mut server = Self::new("beanstalkd", launcher, Protocol::Beanstalk, &[port])?;
        let mut command = launcher.command(program);
        command.args(["-l", "127.0.0.1", "-p", &port.to_string()]);
        for arg in args {
            command.arg(arg);
            if *arg == "-b" {
                command.arg(launcher.create_subdir("log")?);
            }
        }
        server.spawn(command)?;
        server.wait_until_ready()
    }
}

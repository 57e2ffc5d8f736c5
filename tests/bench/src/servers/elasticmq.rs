//! Starts ElasticMQ, an in-memory server for the SQS protocol.

use std::path::Path;

use super::{Launcher, Server, free_ports};
use crate::drive::Protocol;

impl Server {
    /// Starts ElasticMQ on loopback, without persistence or logging. `jars` is the directory of its
    /// jar files.
    pub(crate) fn elasticmq(jars: &Path, launcher: &Launcher) -> anyhow::Result<Self> {
        let port = free_ports(1)?;
        let mut server = Self::new("elasticmq", launcher, Protocol::Sqs, &[port])?;
        let logging = launcher.create_subdir("elasticmq")?.join("logback.xml");
        std::fs::write(
            &logging,
            r#"<configuration><root level="OFF"/></configuration>"#,
        )?;
        let mut command = launcher.command("java");
        // Use the garbage collector with the highest throughput, and a heap that need not grow
        // during a measurement.
        command.args(["-XX:+UseParallelGC", "-Xms1g"]);
        command.args([
            &format!("-Dlogback.configurationFile={}", logging.display()),
            "-Dpekko.loglevel=OFF",
            // Older versions would also open a port for statistics.
            "-Drest-stats.enabled=false",
            "-Drest-sqs.bind-hostname=127.0.0.1",
            &format!("-Drest-sqs.bind-port={port}"),
            "-Dnode-address.host=127.0.0.1",
            &format!("-Dnode-address.port={port}"),
        ]);
        command.arg("-cp").arg(jars.join("*"));
        command.arg("org.elasticmq.server.Main");
        server.spawn(command)?;
        server.wait_until_ready()
    }
}

//! ElasticMQ, an in-memory server for the SQS protocol.

use std::path::Path;

use super::{Launch, Server, free_ports};
use crate::drive::Tongue;

impl Server {
    /// Starts ElasticMQ on loopback, without storage or logging. `jars` is the directory of its class path.
    pub(crate) fn elasticmq(jars: &Path, launch: &Launch) -> anyhow::Result<Self> {
        let port = free_ports(1)?;
        let mut server = Self::new("elasticmq", launch, Tongue::Sqs, &[port])?;
        let logging = launch.folder("elasticmq")?.join("logback.xml");
        std::fs::write(
            &logging,
            r#"<configuration><root level="OFF"/></configuration>"#,
        )?;
        let mut command = launch.command("java");
        // The collector with the highest throughput, and a heap that need not grow during a measurement.
        command.args(["-XX:+UseParallelGC", "-Xms1g"]);
        command.args([
            &format!("-Dlogback.configurationFile={}", logging.display()),
            "-Dpekko.loglevel=OFF",
            // Older versions have a statistics port.
            "-Drest-stats.enabled=false",
            "-Drest-sqs.bind-hostname=127.0.0.1",
            &format!("-Drest-sqs.bind-port={port}"),
            "-Dnode-address.host=127.0.0.1",
            &format!("-Dnode-address.port={port}"),
        ]);
        command.arg("-cp").arg(jars.join("*"));
        command.arg("org.elasticmq.server.Main");
        server.spawn(command)?;
        server.ready()
    }
}

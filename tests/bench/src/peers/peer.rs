//! The systems that Trellis is compared with, and how to find, describe and start each.

use std::path::PathBuf;

use clap::ValueEnum;

use crate::drive::Protocol;
use crate::servers::{Launcher, NatsSync, Server, program_version};

/// A queue server in a specific configuration. etcd is not a queue, and serves as a reference for a
/// store that uses Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Peer {
    /// beanstalkd without a binlog.
    Beanstalkd,
    /// beanstalkd with a binlog and its default sync interval.
    BeanstalkdLog,
    /// beanstalkd with a binlog that is synced on every write.
    BeanstalkdF0,
    /// One Redis server whose append-only file is synced before each reply.
    Redis,
    /// Three RabbitMQ nodes with a quorum queue.
    Rabbitmq,
    /// Three NATS servers that sync before they acknowledge.
    NatsAlways,
    /// Three NATS servers with the default sync interval.
    Nats,
    /// Three etcd members.
    Etcd,
}

/// The directory in which Debian's package installs the upstream RabbitMQ release, with its
/// original scripts.
const RABBITMQ_RELEASES: &str = "/usr/lib/rabbitmq/lib";
const ERLANG_RELEASES: &str = "/usr/lib/erlang/releases";

impl Peer {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Beanstalkd => "beanstalkd, no log",
            Self::BeanstalkdLog => "beanstalkd -b",
            Self::BeanstalkdF0 => "beanstalkd -b -f0",
            Self::Redis => "Redis, AOF always",
            Self::Rabbitmq => "RabbitMQ, quorum queue",
            Self::NatsAlways => "NATS R3, sync always",
            Self::Nats => "NATS R3, default sync",
            Self::Etcd => "etcd, 3 members",
        }
    }

    /// Describes the peer's configuration and what its acknowledgement guarantees, for the report.
    pub(crate) fn settings(self) -> &'static str {
        match self {
            Self::Beanstalkd => "one process, in memory: a crash loses all jobs",
            Self::BeanstalkdLog => "one process, -b: syncs every 50 ms, replies without waiting",
            Self::BeanstalkdF0 => "one process, -b -f0: syncs before it replies",
            Self::Redis => {
                "one process, appendonly yes, appendfsync always, save \"\": syncs before it replies; put = LPUSH, \
                 reserve = BRPOPLPUSH to the worker's own list, delete = LREM"
            }
            Self::Rabbitmq => {
                "three nodes, one quorum queue, persistent messages, publisher confirms (a majority has synced); \
                 reserve = delivery to a consumer with prefetch = depth, delete = ack, which AMQP does not confirm"
            }
            Self::NatsAlways => {
                "three servers, work-queue stream of 3 replicas in files, sync_interval: always (a majority has synced); \
                 reserve = pull of one, delete = ack, confirmed by the server"
            }
            Self::Nats => {
                "the same with the default sync_interval (2 min): acknowledges unsynced writes"
            }
            Self::Etcd => {
                "three members, defaults except for the quota (8 GiB): a majority has synced; put = a new key, \
                 reserve = nothing, delete = delete the key"
            }
        }
    }

    pub(crate) fn protocol(self) -> Protocol {
        match self {
            Self::Beanstalkd | Self::BeanstalkdLog | Self::BeanstalkdF0 => Protocol::Beanstalk,
            Self::Redis => Protocol::Redis,
            Self::Rabbitmq => Protocol::Amqp,
            Self::NatsAlways | Self::Nats => Protocol::Nats,
            Self::Etcd => Protocol::Etcd,
        }
    }

    /// Returns true if the peer takes so long to start that one instance is reused for all loads.
    pub(crate) fn starts_slowly(self) -> bool {
        self == Self::Rabbitmq
    }

    fn program_name(self) -> &'static str {
        match self {
            Self::Beanstalkd | Self::BeanstalkdLog | Self::BeanstalkdF0 => "beanstalkd",
            Self::Redis => "redis-server",
            Self::Rabbitmq => "rabbitmq-server",
            Self::NatsAlways | Self::Nats => "nats-server",
            Self::Etcd => "etcd",
        }
    }

    /// Returns the path of the peer's executable, or `None` if it is not installed.
    pub(crate) fn program(self) -> Option<PathBuf> {
        let name = self.program_name();
        if self == Self::Rabbitmq {
            let releases = std::fs::read_dir(RABBITMQ_RELEASES).ok()?;
            let mut scripts = releases
                .flatten()
                .map(|release| release.path().join("sbin").join(name));
            return scripts.find(|script| script.is_file());
        }
        let path = std::env::var_os("PATH")?;
        std::env::split_paths(&path)
            .map(|dir| dir.join(name))
            .find(|program| program.is_file())
    }

    /// Returns the peer's version, for the report.
    pub(crate) fn version(self) -> String {
        let Some(program) = self.program() else {
            return "not installed".to_owned();
        };
        let version = match self {
            Self::Beanstalkd | Self::BeanstalkdLog | Self::BeanstalkdF0 => {
                program_version(&program, "-v")
            }
            Self::Rabbitmq => {
                // Running RabbitMQ would start an Erlang VM, so take the version from the name of
                // its release directory.
                let release = program.ancestors().nth(2);
                release
                    .and_then(|path| path.file_name())
                    .map(|path| format!("{}, Erlang {}", path.to_string_lossy(), erlang_release()))
            }
            _ => program_version(&program, "--version")
                .map(|version| version.split(" sha=").next().unwrap_or_default().to_owned()),
        };
        version.unwrap_or_else(|| "of unknown version".to_owned())
    }

    /// Starts the peer and waits until it accepts a put.
    pub(crate) fn start(self, launcher: &Launcher) -> anyhow::Result<Server> {
        let program = self
            .program()
            .ok_or_else(|| anyhow::anyhow!("{} is not installed", self.program_name()))?;
        match self {
            Self::Beanstalkd => Server::beanstalkd(&program, &[], launcher),
            Self::BeanstalkdLog => Server::beanstalkd(&program, &["-b"], launcher),
            Self::BeanstalkdF0 => Server::beanstalkd(&program, &["-b", "-f0"], launcher),
            Self::Redis => Server::redis(&program, launcher),
            Self::Rabbitmq => Server::rabbitmq(&program, launcher),
            Self::NatsAlways => Server::nats(&program, NatsSync::Always, launcher),
            Self::Nats => Server::nats(&program, NatsSync::Default, launcher),
            Self::Etcd => Server::etcd(&program, launcher),
        }
    }
}

/// Returns the installed Erlang release, which is the name of a numbered directory.
fn erlang_release() -> String {
    let releases = std::fs::read_dir(ERLANG_RELEASES).into_iter().flatten();
    releases
        .flatten()
        .map(|release| release.file_name().to_string_lossy().into_owned())
        .find(|name| name.parse::<u32>().is_ok())
        .unwrap_or_else(|| "of unknown release".to_owned())
}

//! Process tests of the cluster: the beanstalkd protocol, failover, membership, backups and upgrades.

mod addresses;
mod api_errors;
mod applications;
mod backup;
mod basics;
mod checked;
mod clients;
mod containers;
mod data_dirs;
mod drain;
mod duplicates;
mod failover;
mod groups;
mod mixed_versions;
mod partition;
mod protocol;
mod proxy;
mod resource_limits;
mod takeover;
mod tls;
mod toolchain;
mod transfer;
mod upgrade;

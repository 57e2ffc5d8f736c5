//! The cluster: the beanstalkd protocol, failover, membership, backups, imports and exports.

mod addresses;
mod api_errors;
mod backup;
mod basics;
mod checked;
mod containers;
mod drain;
mod duplicates;
mod failover;
mod frameworks;
mod groups;
mod long_jobs;
mod metrics;
mod protocol;
mod proxy_protocol;
mod scrub;
mod split_brain;
mod takeover;
mod tls;
mod transfer;
mod unused_tubes;

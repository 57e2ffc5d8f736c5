//! Rolling upgrades from the previous release, and the data and backups of all releases.

mod data_dirs;
mod failed_jobs;
mod fast_election;
mod mixed_groups;
mod mixed_versions;
mod old_cluster;
mod rights;
mod rolling;

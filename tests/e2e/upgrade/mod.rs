//! Earlier releases: rolling upgrades, mixed clusters, and their data directories and backups.

mod data_dirs;
mod mixed_groups;
mod mixed_versions;
mod rolling;

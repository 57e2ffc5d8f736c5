//! Implements the node's storage traits with `trellis_store`, and maps the store's errors to exit
//! codes.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use trellis_consensus::IoCause;
use trellis_consensus::Membership;
use trellis_node::cluster::{Disk, DiskSpace, Identity, IdentityChange, IdentityRecord};
use trellis_node::cluster::{ScrubOutcome, ScrubRecord};
use trellis_rpc::pb::ClockCheckpoint;
use trellis_store::{
    IdentityError, IdentityStore, ListedMember, LogStore, OpenError, Quarantine, RocksStateStore,
    free_space, read_clock_checkpoint, write_clock_checkpoint, write_member_list,
};
use trellis_types::{NodeId, manual_link};

use super::scrub::Scrubber;
use crate::{
    exit::{Exit, Failure},
    recovery::advice,
};

/// Implements [`Identity`] with the record in the data directory.
pub(super) struct DiskIdentity(pub(super) IdentityStore);

impl Identity for DiskIdentity {
    fn get(&self) -> IdentityRecord {
        let stored = self.0.get();
        IdentityRecord {
            node: stored.node,
            name: stored.name,
            cluster: stored.cluster,
            epoch: stored.epoch,
            former_address: stored.former_address,
            awaits_initial_members: stored.admits_initial_members,
            former_members: stored.former_members,
            replaced_cluster: stored.replaced_cluster,
            has_run_without_peers: stored.has_run_without_peers,
            secret: stored.secret,
            known_peers: stored.known_peers,
        }
    }

    fn update(&self, change: IdentityChange) -> io::Result<IdentityRecord> {
        match change {
            IdentityChange::NextEpoch => {
                // Return the epoch of this increment, even if another one has followed it.
                let epoch = self.0.next_epoch()?;
                return Ok(IdentityRecord {
                    epoch,
                    ..self.get()
                });
            }
            IdentityChange::Bind(cluster) => self.0.bind(cluster).map_err(to_io)?,
            IdentityChange::Unbind => self.0.unbind().map_err(to_io)?,
            IdentityChange::Name(name) => self.0.set_name(&name)?,
            IdentityChange::FormerAddress(address) => self.0.set_former_address(address)?,
            IdentityChange::InitialMembersJoined => self.0.stop_admitting_members()?,
            IdentityChange::ForgetFormerMember(name) => self.0.forget_former_member(&name)?,
            IdentityChange::RanWithoutPeers => self.0.record_run_without_peers()?,
            IdentityChange::Admission(secret, peers) => self.0.set_admission(secret, peers)?,
        }
        Ok(self.get())
    }
}

fn to_io(error: IdentityError) -> io::Error {
    match error {
        IdentityError::Io(error) => error,
        other => io::Error::other(other.to_string()),
    }
}

/// Implements [`Disk`] for the data directory, with its log and state store.
pub(super) struct Volume {
    pub(super) dir: PathBuf,
    pub(super) log: LogStore,
    pub(super) state: Arc<RocksStateStore>,
    pub(super) scrubber: Scrubber,
    /// The reason in the directory's quarantine file when the store was opened, if it had one.
    pub(super) quarantine_reason: Option<String>,
}

impl Disk for Volume {
    fn space(&self) -> io::Result<DiskSpace> {
        let space = free_space(&self.dir)?;
        Ok(DiskSpace {
            // Space that pending writes and compactions will need does not count as free.
            free: space.free.saturating_sub(self.state.pending_disk_bytes()),
            total: space.total,
        })
    }

    fn log_bytes_after(&self, index: Option<u64>) -> u64 {
        self.log.bytes_after(index)
    }

    fn log_bytes_appended(&self) -> u64 {
        self.log.appended_bytes()
    }

    fn log_index_keeping(&self, bytes: u64) -> Option<u64> {
        self.log.index_keeping(bytes)
    }

    fn state_bytes(&self) -> u64 {
        self.state.bytes()
    }

    fn has_deferred_copies(&self) -> bool {
        self.state.has_deferred_copies()
    }

    fn scrub_record(&self) -> ScrubRecord {
        let stored = self.state.scrub_file().get();
        ScrubRecord {
            scheduled_from_s: stored.scheduled_from,
            damage: stored.damage,
            installs: self.state.completed_installs(),
        }
    }

    fn schedule_scrubs_from(&self, seconds: u64) {
        let file = self.state.scrub_file();
        file.update(|record| record.scheduled_from = seconds);
    }

    fn scrub(&self) -> BoxFuture<'static, ScrubOutcome> {
        Box::pin(self.scrubber.clone().run())
    }

    fn oldest_write_age(&self) -> Option<Duration> {
        self.log.stalled_for()
    }

    fn compact(&self) -> io::Result<()> {
        self.state.compact()?;
        self.log.compact()
    }

    fn quarantine(&self, reason: &str) -> io::Result<()> {
        Quarantine::diverged(reason).write(&self.dir)
    }

    fn quarantine_reason(&self) -> Option<String> {
        self.quarantine_reason.clone()
    }

    fn clock_checkpoint(&self) -> Option<ClockCheckpoint> {
        read_clock_checkpoint(&self.dir)
    }

    fn write_clock_checkpoint(&self, checkpoint: ClockCheckpoint) -> io::Result<()> {
        write_clock_checkpoint(&self.dir, checkpoint)
    }

    fn write_member_list(&self, membership: &Membership, local_id: NodeId) -> io::Result<()> {
        let members = membership.members.values().map(|member| ListedMember {
            name: member.name.clone(),
            address: member.address.clone(),
            voter: membership.is_voter(member.id),
            is_local: member.id == local_id,
        });
        write_member_list(&self.dir, &members.collect::<Vec<_>>())
    }
}

/// Returns the exit code for an I/O error in the data directory. A supervisor does not restart a
/// node after [`Exit::DataDir`], so an error that may pass gets another code.
pub(super) fn data_dir_exit(error: &io::Error) -> Exit {
    match IoCause::of(&error.to_string()) {
        _ if error.kind() == io::ErrorKind::StorageFull => Exit::Disk,
        IoCause::NoSpace | IoCause::Device => Exit::Disk,
        IoCause::NoResources => Exit::System,
        IoCause::Refused | IoCause::Unknown => Exit::DataDir,
    }
}

/// Converts an error in opening the data directory to an exit code and a message with advice.
pub(crate) fn open_failure(error: OpenError) -> Failure {
    let exit = match &error {
        OpenError::Io { source, .. } => data_dir_exit(source),
        OpenError::InUse { .. } | OpenError::OtherUser { .. } => Exit::DataDir,
        OpenError::NewerFormat { .. }
        | OpenError::OlderFormat { .. }
        | OpenError::NoFormat { .. }
        | OpenError::ForeignFiles { .. }
        | OpenError::IncompleteRestore { .. } => Exit::Incompatible,
        OpenError::NoNode { .. } | OpenError::ContainsNode { .. } => Exit::Failed,
        OpenError::LogDamaged { .. } | OpenError::StateDamaged { .. } => Exit::Damaged,
        _ => Exit::Disk,
    };
    let mut message = error.to_string();
    if exit == Exit::Damaged {
        message = format!(
            "{message}; this node is quarantined: `trellis rebuild` moves the data aside and copies it from the other nodes; without an intact one, use `--salvage` ({})",
            manual_link("docs/operations/troubleshooting.md#a-node-is-quarantined")
        );
    }
    if let Some(source) = std::error::Error::source(&error) {
        message = format!("{message}: {source}");
    }
    if let OpenError::OtherUser { owner, .. } = &error {
        let user = advice::user_name(*owner).unwrap_or_else(|| format!("'#{owner}'"));
        message.push_str(&format!(
            "; repeat the command with `sudo -u {user}`; if the node is to run as root, first make root the owner of \
             its data directory and all files in it"
        ));
    }
    if let OpenError::NoNode { dir } = &error {
        if let Some(moved) = advice::moved_data(dir) {
            message = format!("{message}; {moved}");
        } else if trellis_store::is_being_rebuilt(dir) {
            message = format!(
                "{message}; a rebuild has set this data aside; {}",
                advice::undo_rebuild()
            );
        }
    }
    if matches!(&error, OpenError::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull)
    {
        message.push_str("; free some disk space and restart this node");
    }
    if let OpenError::Io { source, .. } = &error
        && source.kind() == io::ErrorKind::PermissionDenied
    {
        let user = nix::unistd::geteuid();
        message.push_str(&format!(
            "; this process runs as user {}, who must own the directory and all its files",
            advice::user_name(user.as_raw()).unwrap_or_else(|| user.to_string())
        ));
    }
    if let OpenError::Io { source, .. } = &error
        && source.kind() == io::ErrorKind::ReadOnlyFilesystem
    {
        message.push_str("; under systemd, add the directory to the unit's ReadWritePaths");
    }
    Failure::new(exit, message)
}

//! In-memory implementations of [`Identity`] and [`Disk`], for tests and simulations.
//!
//! The values outlive a simulated crash of their node, as synced data on a real disk would.

use std::{
    io,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use trellis_rpc::pb::ClockCheckpoint;
use trellis_types::NodeId;

use crate::{Disk, DiskSpace, Identity, IdentityChange, IdentityRecord, ScrubOutcome, ScrubRecord};

/// An [`Identity`] that is stored in memory.
#[derive(Debug)]
pub struct MemoryIdentity {
    record: Mutex<IdentityRecord>,
}

impl MemoryIdentity {
    /// Creates the identity of a node that has never started.
    pub fn new(node: NodeId) -> Self {
        Self {
            record: Mutex::new(IdentityRecord {
                node,
                ..IdentityRecord::default()
            }),
        }
    }

    /// Creates the identity of a restored cluster's first node, which awaits the other initial
    /// members. Only a recovery knows the `former_members`.
    pub fn restored(node: NodeId, former_members: Vec<trellis_consensus::Member>) -> Self {
        let identity = Self::new(node);
        identity.record.lock().awaits_initial_members = true;
        identity.record.lock().former_members = former_members;
        identity
    }

    /// Returns an independent copy, like a copy of the data directory made at this moment.
    pub fn copy(&self) -> Self {
        Self {
            record: Mutex::new(self.record.lock().clone()),
        }
    }

    /// Returns a copy without the fields that a data directory of release 0.8.0 lacks.
    pub fn copy_as_of_0_8(&self) -> Self {
        Self {
            record: Mutex::new(IdentityRecord {
                has_run_without_peers: false,
                secret: None,
                known_peers: Vec::new(),
                ..self.record.lock().clone()
            }),
        }
    }
}

impl Identity for MemoryIdentity {
    fn get(&self) -> IdentityRecord {
        self.record.lock().clone()
    }

    fn update(&self, change: IdentityChange) -> io::Result<IdentityRecord> {
        let mut record = self.record.lock();
        match change {
            IdentityChange::NextEpoch => record.epoch.0 += 1,
            IdentityChange::Bind(cluster) => match record.cluster {
                Some(bound) if bound != cluster => {
                    return Err(io::Error::other(format!("bound to cluster {bound}")));
                }
                _ => record.cluster = Some(cluster),
            },
            IdentityChange::Unbind => record.cluster = None,
            IdentityChange::Name(name) => record.name = name,
            IdentityChange::FormerAddress(address) => record.former_address = address,
            IdentityChange::InitialMembersJoined => record.awaits_initial_members = false,
            IdentityChange::ForgetFormerMember(name) => {
                record.former_members.retain(|member| member.name != name);
            }
            IdentityChange::RanWithoutPeers => record.has_run_without_peers = true,
            IdentityChange::Admission(secret, known_peers) => {
                record.secret = Some(secret);
                record.known_peers = known_peers;
            }
        }
        Ok(record.clone())
    }
}

/// A [`Disk`] whose free space and damage the test controls.
#[derive(Debug)]
pub struct MemoryDisk {
    free: AtomicU64,
    total: u64,
    compactions: AtomicU64,
    quarantine_reason: Mutex<Option<String>>,
    clock_checkpoint: Mutex<Option<ClockCheckpoint>>,
    scrub_record: Mutex<ScrubRecord>,
}

impl MemoryDisk {
    /// Creates a volume of `total` bytes, all of them free.
    pub fn new(total: u64) -> Self {
        Self {
            free: AtomicU64::new(total),
            total,
            compactions: AtomicU64::new(0),
            quarantine_reason: Mutex::new(None),
            clock_checkpoint: Mutex::new(None),
            scrub_record: Mutex::default(),
        }
    }

    /// Sets the free space that the disk reports.
    pub fn set_free(&self, bytes: u64) {
        self.free.store(bytes, Ordering::Relaxed);
    }

    /// Records damage, as if a scrub had found it.
    pub fn record_damage(&self, description: &str) {
        self.scrub_record.lock().damage = Some(description.to_owned());
    }

    /// The number of calls to [`Disk::compact`] so far.
    pub fn compactions(&self) -> u64 {
        self.compactions.load(Ordering::Relaxed)
    }
}

impl Disk for MemoryDisk {
    fn space(&self) -> io::Result<DiskSpace> {
        Ok(DiskSpace {
            free: self.free.load(Ordering::Relaxed),
            total: self.total,
        })
    }

    fn log_bytes_after(&self, _: Option<u64>) -> u64 {
        0
    }

    fn log_bytes_appended(&self) -> u64 {
        0
    }

    fn log_index_keeping(&self, _: u64) -> Option<u64> {
        None
    }

    fn state_bytes(&self) -> u64 {
        0
    }

    fn scrub_record(&self) -> ScrubRecord {
        self.scrub_record.lock().clone()
    }

    fn schedule_scrubs_from(&self, seconds: u64) {
        self.scrub_record.lock().scheduled_from_s = seconds;
    }

    fn scrub(&self) -> BoxFuture<'static, ScrubOutcome> {
        let damage = self.scrub_record().damage;
        Box::pin(async { damage.map_or(ScrubOutcome::Intact, ScrubOutcome::Damaged) })
    }

    fn oldest_write_age(&self) -> Option<Duration> {
        None
    }

    fn compact(&self) -> io::Result<()> {
        self.compactions.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn quarantine(&self, reason: &str) -> io::Result<()> {
        *self.quarantine_reason.lock() = Some(reason.to_owned());
        Ok(())
    }

    fn clock_checkpoint(&self) -> Option<ClockCheckpoint> {
        *self.clock_checkpoint.lock()
    }

    fn write_clock_checkpoint(&self, checkpoint: ClockCheckpoint) -> io::Result<()> {
        *self.clock_checkpoint.lock() = Some(checkpoint);
        Ok(())
    }

    fn quarantine_reason(&self) -> Option<String> {
        self.quarantine_reason.lock().clone()
    }
}

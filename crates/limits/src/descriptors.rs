//! Keeps clients and webhooks from using up the file descriptors. Storage would treat a failure to
//! open a file as a disk failure.
//!
//! The kernel always assigns the lowest free number, so a new socket with the number 240 shows that
//! at least 240 other descriptors are open. All ports thus share one count without keeping it.

use std::{
    io,
    os::fd::{AsFd as _, AsRawFd},
    sync::LazyLock,
};

use rustix::process::{Resource, getrlimit};
use tokio::sync::Notify;

use crate::client_log::ClientLog;

/// Clients leave a tenth of the descriptors, up to this number, to storage, peers and the admin
/// port.
const RESERVED_MAX: u64 = 128;
/// Webhooks leave a fifth of the descriptors, up to this number. That is twice what clients leave,
/// so that a slow receiver cannot lock out all clients.
const WEBHOOK_RESERVED_MAX: u64 = 2 * RESERVED_MAX;

static REFUSALS: LazyLock<ClientLog> = LazyLock::new(|| ClientLog::new("refusing connections"));

static SHORTAGE: Notify = Notify::const_new();

/// Resolves when any port accepts a socket while less than a quarter of its descriptors is left.
/// Closing an unneeded connection then makes room before a client is refused.
pub async fn descriptor_shortage() {
    SHORTAGE.notified().await;
}

/// Determines which descriptors the connections of a port may use.
#[derive(Clone, Copy, Debug)]
pub enum PortKind {
    Client,
    /// May use half of the reserved descriptors, so that clients cannot lock out an operator.
    Admin,
}

impl PortKind {
    /// Returns whether a socket that was just accepted may stay open, and logs a refusal.
    pub fn may_keep(self, socket: &impl AsRawFd) -> bool {
        let limit = descriptor_limit();
        let reserved = (limit / 10).min(RESERVED_MAX);
        let usable = match self {
            Self::Client => limit - reserved,
            Self::Admin => limit - reserved / 2,
        };
        let open = socket.as_raw_fd() as u64;
        if open >= usable - usable / 4 {
            SHORTAGE.notify_waiters();
        }
        let fits = open < usable;
        if !fits {
            REFUSALS.record(&"too few file descriptors are left: raise the limit (ulimit -n)");
        }
        fits
    }
}

/// Returns whether a webhook may open another connection.
pub fn has_descriptor_for_webhook() -> bool {
    let limit = descriptor_limit();
    let usable = limit - (limit / 5).min(WEBHOOK_RESERVED_MAX);
    let probe = io::stderr().as_fd().try_clone_to_owned();
    probe.is_ok_and(|probe| (probe.as_raw_fd() as u64) < usable)
}

fn descriptor_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

//! The frontend's settings and their defaults.

use std::time::Duration;

use trellis_types::{AllowList, limits};

use crate::{listener::ListenAddress, socket::KeepAlive};

/// The settings of a [`Frontend`](crate::Frontend).
#[derive(Clone, Debug)]
pub struct FrontendSettings {
    /// The addresses to listen on.
    pub listen: Vec<ListenAddress>,
    /// The networks from which TCP clients may connect. Other connections are closed before any
    /// request is read.
    pub allow: AllowList,
    /// Networks whose connections must start with a PROXY header; empty for none. [`Self::allow`]
    /// then applies to the address in the header.
    pub proxies: AllowList,
    /// The size limit of a job's body.
    pub body_bytes_max: u32,
    /// The TCP settings that detect vanished clients.
    pub keep_alive: KeepAlive,
    /// The memory for the unsent replies of all connections together. Bodies stay in the store
    /// until they fit.
    pub unsent_reply_bytes_max: usize,
    /// A client that stops for this long while it sends a body or reads replies is disconnected if
    /// others need its memory.
    pub stall_timeout: Duration,
    /// The memory that busy connections share to read many commands at once. At the limit, reads
    /// get smaller.
    pub read_ahead_bytes_max: usize,
    /// The limit on the pipelined commands of all connections together, beyond a few guaranteed to
    /// each. At the limit, pipelines get shorter.
    pub pipelined_commands_max: usize,
    /// The limit on the watched tubes of all connections together, beyond a few guaranteed to each.
    /// At the limit, `watch` gets `OUT_OF_MEMORY`.
    pub watches_max: usize,
    /// The node's connection limit. The node enforces it, and the frontend divides it into shares.
    pub connections_max: usize,
}

impl FrontendSettings {
    /// Returns the default settings for these addresses.
    pub fn new(listen: Vec<ListenAddress>) -> Self {
        Self {
            listen,
            allow: AllowList::default(),
            proxies: AllowList::default(),
            body_bytes_max: limits::BODY_BYTES_DEFAULT,
            keep_alive: KeepAlive::default(),
            unsent_reply_bytes_max: limits::UNSENT_REPLY_BYTES_MAX,
            stall_timeout: STALL_TIMEOUT_DEFAULT,
            read_ahead_bytes_max: usize::MAX,
            pipelined_commands_max: usize::MAX,
            watches_max: usize::MAX,
            connections_max: usize::MAX,
        }
    }
}

/// The default of [`FrontendSettings::stall_timeout`]. A client that is reading at all makes
/// progress every few seconds.
const STALL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

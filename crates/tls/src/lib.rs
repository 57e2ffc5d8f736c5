//! Layer 1: TLS, certificates, reloading of files while a node runs, and the cryptography for tokens.
//!
//! This is the only crate that uses rustls or *ring*, so changing the cryptography provider affects no other. It is
//! independent of the protocol that a port serves.

mod aside;
mod client;
mod describe;
mod limited_log;
mod outgoing;
mod pair;
mod peers;
mod pem;
mod port;
mod secret;
mod self_signed;
mod server;
mod socket;
mod stream;
mod watched;

pub use aside::Handshakes;
pub use client::{connect_blocking, handshake_failure};
pub use limited_log::RateLimitedLog;
pub use outgoing::{outgoing, outgoing_without_roots};
pub use pair::provider;
pub use peers::{NoTls, PeerTls};
pub use pem::normalize_pem;
pub use port::{PortFigures, PortState};
pub use rustls::ClientConfig;
pub use secret::{hmac_sha256, is_same, sha256};
pub use server::{ClientCertificates, ServerTls, begins_with_tls};
pub use socket::TlsSocket;
pub use stream::{Mode, ServerStream};
pub use watched::Watched;

//! Layer 1: what protects the ports, whatever they speak. TLS, the certificates for it, files that are read again while
//! a node runs, and the little cryptography that tokens need.
//!
//! Architecture invariant: nobody else names rustls or *ring*, so that another provider of ciphers is a change here.
//! Nothing here knows what a port is for.

mod aside;
mod describe;
mod limited_log;
mod outgoing;
mod pair;
mod peers;
mod port;
mod secret;
mod server;
mod socket;
mod stream;
mod watched;

pub use aside::Handshakes;
pub use limited_log::RateLimitedLog;
pub use outgoing::{outgoing, outgoing_without_roots};
pub use pair::provider;
pub use peers::{NoTls, PeerTls};
pub use port::{PortFigures, PortState};
pub use secret::{hmac_sha256, is_same, random, sha256};
pub use server::{ClientCertificates, ServerTls, begins_with_tls};
pub use socket::TlsSocket;
pub use stream::{Mode, ServerStream};
pub use watched::Watched;

//! Layer 1: TLS, certificates, reloading of files while a node runs, and the cryptography for
//! tokens.
//!
//! This is the only crate of the server that depends directly on rustls or *ring*, so changing the
//! cryptography provider affects no other.

mod certificates;
mod client;
mod client_certificate;
mod client_stream;
mod client_verifier;
mod handshake;
mod handshake_pool;
mod metrics;
mod outgoing;
mod peers;
mod reload;
mod renewals;
mod secret;
mod self_signed;
mod server;
mod socket;
mod stream;
mod validity;

pub use certificates::crypto_provider;
pub use certificates::describe::OWN_CERTIFICATE;
pub use certificates::read_certificates;
pub use client::{ClientTls, connect_blocking, handshake_failure};
pub use client_certificate::ClientCertificate;
pub use client_stream::ClientStream;
pub use handshake_pool::HandshakePool;
pub use metrics::{PortMetrics, PortMonitor};
pub use outgoing::{named_certificates, outgoing, outgoing_without_roots};
pub use peers::{HandshakeError, PeerTls};
pub use reload::Reloadable;
pub use renewals::{CertificateHolder, ClientRenewals, RenewalStatus};
pub use rustls::ClientConfig;
pub use secret::{constant_time_eq, hmac_sha256, sha256};
pub use server::{ClientCertificates, ServerTls, starts_with_tls};
pub use socket::TlsSocket;
pub use stream::{Duplex, ServerStream, TlsMode};
pub use validity::HandshakeValidity;

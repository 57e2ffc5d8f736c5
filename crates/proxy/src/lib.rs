//! Layer 9: `trellis proxy`, which runs beside an application and hides the failure of a node from
//! its clients.
//!
//! Each client gets one connection to a node. When that node fails or drains, the proxy resumes the
//! client's session on another one, and the client sees only a pause. ADR 0022 specifies the
//! protocol, including the spare connections and early replies that save round trips.
//!
//! `session` makes the decisions for one client, without I/O or a clock, and `connection` performs
//! its I/O. `nodes` has the health of the nodes, `probe` updates it, and `dial` chooses and
//! connects to one. The network is a parameter, so that the simulation runs the same code as `tcp`.

mod client_io;
mod connection;
mod context;
mod dial;
mod metrics;
mod nodes;
mod probe;
mod proxy;
mod reuse;
mod session;
mod spares;
mod tcp;

pub use context::{Connector, Handover, ProxySettings};
pub use metrics::ProxyMetrics;
pub use nodes::{NodeAddress, NodeStream};
pub use proxy::Proxy;
pub use tcp::{Target, follow_dns, tcp_connector};

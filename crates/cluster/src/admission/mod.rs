//! Decides whose calls this node accepts on its peer port.
//!
//! Every request carries its sender's secret, and every hello reply the hash of that secret, its
//! *fingerprint*. A node *admits* the nodes whose fingerprints it has found by dialing an *expected
//! address*: one that its configuration, its log or an operator names. It stores them, so they stay
//! admitted when they move. Where a connection comes from is never considered.
//!
//! `table` decides what is expected and who is admitted, and `state` shares the result. `search`
//! dials, `store` keeps the result on disk, and `guard` holds or refuses unknown callers. See
//! design 12.2 and ADR 0057.

pub(crate) mod guard;
pub(crate) mod search;
pub(crate) mod state;
pub(crate) mod store;
pub(crate) mod table;

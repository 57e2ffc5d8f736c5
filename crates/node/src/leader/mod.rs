//! What a node does while it leads: takes the batches of all origins, stamps time, ticks, keeps
//! leases. Everything ends with the term, and with the loss of the majority's acknowledgement.

mod batcher;
mod faults;
mod handle;
mod leases;
mod liveness;
mod liveness_log;
mod quorum_ack;
mod role;
mod stream;
mod task;

pub(crate) use batcher::ProposalBatcher;
#[cfg(feature = "model")]
pub use batcher::model::ModelBatcher;
pub(crate) use handle::{LeaderEvent, LeaderHandle};
pub(crate) use leases::DeliveryLeases;
#[cfg(feature = "model")]
pub use leases::model::ModelDeliveryLeases;
pub(crate) use liveness::LivenessTracker;
pub(crate) use role::watch_role;
pub(crate) use stream::serve_forward;

//! Short runs of the model checker and of the cluster simulation.

mod cluster;
mod model;
mod scripted;

//! Finds the nodes that run but are too slow to be useful, whatever the cause.
//!
//! The leader [measures](measure) how late each follower is, and whether a follower that is behind
//! [catches up](catch_up). It then reaches *verdicts*: a follower that is late while a majority is
//! prompt is [slow](judge), and if a majority is late, the leader
//! [resigns](crate::election::resignation). The leader sends the verdicts on each follower's
//! `Lifeline` stream, and every node keeps the latest [`verdicts`]. [`task`] does the I/O.
//!
//! The leader can judge itself, because one that is unable to run this sends no heartbeats either,
//! and is replaced by a normal election. A wrong verdict moves clients or leadership, but breaks no
//! guarantee. See design 18 and ADR 0024.

pub(crate) mod catch_up;
pub(crate) mod debt;
pub(crate) mod delay;
pub(crate) mod judge;
mod measure;
pub(crate) mod observation;
pub(crate) mod task;
pub(crate) mod verdicts;

//! Each promise broken once, in as few lines as it takes; and beside it the history that looks
//! alike and is sound.

mod conditions;
mod fixture;
mod groups;
mod jobs;
mod managed;
mod stalls;
mod tubes;

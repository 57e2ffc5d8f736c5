//! Changes to the membership of a running cluster. `plan` decides from the leader's `view`,
//! `reconcile` carries out its steps, and `admin` executes the requests of operators and joining
//! nodes. `activity` describes a member that is joining or being replaced, and `addresses`
//! follows one that has moved. See design 12.4.

pub(crate) mod activity;
pub(crate) mod addresses;
pub(crate) mod admin;
pub(crate) mod plan;
pub(crate) mod reconcile;
pub(crate) mod view;

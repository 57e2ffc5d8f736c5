//! Makes a build of some packages use the same dependency features as a build of the whole
//! workspace.
//!
//! Cargo enables the features that the selected packages need, so each selection would compile its
//! own copy of tokio and everything above it. This package depends on everything, and
//! `tests/scripts/cargo.sh` adds it to the selection of dev builds. No package depends on it, so it
//! does not affect releases. `cargo xtask tidy` names what it lacks.

fn main() {}

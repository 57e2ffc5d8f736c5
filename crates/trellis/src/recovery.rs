//! What `rebuild`, `restore` and `recover` share: the checks before a node's data is replaced, and
//! the advice that follows.

pub(crate) mod advice;
pub(crate) mod peers;
pub(crate) mod rebuild_guard;
pub(crate) mod verification;

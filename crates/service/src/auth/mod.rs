//! Authentication and permissions.

pub(crate) mod access;
pub(crate) mod authenticator;
pub(crate) mod client_access;
pub(crate) mod client_list;
pub(crate) mod token_cache;
pub(crate) mod token_file;
pub(crate) mod tokens;

//! Authentication and permissions.

pub(crate) mod access;
pub(crate) mod authenticator;
pub(crate) mod client_access;
pub(crate) mod client_list;
mod file_hash;
pub(crate) mod producers;
pub(crate) mod token_cache;
pub(crate) mod token_file;
pub(crate) mod tokens;

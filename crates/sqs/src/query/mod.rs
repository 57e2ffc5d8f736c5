//! The Query protocol, as a translation to and from the JSON protocol. The actions see only JSON,
//! and so do other groups.

pub(crate) mod form;
pub(crate) mod request;
#[cfg(test)]
mod tests;
pub(crate) mod xml;

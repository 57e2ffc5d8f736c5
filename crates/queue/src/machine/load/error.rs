//! The error for rows that do not form a valid state.

/// The rows do not form a valid state. The text describes the first problem.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LoadError(pub String);

pub(crate) fn ensure(condition: bool, message: impl FnOnce() -> String) -> Result<(), LoadError> {
    if condition {
        Ok(())
    } else {
        Err(LoadError(message()))
    }
}

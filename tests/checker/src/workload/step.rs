//! The steps that a script gives to a client.

use crate::history::Call;

/// The next thing that a client must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send this request, after using or watching the tubes that it names.
    Request(Call),
    /// Wait for this many milliseconds.
    Sleep(u32),
    /// Close the connection normally and open a new one, possibly to another node.
    Reconnect,
}

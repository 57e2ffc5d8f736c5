//! Tests that run the `trellis` binary as an operator or a service manager would.

mod drain;
mod exits;
mod guards;
mod image;
mod options;
mod process;
mod secret;
mod shell;
mod three_machines;

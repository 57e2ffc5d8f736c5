//! A guard that keeps a child process from outliving its test.

use std::process::Child;

/// A child process that is killed and reaped when this value is dropped.
#[derive(Debug)]
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

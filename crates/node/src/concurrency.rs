//! Detects a single sequential client, for which waiting to combine commands is wasted work.

/// After this many consecutive commands that were alone in the pipeline, the load counts as
/// sequential. Concurrent clients also produce a few such commands.
const LONE_COMMANDS_MIN: u8 = 8;

/// Whether commands have recently overlapped. If so, a sender yields to other tasks before it
/// sends, so that their commands join the same batch or entry. A yield costs a system call.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Concurrency {
    lone_commands: u8,
}

impl Concurrency {
    /// Records a send. `load` is the number of commands sent, plus the number of earlier sends
    /// still in flight.
    pub(crate) fn observe(&mut self, load: usize) {
        self.lone_commands = match load {
            0 | 1 => self.lone_commands.saturating_add(1),
            _ => 0,
        };
    }

    pub(crate) fn is_sequential(self) -> bool {
        self.lone_commands >= LONE_COMMANDS_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_overlap_ends_a_sequential_run() {
        let mut concurrency = Concurrency::default();
        for _ in 0..LONE_COMMANDS_MIN {
            assert!(!concurrency.is_sequential());
            concurrency.observe(1);
        }
        assert!(concurrency.is_sequential());
        concurrency.observe(2);
        concurrency.observe(1);
        assert!(!concurrency.is_sequential());
    }
}

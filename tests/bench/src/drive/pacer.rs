//! The schedule of an open loop.

/// Generates evenly spaced due times for one thread's operations.
///
/// An operation's latency is measured from its due time, however late it is sent. This avoids
/// *coordinated omission*: a server that stalls for a second delays every operation that was due in
/// that second, whereas a closed loop would record only the few that were in flight.
#[derive(Debug)]
pub(super) struct Pacer {
    /// The nanoseconds between two operations of this thread.
    interval: f64,
    /// The number of operations issued so far.
    issued: u64,
    /// The due time of the first operation, in nanoseconds. It differs between threads, so that
    /// they do not send at the same instants.
    offset: f64,
}

impl Pacer {
    /// Creates the pacer of thread number `index`, out of `threads` that together issue `rate`
    /// operations per second.
    pub(super) fn new(rate: f64, index: usize, threads: usize) -> Self {
        let global_interval = 1e9 / rate;
        Self {
            interval: global_interval * threads as f64,
            issued: 0,
            offset: global_interval * index as f64,
        }
    }

    /// Returns the due time of the next operation, in nanoseconds since the start.
    pub(super) fn next_due(&self) -> u64 {
        (self.offset + self.interval * self.issued as f64) as u64
    }

    /// Issues the next operation, and returns its number and due time.
    pub(super) fn advance(&mut self) -> (u64, u64) {
        let operation = (self.issued, self.next_due());
        self.issued += 1;
        operation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_interleave_their_operations_evenly() {
        let mut first = Pacer::new(1000.0, 0, 2);
        let mut second = Pacer::new(1000.0, 1, 2);
        assert_eq!([first.advance(), first.advance()], [(0, 0), (1, 2_000_000)]);
        assert_eq!(
            [second.advance(), second.advance()],
            [(0, 1_000_000), (1, 3_000_000)]
        );
    }

    #[test]
    fn a_rate_does_not_drift() {
        let mut pacer = Pacer::new(300.0, 0, 1);
        for _ in 0..3000 {
            pacer.advance();
        }
        assert_eq!(pacer.next_due(), 10_000_000_000);
    }
}

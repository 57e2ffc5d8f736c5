//! Limits the memory of puts that arrive behind an unanswered request.
//!
//! The node's budget counts a put only once it is on its way to the log. Before that, the put may
//! wait in its session, for example behind a read or a blocked reserve. Such puts are counted here.
//!
//! A put that exceeds the limit stays unread until an earlier request of its connection is
//! answered. A connection's first unanswered request is exempt. Otherwise puts behind blocked
//! reserves could use up the limit, and no producer could send the job that those reserves wait
//! for.

use std::collections::VecDeque;

use super::allowance::Allowance;

/// The unanswered, pipelined puts of one connection.
pub(crate) struct PipelinedPuts {
    puts: VecDeque<CountedPut>,
    /// The total size of the bodies of `puts`.
    bytes: Allowance,
    /// The number of replies so far.
    answered: u64,
    is_blocked: bool,
}

struct CountedPut {
    /// The number of requests that the connection sent before this one.
    position: u64,
    body_bytes: usize,
}

impl PipelinedPuts {
    pub(crate) fn new(bytes: Allowance) -> Self {
        Self {
            puts: VecDeque::new(),
            bytes,
            answered: 0,
            is_blocked: false,
        }
    }

    /// Returns whether a put that follows `unanswered` requests may be read. If so, the put is
    /// counted until its reply.
    pub(crate) fn try_admit(&mut self, unanswered: usize, body_bytes: usize) -> bool {
        if unanswered == 0 {
            return true;
        }
        if body_bytes > self.bytes.available() {
            self.is_blocked = true;
            return false;
        }
        self.bytes.set(self.bytes.count() + body_bytes);
        self.puts.push_back(CountedPut {
            position: self.answered + unanswered as u64,
            body_bytes,
        });
        true
    }

    /// Returns whether a put is waiting because it exceeded the byte limit. The next reply clears
    /// this state.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    pub(crate) fn on_replies(&mut self, count: usize) {
        self.answered += count as u64;
        self.is_blocked = false;
        while let Some(put) = self.puts.front() {
            if put.position >= self.answered {
                return;
            }
            self.bytes.set(self.bytes.count() - put.body_bytes);
            self.puts.pop_front();
        }
        // An idle connection keeps no allocation.
        self.puts.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::allowance::AllowancePool;

    #[test]
    fn a_put_counts_until_its_own_reply() {
        let pool = AllowancePool::new(1_000, 0);
        let mut puts = PipelinedPuts::new(pool.allowance());
        puts.on_replies(5);
        assert!(puts.try_admit(1, 600));
        assert!(puts.try_admit(2, 300));
        for available in [100, 700, 1_000] {
            puts.on_replies(1);
            assert_eq!(pool.allowance().available(), available);
        }
    }

    #[test]
    fn a_full_pool_admits_a_first_request_and_the_guaranteed_bytes() {
        let pool = AllowancePool::new(1_000, 100);
        let mut greedy = PipelinedPuts::new(pool.allowance());
        assert!(greedy.try_admit(1, 1_100));

        let mut other = PipelinedPuts::new(pool.allowance());
        assert!(other.try_admit(0, 5_000));
        assert!(other.try_admit(1, 100));
        assert!(!other.try_admit(2, 1));
        assert!(other.is_blocked());

        drop(greedy);
        other.on_replies(1);
        assert!(!other.is_blocked());
        assert!(other.try_admit(1, 1_000));
    }
}

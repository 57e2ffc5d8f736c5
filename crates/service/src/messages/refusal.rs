//! Explains why a queue has refused a message.

use trellis_api::Problem;
use trellis_queue::managed::{Message, QueueError};
use trellis_types::{TubeName, shell_word};

use crate::local::{LocalQueues, StateView};

impl LocalQueues {
    /// Returns the error for a message that `queue` has refused. It mentions buried messages that
    /// count toward the limit, because waiting for the workers does not remove those.
    pub fn send_problem(&self, queue: &TubeName, message: &Message, error: QueueError) -> Problem {
        let read = |replica: &StateView<'_>| {
            let buried = replica.machine.tube(queue, replica.now)?.buried;
            match error {
                _ if buried == 0 => None,
                QueueError::QueueFull => Some(format!("the queue has {buried}")),
                QueueError::KeyFull if replica.machine.shares_key_with_buried(queue, message) => {
                    Some("the key has some".to_owned())
                }
                _ => None,
            }
        };
        let problem = Problem::from(error);
        match self.read_local(read) {
            Ok(Some(amount)) => problem.with_remark(&format!(
                "buried jobs count toward the limit, and {amount}: retry or purge what \
                 `trellis queues dead-letters {}` lists",
                shell_word(queue)
            )),
            _ if error == QueueError::StorageLow => self.with_space_of_failed_jobs(problem),
            _ => problem,
        }
    }
}

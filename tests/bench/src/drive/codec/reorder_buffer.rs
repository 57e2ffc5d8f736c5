//! Restores request order for protocols whose replies can arrive out of order.

use std::collections::VecDeque;

use trellis_wire::beanstalk::Reply;

/// The pending requests in the order in which they were sent, each with a key and, once it has
/// arrived, its reply.
#[derive(Debug)]
pub(super) struct ReorderBuffer<K> {
    requests: VecDeque<(K, Option<Reply>)>,
}

impl<K: Copy> ReorderBuffer<K> {
    pub(super) fn new() -> Self {
        Self {
            requests: VecDeque::new(),
        }
    }

    /// Adds a request whose reply will be matched to it by `key`.
    pub(super) fn push_pending(&mut self, key: K) {
        self.requests.push_back((key, None));
    }

    /// Adds a request whose reply is already known.
    pub(super) fn push_completed(&mut self, key: K, reply: Reply) {
        self.requests.push_back((key, Some(reply)));
    }

    /// Assigns `reply` to the oldest request that has no reply and whose key matches. Returns false
    /// if there is no such request.
    pub(super) fn complete(&mut self, matches_key: impl Fn(K) -> bool, reply: Reply) -> bool {
        let slot = self
            .requests
            .iter_mut()
            .find(|(key, stored)| stored.is_none() && matches_key(*key));
        match slot {
            Some((_, stored)) => {
                *stored = Some(reply);
                true
            }
            None => false,
        }
    }

    /// Removes the oldest request and returns its reply, if that has arrived.
    pub(super) fn pop(&mut self) -> Option<Reply> {
        self.requests.front()?.1.as_ref()?;
        self.requests.pop_front()?.1
    }

    /// Returns true if the replies to all requests have been popped.
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_returned_in_request_order() {
        let mut buffer = ReorderBuffer::new();
        buffer.push_pending(1);
        buffer.push_completed(2, Reply::Deleted);
        buffer.push_pending(1);
        assert_eq!(buffer.pop(), None, "the first request has no reply yet");
        assert!(buffer.complete(|key| key == 1, Reply::Released));
        assert_eq!(buffer.pop(), Some(Reply::Released));
        assert_eq!(buffer.pop(), Some(Reply::Deleted));
        assert_eq!(buffer.pop(), None);
        assert!(!buffer.complete(|key| key == 2, Reply::Released));
        assert!(!buffer.is_empty());
    }
}

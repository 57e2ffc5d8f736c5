use std::collections::VecDeque;

use trellis_wire::beanstalk::Reply;

/// Answers that a server gives in an order of its own, put back into that of the requests.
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

    /// A request was made; its answer will be known by `key`.
    pub(super) fn push_pending(&mut self, key: K) {
        self.requests.push_back((key, None));
    }

    /// A request was made whose answer is known already.
    pub(super) fn push_completed(&mut self, key: K, reply: Reply) {
        self.requests.push_back((key, Some(reply)));
    }

    /// Gives the oldest request without an answer that `is_it` this one. False if there is none.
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

    /// The oldest request's answer, if it is known.
    pub(super) fn pop(&mut self) -> Option<Reply> {
        self.requests.front()?.1.as_ref()?;
        self.requests.pop_front()?.1
    }

    /// True if nothing was asked that was not answered.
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

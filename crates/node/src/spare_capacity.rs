//! Frees what a burst of pipelined commands has added to a connection's buffers. No budget counts
//! unused capacity, so thousands of connections that each had one burst could otherwise exhaust the
//! node's memory.

use std::collections::VecDeque;

/// The entries that a buffer always keeps, so that a connection without a pipeline never
/// reallocates.
const CAPACITY_MIN: usize = 8;

/// A buffer that can return unused capacity.
pub(crate) trait SpareCapacity {
    /// Shrinks the buffer if it is less than a quarter full. The amortized cost per removed entry
    /// is constant.
    fn release_spare(&mut self);
}

fn reduced_capacity(len: usize, capacity: usize) -> Option<usize> {
    (capacity > CAPACITY_MIN.max(4 * len)).then(|| CAPACITY_MIN.max(2 * len))
}

impl<T> SpareCapacity for Vec<T> {
    fn release_spare(&mut self) {
        if let Some(capacity) = reduced_capacity(self.len(), self.capacity()) {
            self.shrink_to(capacity);
        }
    }
}

impl<T> SpareCapacity for VecDeque<T> {
    fn release_spare(&mut self) {
        if let Some(capacity) = reduced_capacity(self.len(), self.capacity()) {
            self.shrink_to(capacity);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_follows_the_length_with_few_reallocations() {
        let (mut buffer, mut reallocations): (VecDeque<_>, _) = ((0..1_024).collect(), 0);
        while buffer.pop_front().is_some() {
            let before = buffer.capacity();
            buffer.release_spare();
            reallocations += usize::from(buffer.capacity() != before);
            assert!(buffer.capacity() <= CAPACITY_MIN.max(4 * buffer.len()));
        }
        assert!(reallocations <= 7, "{reallocations}");
    }
}

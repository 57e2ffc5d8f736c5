//! Concurrent requests, for commands that print details of many queues.

use std::{panic::resume_unwind, thread};

/// Enough to hide most round trips. A node runs only two scans of a client at a time anyway.
const THREADS_MAX: usize = 4;

/// Returns the result of `read` for each item, in order, or the first error.
pub(crate) fn read_concurrently<I: Sync, T: Send, E: Send>(
    items: &[I],
    read: impl Fn(&I) -> Result<T, E> + Sync,
) -> Result<Vec<T>, E> {
    let read_part = |part: &[I]| part.iter().map(&read).collect::<Result<Vec<_>, _>>();
    thread::scope(|scope| {
        let parts = items.chunks(items.len().div_ceil(THREADS_MAX).max(1));
        let threads: Vec<_> = parts
            .map(|part| scope.spawn(move || read_part(part)))
            .collect();
        let mut results = Vec::new();
        for thread in threads {
            results.extend(thread.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok(results)
    })
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, sync::Barrier};

    use super::*;

    #[test]
    fn reads_overlap_and_keep_their_order() {
        let items: Vec<_> = (0..3 * THREADS_MAX).collect();
        let all_started = Barrier::new(THREADS_MAX);
        let results = read_concurrently(&items, |item| {
            all_started.wait();
            Ok::<_, Infallible>(*item)
        });
        assert_eq!(results.as_ref(), Ok(&items));

        let refuse = |item: &usize| if *item < 4 { Ok(()) } else { Err(*item) };
        assert_eq!(read_concurrently(&items, refuse), Err(4));
        assert_eq!(read_concurrently(&[], refuse), Ok(Vec::new()));
    }
}

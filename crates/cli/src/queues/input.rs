//! Reads standard input in blocks of whole lines, for `trellis queues send --lines`.

use std::{
    io::{self, Read as _},
    mem,
    sync::mpsc::{Receiver, RecvTimeoutError, sync_channel},
    thread,
    time::{Duration, Instant},
};

use rustix::fs::{FileType, fstat};

/// Input that ends within this time of its first byte forms one block, which is validated before
/// any of it is sent.
const FIRST_WAIT: Duration = Duration::from_secs(1);
/// How long lines are collected for each block after the first.
const WAIT: Duration = Duration::from_millis(100);
/// A block from a pipe ends at this size, which bounds the memory for a fast producer.
const BLOCK_BYTES_MAX: usize = 256 << 20;
const CHUNK_BYTES: usize = 64 << 10;

pub(super) struct StdinBlocks {
    chunks: Receiver<io::Result<Vec<u8>>>,
    pending: Vec<u8>,
    is_file: bool,
    wait: Duration,
    pub(super) has_ended: bool,
}

impl StdinBlocks {
    pub(super) fn stdin() -> Self {
        let (sender, chunks) = sync_channel(16);
        thread::spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let chunk = match io::stdin().read(&mut buffer) {
                    Ok(0) => return,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    result => result.map(|count| buffer[..count].to_vec()),
                };
                if sender.send(chunk).is_err() {
                    return;
                }
            }
        });
        let kind = fstat(io::stdin()).map(|stat| FileType::from_raw_mode(stat.st_mode));
        Self {
            chunks,
            pending: Vec::new(),
            is_file: kind == Ok(FileType::RegularFile),
            wait: FIRST_WAIT,
            has_ended: false,
        }
    }

    /// Reads the next block. It is empty if no line was completed within the waiting time.
    pub(super) fn next_block(&mut self) -> io::Result<Vec<u8>> {
        let mut started = None;
        loop {
            // A regular file is read as one block. So is UTF-16, which cannot be split at a
            // line-feed byte.
            let reads_to_end =
                self.is_file || matches!(self.pending[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
            let remaining = self
                .wait
                .saturating_sub(started.map_or(Duration::ZERO, |start: Instant| start.elapsed()));
            if !reads_to_end && (remaining.is_zero() || self.pending.len() >= BLOCK_BYTES_MAX) {
                break;
            }
            match self
                .chunks
                .recv_timeout(if reads_to_end { WAIT } else { remaining })
            {
                Ok(chunk) => {
                    self.pending.extend(chunk?);
                    started.get_or_insert_with(Instant::now);
                }
                Err(RecvTimeoutError::Timeout) if reads_to_end => {}
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => {
                    self.has_ended = true;
                    return Ok(mem::take(&mut self.pending));
                }
            }
        }
        let end = match self.pending.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => last + 1,
            None if self.pending.len() < BLOCK_BYTES_MAX => return Ok(Vec::new()),
            None => return Err(io::Error::other("a line is too long")),
        };
        self.wait = WAIT;
        let rest = self.pending.split_off(end);
        Ok(mem::replace(&mut self.pending, rest))
    }
}

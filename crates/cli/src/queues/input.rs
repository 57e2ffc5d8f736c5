//! Reads standard input in blocks of whole lines, for `trellis queues send --lines`.

use std::{
    io::{self, Read as _},
    mem,
    sync::mpsc::{Receiver, RecvTimeoutError, sync_channel},
    thread,
    time::{Duration, Instant},
};

use rustix::fs::{FileType, fstat};
use trellis_limits::text;
use trellis_types::limits::MESSAGE_BODY_BYTES_MAX;

/// The most bytes that are read for one line. It exceeds the limit of a body, because
/// surrounding whitespace does not count toward that.
const INPUT_BYTES_MAX: usize = 16 * MESSAGE_BODY_BYTES_MAX;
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
    /// The length of the unfinished line at the end of `pending`.
    line_bytes: usize,
    is_file: bool,
    wait: Duration,
    pub(super) has_ended: bool,
}

impl StdinBlocks {
    pub(super) fn stdin() -> Self {
        let (sender, chunks) = sync_channel(16);
        thread::spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            let mut input = text::decoder(io::stdin());
            loop {
                let chunk = match input.read(&mut buffer) {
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
            line_bytes: 0,
            is_file: kind == Ok(FileType::RegularFile),
            wait: FIRST_WAIT,
            has_ended: false,
        }
    }

    /// Reads the next block. It is empty if no line was completed within the waiting time.
    pub(super) fn next_block(&mut self) -> io::Result<Vec<u8>> {
        let mut started = None;
        loop {
            // A regular file is read as one block.
            let remaining = self
                .wait
                .saturating_sub(started.map_or(Duration::ZERO, |start: Instant| start.elapsed()));
            if !self.is_file && (remaining.is_zero() || self.pending.len() >= BLOCK_BYTES_MAX) {
                break;
            }
            match self
                .chunks
                .recv_timeout(if self.is_file { WAIT } else { remaining })
            {
                Ok(chunk) => {
                    self.append(&chunk?)?;
                    started.get_or_insert_with(Instant::now);
                }
                Err(RecvTimeoutError::Timeout) if self.is_file => {}
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => {
                    self.has_ended = true;
                    return Ok(mem::take(&mut self.pending));
                }
            }
        }
        let end = self.pending.len() - self.line_bytes;
        if end == 0 {
            return Ok(Vec::new());
        }
        self.wait = WAIT;
        let rest = self.pending.split_off(end);
        Ok(mem::replace(&mut self.pending, rest))
    }

    fn append(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.pending.extend(chunk);
        self.line_bytes = match chunk.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => chunk.len() - last - 1,
            None => self.line_bytes + chunk.len(),
        };
        if self.line_bytes > INPUT_BYTES_MAX {
            let reason =
                format!("a line exceeds the limit of {MESSAGE_BODY_BYTES_MAX} bytes for a body");
            return Err(io::Error::other(reason));
        }
        Ok(())
    }
}

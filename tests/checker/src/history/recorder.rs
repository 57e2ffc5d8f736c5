//! Writes a history during a run.

use std::{
    io::{self, BufWriter, Write},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use super::{Call, ClosedBy, Header, Nanos, Record, Reply};

/// Appends records to a history. All clients of a run share one recorder. Callers supply the
/// timestamps, so it works with simulated and real time.
pub struct Recorder {
    output: Mutex<Output>,
    next_connection: AtomicU64,
    next_op: AtomicU64,
}

struct Output {
    file: BufWriter<Box<dyn Write + Send>>,
    /// The first write error. Later records are dropped, because the history would have a gap.
    error: Option<io::Error>,
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recorder").finish_non_exhaustive()
    }
}

impl Recorder {
    /// Creates a recorder and writes `header` as the first record.
    pub fn new(out: Box<dyn Write + Send>, header: Header) -> Self {
        let recorder = Self {
            output: Mutex::new(Output {
                file: BufWriter::new(out),
                error: None,
            }),
            next_connection: AtomicU64::new(1),
            next_op: AtomicU64::new(1),
        };
        recorder.write(&Record::Header(header));
        recorder
    }

    /// Appends a record. An error is kept until [`Recorder::finish`] returns it.
    pub fn write(&self, record: &Record) {
        let line = serde_json::to_vec(record);
        let mut out = self.output.lock().unwrap_or_else(PoisonError::into_inner);
        if out.error.is_some() {
            return;
        }
        let written = line.map_err(io::Error::from).and_then(|mut line| {
            line.push(b'\n');
            out.file.write_all(&line)
        });
        out.error = written.err();
    }

    /// Records a new connection and returns its ID.
    pub fn opened(&self, time: Nanos, client: u32, node: &str) -> u64 {
        let connection = self.next_connection.fetch_add(1, Ordering::Relaxed);
        self.write(&Record::Opened {
            t: time,
            connection,
            client,
            node: node.to_owned(),
        });
        connection
    }

    pub fn closed(&self, time: Nanos, connection: u64, by: ClosedBy) {
        self.write(&Record::Closed {
            t: time,
            connection,
            by,
        });
    }

    /// Records a request that is about to be sent, and returns its operation ID.
    pub fn invoked(&self, time: Nanos, connection: u64, call: Call) -> u64 {
        let op = self.next_op.fetch_add(1, Ordering::Relaxed);
        self.write(&Record::Invoked {
            t: time,
            op,
            connection,
            call,
        });
        op
    }

    pub fn replied(&self, time: Nanos, op: u64, reply: Reply) {
        self.write(&Record::Replied { t: time, op, reply });
    }

    /// Records that the operation `op` will get no reply.
    pub fn unknown(&self, time: Nanos, op: u64, why: &str) {
        self.write(&Record::Unknown {
            t: time,
            op,
            why: why.to_owned(),
        });
    }

    /// Flushes the history, or returns the first error of an earlier write.
    pub fn finish(&self) -> io::Result<()> {
        let mut out = self.output.lock().unwrap_or_else(PoisonError::into_inner);
        match out.error.take() {
            Some(error) => Err(error),
            None => out.file.flush(),
        }
    }
}

use std::{
    io::{self, BufWriter, Write},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use super::{Call, ClosedBy, Header, Nanos, Record, Reply};

/// Writes a history while it happens. Shared by all clients of a run; it knows no clock, so
/// simulated time is as good as real.
pub struct Recorder {
    output: Mutex<Output>,
    next_connection: AtomicU64,
    next_op: AtomicU64,
}

struct Output {
    file: BufWriter<Box<dyn Write + Send>>,
    /// The first failure; what comes after it would have a hole.
    error: Option<io::Error>,
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recorder").finish_non_exhaustive()
    }
}

impl Recorder {
    /// Begins with the header.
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

    /// Adds any record. A failure is kept and told by [`Recorder::finish`].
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

    /// A connection stands; its number.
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

    /// A connection is over.
    pub fn closed(&self, time: Nanos, connection: u64, by: ClosedBy) {
        self.write(&Record::Closed {
            t: time,
            connection,
            by,
        });
    }

    /// A question is about to be sent; its number.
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

    /// Its answer has arrived.
    pub fn replied(&self, time: Nanos, op: u64, reply: Reply) {
        self.write(&Record::Replied { t: time, op, reply });
    }

    /// Its answer will not arrive.
    pub fn unknown(&self, time: Nanos, op: u64, why: &str) {
        self.write(&Record::Unknown {
            t: time,
            op,
            why: why.to_owned(),
        });
    }

    /// Everything is written.
    ///
    /// # Errors
    ///
    /// The first failure since the beginning.
    pub fn finish(&self) -> io::Result<()> {
        let mut out = self.output.lock().unwrap_or_else(PoisonError::into_inner);
        match out.error.take() {
            Some(error) => Err(error),
            None => out.file.flush(),
        }
    }
}

use std::{
    fmt,
    io::{self, BufRead as _, IoSlice, Read, Write},
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::{BufMut as _, BytesMut};
use parking_lot::Mutex;
use rustls::ServerConnection;
use tokio::{net::TcpStream, task::yield_now};

/// Plain bytes in one record, the most that TLS allows.
const RECORD_BYTES_MAX: usize = 16 * 1024;

/// So much is encrypted in one go; then it is the turn of other connections.
const BYTES_BEFORE_YIELD: usize = 256 * 1024;

/// A client's connection with TLS that is used as a socket is: every operation takes `&self` and waits for nothing. One
/// task reads and writes, so nobody contends for the lock.
pub struct TlsSocket {
    tcp: TcpStream,
    session: Mutex<TlsSession>,
    /// A turn is over: the next wait for room is only for others.
    must_yield: AtomicBool,
}

struct TlsSession {
    tls: ServerConnection,
    /// Plain bytes of the record under way: encrypted, and not wholly taken by the kernel.
    pending_bytes: usize,
    /// Plain bytes written in this turn.
    bytes_since_yield: usize,
}

impl TlsSocket {
    /// Over a connection whose handshake is done.
    pub(crate) fn new(tcp: TcpStream, tls: ServerConnection) -> Self {
        let session = TlsSession {
            tls,
            pending_bytes: 0,
            bytes_since_yield: 0,
        };
        Self {
            tcp,
            session: Mutex::new(session),
            must_yield: AtomicBool::new(false),
        }
    }

    /// The connection below, for what is not about its bytes.
    pub fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Writes one record's worth of `slices`, and says how much that was when the kernel has all of it. Before that it is
    /// [`io::ErrorKind::WouldBlock`], and the next call has to begin with the same bytes.
    ///
    /// # Errors
    ///
    /// The connection is broken, or as above.
    pub fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut session = self.session.lock();
        if session.pending_bytes == 0 {
            if session.bytes_since_yield >= BYTES_BEFORE_YIELD {
                session.bytes_since_yield = 0;
                self.must_yield.store(true, Ordering::Relaxed);
                return Err(io::ErrorKind::WouldBlock.into());
            }
            session.pending_bytes = session.encrypt(slices)?;
        }
        session.flush(&self.tcp)?;
        let written = std::mem::take(&mut session.pending_bytes);
        session.bytes_since_yield += written;
        Ok(written)
    }

    /// Waits until something can be written.
    ///
    /// # Errors
    ///
    /// The connection is broken.
    pub async fn writable(&self) -> io::Result<()> {
        if self.must_yield.swap(false, Ordering::Relaxed) {
            yield_now().await;
            return Ok(());
        }
        self.session.lock().bytes_since_yield = 0;
        self.tcp.writable().await
    }

    /// Appends to `buffer`, within its capacity, what has arrived; 0 is the end of the input, also where the client did
    /// not announce it.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::WouldBlock`] if neither the session nor the kernel has anything; else the connection is broken.
    pub fn try_read_buf(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        let mut session = self.session.lock();
        loop {
            let mut plaintext = session.tls.reader();
            match plaintext.fill_buf() {
                Ok(bytes) => {
                    let count = bytes.len().min(buffer.capacity() - buffer.len());
                    buffer.put_slice(&bytes[..count]);
                    plaintext.consume(count);
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            // At the end of the input the session says so in the next round.
            session.tls.read_tls(&mut NonBlockingIo(&self.tcp))?;
            if let Err(error) = session.tls.process_new_packets() {
                // The client is told why, if there is room for it.
                let _ = session.flush(&self.tcp);
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }

    /// Tells the client that nothing more comes, behind all that was written.
    pub fn send_close_notify(&self) {
        let mut session = self.session.lock();
        session.tls.send_close_notify();
        // It hears of the end from TCP, too.
        let _ = session.flush(&self.tcp);
    }
}

impl TlsSession {
    /// Encrypts one record, and says how many bytes of `slices` are in it.
    fn encrypt(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut remaining = RECORD_BYTES_MAX;
        let mut whole_slices = 0;
        for slice in slices {
            if slice.len() > remaining {
                break;
            }
            remaining -= slice.len();
            whole_slices += 1;
        }
        match slices.get(whole_slices) {
            // A long body: as much as fits behind what stands before it.
            Some(next) if remaining > 0 => {
                let mut record = slices[..whole_slices].to_vec();
                record.push(IoSlice::new(&next[..remaining]));
                self.tls.writer().write_vectored(&record)
            }
            _ => self.tls.writer().write_vectored(&slices[..whole_slices]),
        }
    }

    /// Gives the kernel everything that is encrypted.
    fn flush(&mut self, tcp: &TcpStream) -> io::Result<()> {
        while self.tls.wants_write() {
            if self.tls.write_tls(&mut NonBlockingIo(tcp))? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

/// What the kernel takes and has at once.
struct NonBlockingIo<'a>(&'a TcpStream);

impl Read for NonBlockingIo<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for NonBlockingIo<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for TlsSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TlsSocket").field(&self.tcp).finish()
    }
}

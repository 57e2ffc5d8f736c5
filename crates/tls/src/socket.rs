//! A TLS connection with the non-blocking interface of a TCP socket.
//!
//! The beanstalkd frontend reads and writes with `try_` calls on a shared reference, which
//! `tokio-rustls` does not offer. [`TlsSocket`] therefore drives rustls directly.
//!
//! A write encrypts one record, and reports its bytes as written only once the kernel has accepted
//! the whole record. Bytes that are reported as written are thus never left in a TLS buffer, and
//! callers need no flush. After `WouldBlock`, the caller must retry with the same bytes, because
//! they may already be encrypted.

use std::{
    fmt,
    io::{self, BufRead as _, IoSlice, Read, Write},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::{BufMut as _, BytesMut};
use parking_lot::Mutex;
use rustls::ServerConnection;
use tokio::{net::TcpStream, task::yield_now};

use crate::{ClientCertificate, ClientStream, HandshakeValidity};

/// The maximum plaintext size of one TLS record.
const RECORD_BYTES_MAX: usize = 16 * 1024;

/// After encrypting this many bytes without waiting, a socket yields to other connections.
const BYTES_BEFORE_YIELD: usize = 256 * 1024;

/// A client's TLS connection. As on a `TcpStream`, the `try_` methods take `&self` and do not wait
/// for the network.
pub struct TlsSocket {
    stream: ClientStream,
    session: Mutex<TlsSession>,
    certificate: Option<Arc<ClientCertificate>>,
    validity: HandshakeValidity,
    /// Set when a write returned `WouldBlock` only in order to yield. The next [`Self::writable`]
    /// then does not wait for the kernel.
    must_yield: AtomicBool,
}

struct TlsSession {
    tls: ServerConnection,
    /// The plaintext length of the record that has been encrypted but not yet fully accepted by the
    /// kernel, or 0 if there is none.
    pending_bytes: usize,
    /// The plaintext bytes written since the socket last yielded or waited.
    bytes_since_yield: usize,
}

impl TlsSocket {
    /// Wraps a connection whose handshake has completed.
    pub(crate) fn new(
        tcp: TcpStream,
        tls: ServerConnection,
        certificate: Option<ClientCertificate>,
        validity: HandshakeValidity,
    ) -> Self {
        let session = TlsSession {
            tls,
            pending_bytes: 0,
            bytes_since_yield: 0,
        };
        Self {
            stream: tcp.into(),
            session: Mutex::new(session),
            certificate: certificate.map(Arc::new),
            validity,
            must_yield: AtomicBool::new(false),
        }
    }

    /// Returns the underlying socket, for options and readiness. Reading or writing it directly
    /// would corrupt the TLS stream.
    pub fn tcp(&self) -> &TcpStream {
        self.stream.tcp()
    }

    /// Returns the client's verified certificate, if it has presented one.
    pub fn client_certificate(&self) -> Option<Arc<ClientCertificate>> {
        self.certificate.clone()
    }

    /// See [`HandshakeValidity::is_current`].
    pub fn is_handshake_current(&self) -> bool {
        self.validity.is_current()
    }

    /// Writes up to one TLS record from `slices`, and returns the number of plaintext bytes once
    /// the kernel has accepted the whole record.
    ///
    /// Until then, and when the socket must yield, it fails with [`io::ErrorKind::WouldBlock`]. The
    /// next call must then start with the same bytes.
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
        session.flush(&self.stream)?;
        let written = std::mem::take(&mut session.pending_bytes);
        session.bytes_since_yield += written;
        Ok(written)
    }

    /// Waits until a write should be tried again.
    pub async fn writable(&self) -> io::Result<()> {
        if self.must_yield.swap(false, Ordering::Relaxed) {
            yield_now().await;
            return Ok(());
        }
        self.session.lock().bytes_since_yield = 0;
        self.tcp().writable().await
    }

    /// Appends decrypted bytes to `buffer`, up to its capacity, and returns their number. Returns 0
    /// at the end of the input, even if the client sent no `close_notify`.
    ///
    /// Fails with [`io::ErrorKind::WouldBlock`] if no data is available yet.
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
            // If this reaches the end of the input, `fill_buf` reports it in the next iteration.
            session.tls.read_tls(&mut NonBlockingIo(&self.stream))?;
            if let Err(error) = session.tls.process_new_packets() {
                // Send the TLS alert, if the socket can accept it.
                let _ = session.flush(&self.stream);
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }

    /// Sends a TLS `close_notify` after all data that has been written.
    pub fn send_close_notify(&self) {
        let mut session = self.session.lock();
        session.tls.send_close_notify();
        // Ignore a failure, because the client also sees the TCP connection close.
        let _ = session.flush(&self.stream);
    }
}

impl TlsSession {
    /// Encrypts up to one record from `slices`, and returns the number of plaintext bytes that it
    /// contains.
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
            // The next slice does not fit, so fill the rest of the record with its first bytes.
            Some(next) if remaining > 0 => {
                let mut record = slices[..whole_slices].to_vec();
                record.push(IoSlice::new(&next[..remaining]));
                self.tls.writer().write_vectored(&record)
            }
            _ => self.tls.writer().write_vectored(&slices[..whole_slices]),
        }
    }

    /// Writes all encrypted bytes to the kernel, or fails with `WouldBlock` if the socket is full.
    fn flush(&mut self, stream: &ClientStream) -> io::Result<()> {
        while self.tls.wants_write() {
            if self.tls.write_tls(&mut NonBlockingIo(stream))? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

/// Exposes a socket's `try_` methods as `Read` and `Write`, for rustls.
pub(crate) struct NonBlockingIo<'a>(pub(crate) &'a ClientStream);

impl Read for NonBlockingIo<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for NonBlockingIo<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write_vectored(&[IoSlice::new(bytes)])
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
        f.debug_tuple("TlsSocket").field(&self.stream).finish()
    }
}

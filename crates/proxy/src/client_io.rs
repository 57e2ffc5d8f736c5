//! Reads and writes a client's socket.

use std::io;

use bytes::BytesMut;
use trellis_beanstalk::Socket;

/// Appends the client's next bytes to `buffer`, up to its capacity. Returns 0 at the end of the
/// input.
pub(crate) async fn read(client: &Socket, buffer: &mut BytesMut) -> io::Result<usize> {
    loop {
        match client.try_read_buf(buffer) {
            Err(error) if is_transient(&error) => client.readable().await?,
            result => return result,
        }
    }
}

/// Writes as many of `bytes` as the client accepts, and at least one.
pub(crate) async fn write(client: &Socket, bytes: &[u8]) -> io::Result<usize> {
    loop {
        match client.try_write(bytes) {
            Err(error) if is_transient(&error) => client.writable().await?,
            result => return result,
        }
    }
}

pub(crate) async fn write_all(client: &Socket, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        bytes = &bytes[write(client, bytes).await?..];
    }
    Ok(())
}

fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
    )
}

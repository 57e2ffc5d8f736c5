//! Copies bytes between a client and a node that cannot resume sessions, as a load balancer would.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, split};
use trellis_beanstalk::Socket;

use crate::nodes::NodeStream;

const BUFFER_BYTES: usize = 8 * 1024;

/// Returns when the node has closed the connection, or either side has failed. `input` has
/// already been read from the client.
pub(crate) async fn relay(
    client: &Socket,
    node: Box<dyn NodeStream>,
    input: &[u8],
) -> io::Result<()> {
    let (mut from_node, mut to_node) = split(node);
    let requests = async {
        to_node.write_all(input).await?;
        to_node.flush().await?;
        let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
        while read(client, &mut buffer).await? > 0 {
            to_node.write_all(&buffer).await?;
            to_node.flush().await?;
            buffer.clear();
        }
        to_node.shutdown().await?;
        client.wait_broken().await
    };
    let replies = async {
        let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
        while from_node.read_buf(&mut buffer).await? > 0 {
            write_all(client, &buffer).await?;
            buffer.clear();
        }
        Ok(())
    };
    tokio::select! {
        biased;
        result = replies => result,
        result = requests => result,
    }
}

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

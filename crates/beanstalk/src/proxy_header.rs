//! Reads the PROXY protocol header in which a load balancer sends its client's address.

use std::{io, net::IpAddr, time::Duration};

use proxy_header::{Error, ParseConfig, ProxyHeader};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    time::timeout,
};

/// Long enough for a TCP retransmission. Load balancers send the header as soon as they have
/// connected.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Large enough for the optional fields of version 2, such as cloud endpoint IDs and certificate
/// names.
const HEADER_BYTES_MAX: usize = 16 * 1024;

/// Why a connection from a balancer has no usable header.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HeaderError {
    /// The connection was closed without data, as in a TCP health check.
    #[error("it closed the connection")]
    Closed,
    #[error("it sent no valid PROXY header")]
    Invalid,
    #[error("its PROXY header is longer than {HEADER_BYTES_MAX} bytes")]
    TooLong,
    #[error("it sent no PROXY header within {HEADER_TIMEOUT:?}")]
    TimedOut,
    #[error("its PROXY header is incomplete: {0}")]
    Io(#[from] io::Error),
}

/// Reads exactly the header, because a TLS handshake may follow. Returns `None` if the header names
/// no client, as on the balancer's own health checks.
pub(crate) async fn read_client_address(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<Option<IpAddr>, HeaderError> {
    let reading = async {
        let mut bytes = vec![stream.read_u8().await.map_err(|_| HeaderError::Closed)?];
        loop {
            match ProxyHeader::parse(&bytes, ParseConfig::default()) {
                Ok((header, _)) => {
                    let addresses = header.proxied_address();
                    return Ok(addresses.map(|addresses| addresses.source.ip()));
                }
                Err(Error::BufferTooShort) => {}
                Err(_) => return Err(HeaderError::Invalid),
            }
            let (have, wanted) = (bytes.len(), minimum_length(&bytes));
            if wanted > HEADER_BYTES_MAX {
                return Err(HeaderError::TooLong);
            }
            // The header is complete, but too short for the addresses that it announces.
            if wanted == have {
                return Err(HeaderError::Invalid);
            }
            bytes.resize(wanted, 0);
            stream.read_exact(&mut bytes[have..]).await?;
        }
    };
    let result = timeout(HEADER_TIMEOUT, reading).await;
    result.unwrap_or(Err(HeaderError::TimedOut))
}

/// Returns the minimum length of a header that begins with these incomplete bytes.
fn minimum_length(start: &[u8]) -> usize {
    /// The fixed part of a version 2 header. Its last two bytes are the length of the rest.
    const FIXED_BYTES: usize = 16;
    match (start.first(), start.get(FIXED_BYTES - 2..FIXED_BYTES)) {
        (Some(b'\r'), Some(&[high, low])) => {
            FIXED_BYTES + usize::from(u16::from_be_bytes([high, low]))
        }
        _ => "PROXY UNKNOWN\r\n".len().max(start.len() + 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version_2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = (rest.len() as u16).to_be_bytes();
        [
            &b"\r\n\r\n\0\r\nQUIT\n"[..],
            &[command, family],
            &length,
            rest,
        ]
        .concat()
    }

    #[tokio::test]
    async fn reads_the_address_and_nothing_after_the_header() {
        let with_field = [192, 0, 2, 1, 192, 0, 2, 2, 0, 1, 0, 2, 0xea, 0, 1, 9];
        for (header, client) in [
            (
                b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n".to_vec(),
                Some("192.0.2.1"),
            ),
            (
                b"PROXY TCP6 2001:db8::1 ::1 1 2\r\n".to_vec(),
                Some("2001:db8::1"),
            ),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (version_2(0x21, 0x11, &with_field), Some("192.0.2.1")),
            (version_2(0x21, 0x21, &[0; 36]), Some("::")),
            (version_2(0x20, 0, &[]), None),
        ] {
            let input = [&header[..], b"stats\r\n"].concat();
            let mut rest = &input[..];
            let found = read_client_address(&mut rest).await.expect("a header");
            assert_eq!(found.map(|ip| ip.to_string()).as_deref(), client);
            assert_eq!(rest, b"stats\r\n");
        }
    }

    #[tokio::test]
    async fn an_error_names_what_is_wrong_with_the_header() {
        for (input, error) in [
            (Vec::new(), "closed"),
            (b"put 0 0 1 1\r\n".to_vec(), "no valid"),
            (b"PROXY TCP4 ::1 ::1 1 2\r\n".to_vec(), "no valid"),
            (format!("PROXY UNKNOWN{:200}", "").into_bytes(), "no valid"),
            (b"PROXY TCP4 192.0.2.1".to_vec(), "incomplete"),
            (version_2(0x21, 0x11, &[0; 4]), "no valid"),
            (version_2(0x21, 0x11, &[0; 20_000]), "longer than"),
        ] {
            let found = read_client_address(&mut &input[..]).await;
            let found = found.expect_err(error).to_string();
            assert!(found.contains(error), "{}: {found}", input.escape_ascii());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_balancer_times_out() {
        let (_balancer, mut stream) = tokio::io::duplex(1);
        let found = read_client_address(&mut stream).await;
        assert!(matches!(found, Err(HeaderError::TimedOut)), "{found:?}");
    }
}

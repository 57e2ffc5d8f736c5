//! Tests of `TlsSocket`, used in the way that the beanstalkd frontend uses it.

use std::{io::IoSlice, sync::Arc, time::Duration};

use bytes::{Buf as _, BytesMut};
use rustls::{
    ClientConfig, HandshakeKind, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use trellis_testkit::certificates::{CertificateAuthority, CertificateKind};
use trellis_tls::{ClientCertificates, HandshakePool, ServerTls, TlsSocket};

const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the client and server ends of a TLS connection. The client sends `early_data`
/// immediately after its last handshake message.
async fn connect(early_data: &[u8]) -> (TlsStream<TcpStream>, TlsSocket) {
    let authority = CertificateAuthority::new("ours").expect("a CA");
    let dir = tempfile::tempdir().expect("a directory");
    authority
        .write_tls_dir(dir.path(), &["localhost"], CertificateKind::Server)
        .expect("the certificates are written");
    let tls = ServerTls::open("clients", dir.path().to_owned(), ClientCertificates::None)
        .expect("the certificate and key are valid");
    let pool = HandshakePool::new(tls).expect("a thread");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");

    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).expect("a CA"))
        .expect("a CA");
    let config = ClientConfig::builder_with_provider(trellis_tls::crypto_provider())
        .with_safe_default_protocol_versions();
    let config = config
        .expect("ciphers")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let client = async {
        let stream = TcpStream::connect(address)
            .await
            .expect("the server is listening");
        let name = ServerName::try_from("localhost").expect("a name");
        let mut stream = TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
            .expect("TLS");
        stream
            .write_all(early_data)
            .await
            .expect("the write succeeds");
        stream.flush().await.expect("the flush succeeds");
        stream
    };
    let server = async {
        let (stream, _) = listener.accept().await.expect("a client");
        pool.accept(stream).await.expect("TLS")
    };
    timeout(TEST_TIMEOUT, async { tokio::join!(client, server) })
        .await
        .expect("the handshake completes in time")
}

async fn read(socket: &TlsSocket, capacity: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(capacity);
    let reading = async {
        loop {
            match socket.try_read_buf(&mut buffer) {
                Ok(_) => return,
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                    socket.tcp().readable().await.expect("the socket is open");
                }
                Err(error) => panic!("{error}"),
            }
        }
    };
    timeout(TEST_TIMEOUT, reading)
        .await
        .expect("data arrives in time");
    buffer
}

/// rustls may have buffered the command during the handshake. No more data arrives over TCP, so a
/// reader that waited for the socket would never wake.
#[tokio::test]
async fn a_command_sent_with_the_handshake_is_read() {
    let (mut client, socket) = connect(b"stats\r\n").await;
    assert_eq!(
        &read(&socket, 3).await[..],
        b"sta",
        "a read is limited to the buffer's capacity"
    );
    assert_eq!(
        &read(&socket, 100).await[..],
        b"ts\r\n",
        "buffered plaintext is returned without new TCP data"
    );
    for byte in b"list" {
        client
            .write_all(&[*byte])
            .await
            .expect("the write succeeds");
        client.flush().await.expect("the flush succeeds");
        assert_eq!(&read(&socket, 100).await[..], [*byte]);
    }
    // Most clients close the TCP connection without sending `close_notify`.
    let (stream, _) = client.into_inner();
    drop(stream);
    assert!(
        read(&socket, 100).await.is_empty(),
        "this is a normal end of input"
    );
}

/// A write that returns `WouldBlock` may already have encrypted its bytes. Retrying it must not
/// send them twice.
#[tokio::test]
async fn a_slow_client_gets_each_byte_once_and_in_order() {
    let (mut client, socket) = connect(b"").await;
    let data: Vec<u8> = (0..3_000_000_u32)
        .map(|offset| (offset % 251) as u8)
        .collect();
    let writing = async {
        let mut remaining = &data[..];
        while !remaining.is_empty() {
            // Like the frontend, write several slices at once, and retry the same bytes when the
            // socket is full.
            let (first, rest) = remaining.split_at(remaining.len().min(700));
            let (second, third) = rest.split_at(rest.len().min(40_000));
            let slices = [first, second, third].map(IoSlice::new);
            match socket.try_write_vectored(&slices) {
                Ok(count) => remaining.advance(count),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                    socket.writable().await.expect("the socket is open");
                }
                Err(error) => panic!("{error}"),
            }
        }
        socket.send_close_notify();
    };
    let reading = async {
        let mut received = Vec::new();
        let mut buffer = [0; 9_000];
        loop {
            match client
                .read(&mut buffer)
                .await
                .expect("the stream ends with close_notify")
            {
                0 => return received,
                count => received.extend_from_slice(&buffer[..count]),
            }
            if received.len() % 7 == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    };
    let (received, ()) = timeout(TEST_TIMEOUT, async { tokio::join!(reading, writing) })
        .await
        .expect("the transfer completes in time");
    assert!(
        received == data,
        "the data differs: received {} of {} bytes",
        received.len(),
        data.len()
    );
}

/// Only a full handshake checks that the client's certificate is still valid.
#[tokio::test]
async fn a_client_with_a_certificate_cannot_resume_a_session() {
    let authority = CertificateAuthority::new("ours").unwrap();
    let dir = tempfile::tempdir().unwrap();
    authority
        .write_tls_dir(dir.path(), &["localhost"], CertificateKind::Server)
        .unwrap();
    let server = ServerTls::open(
        "clients",
        dir.path().to_owned(),
        ClientCertificates::Required,
    )
    .unwrap();
    let issued = authority
        .issue(&["shop.test"], CertificateKind::Client)
        .unwrap();
    let parse = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    for &version in rustls::ALL_VERSIONS {
        let mut roots = RootCertStore::empty();
        roots.add(parse(&authority.pem())).unwrap();
        let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
        let config = ClientConfig::builder_with_provider(trellis_tls::crypto_provider())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![parse(&issued.certificate)], key)
            .unwrap();
        let client = TlsConnector::from(Arc::new(config));
        for _ in 0..2 {
            let (near, far) = tokio::io::duplex(64 * 1024);
            let name = ServerName::try_from("localhost").unwrap();
            let (_connected, accepted) =
                tokio::join!(client.connect(name, near), server.accept(far));
            let kind = accepted.unwrap().get_ref().1.handshake_kind();
            assert_eq!(kind, Some(HandshakeKind::Full), "{version:?}");
        }
    }
}

//! Tests of handshakes between nodes: which certificates are accepted, and how rejections are
//! explained.

use std::{fs, path::Path, sync::Arc, time::Duration};

use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex},
    time::timeout,
};
use tokio_rustls::TlsConnector;
use trellis_testkit::certificates::{CertificateAuthority, CertificateKind};
use trellis_tls::PeerTls;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

fn open(dir: &Path, names: &[&str]) -> Result<PeerTls, String> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    PeerTls::open(dir.to_owned(), &names).map_err(|error| format!("{error:#}"))
}

/// Creates a node with a certificate for `names` that `authority` issued. The node trusts both
/// `trusted` and `authority`.
fn node(
    authority: &CertificateAuthority,
    names: &[&str],
    kind: CertificateKind,
    trusted: &CertificateAuthority,
) -> (TempDir, PeerTls) {
    let dir = temp_dir();
    // The node must also trust its own issuer, or it would refuse to start.
    authority
        .write_tls_dir(dir.path(), names, kind)
        .expect("the certificates are written");
    let both = format!("{}{}", trusted.pem(), authority.pem());
    fs::write(dir.path().join("ca.crt"), both).expect("a file");
    let node = open(dir.path(), &[]).expect("the files are valid");
    (dir, node)
}

/// Connects `client` to `server` under the name `host`, and returns the results of both sides in
/// that order. The server sends first, as it does in HTTP/2.
async fn handshake(
    client: &PeerTls,
    server: &PeerTls,
    host: &str,
) -> (Result<(), String>, Result<(), String>) {
    let (client_io, server_io) = duplex(64 * 1024);
    let connecting = async {
        let mut stream = client
            .connect(host, client_io)
            .await
            .map_err(|error| error.reason)?;
        let mut message = [0; 5];
        stream
            .read_exact(&mut message)
            .await
            .expect("the server sends first");
        assert_eq!(&message, b"hello");
        Ok(())
    };
    let accepting = async {
        let mut stream = server
            .accept(server_io)
            .await
            .map_err(|error| error.reason)?;
        stream
            .write_all(b"hello")
            .await
            .expect("the write succeeds");
        stream.flush().await.expect("the flush succeeds");
        Ok(())
    };
    let both = async { tokio::join!(connecting, accepting) };
    timeout(TEST_TIMEOUT, both)
        .await
        .expect("the handshake completes in time")
}

#[tokio::test]
async fn a_certificate_for_the_dialed_host_is_accepted() {
    let ours = CertificateAuthority::new("ours").expect("a CA");
    let (_a, ann) = node(&ours, &["a.example"], CertificateKind::Server, &ours);
    let (_b, bob) = node(
        &ours,
        &["*.pods.example", "127.0.0.1", "::1"],
        CertificateKind::Server,
        &ours,
    );
    for host in ["b.pods.example", "b.pods.example.", "127.0.0.1", "[::1]"] {
        assert_eq!(
            handshake(&ann, &bob, host).await,
            (Ok(()), Ok(())),
            "{host}"
        );
    }
    assert_eq!(ann.monitor().metrics().succeeded, 4);
    assert_eq!(ann.monitor().metrics().port, "peers");
}

/// The side that rejects a certificate reports the reason. The other side's error refers to that
/// side's log.
#[tokio::test]
async fn an_untrusted_expired_or_misnamed_certificate_is_refused_with_a_reason() {
    let (ours, theirs) = (
        CertificateAuthority::new("ours").expect("a CA"),
        CertificateAuthority::new("theirs").expect("a CA"),
    );
    let (_a, ann) = node(&ours, &["localhost"], CertificateKind::Server, &ours);

    for (kind, authority, expected) in [
        (
            CertificateKind::Server,
            &theirs,
            "the certificate for localhost (issued by CN=theirs) was not issued by a CA in ca.crt",
        ),
        (
            CertificateKind::Expired,
            &ours,
            "has expired: it was valid until Jan  1 00:00:00 2002",
        ),
    ] {
        let (_dir, other) = node(authority, &["localhost"], kind, &ours);
        let (local_error, remote_error) = handshake(&ann, &other, "localhost").await;
        let local_error = local_error.expect_err("refused");
        assert!(
            local_error.contains(expected),
            "the connecting side reported: {local_error}"
        );
        assert!(
            remote_error
                .expect_err("refused")
                .contains("see its log for details")
        );
        let (remote_error, local_error) = handshake(&other, &ann, "localhost").await;
        let local_error = local_error.expect_err("refused");
        assert!(
            local_error.contains(expected),
            "the accepting side reported: {local_error}"
        );
        assert!(
            remote_error
                .expect_err("refused")
                .contains("see its log for details")
        );
    }

    let (_b, bob) = node(&ours, &["b.example"], CertificateKind::Server, &ours);
    let (local_error, _) = handshake(&ann, &bob, "c.example").await;
    assert!(
        local_error
            .expect_err("refused")
            .contains("is not valid for c.example")
    );
}

/// A worker must not be able to act as a node, even if its certificate has the same CA and the same
/// name.
#[tokio::test]
async fn a_client_certificate_is_not_accepted_for_a_node() {
    let ours = CertificateAuthority::new("ours").expect("a CA");
    let dir = temp_dir();
    ours.write_tls_dir(dir.path(), &["localhost"], CertificateKind::Client)
        .expect("the certificates are written");
    let expected = "is a client certificate: its extended key usage lacks server authentication";
    let error = open(dir.path(), &[]).expect_err("a node does not start with a client certificate");
    assert!(error.contains(expected), "{error}");

    // `PeerTls` does not load this certificate, so connect with a plain rustls client.
    let read = |file: &str| fs::read(dir.path().join(file)).expect("a file");
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(&read("ca.crt")).expect("a CA"))
        .expect("a CA");
    let chain = vec![CertificateDer::from_pem_slice(&read("tls.crt")).expect("a certificate")];
    let key = PrivateKeyDer::from_pem_slice(&read("tls.key")).expect("a key");
    let config = ClientConfig::builder_with_provider(trellis_tls::crypto_provider())
        .with_safe_default_protocol_versions();
    let config = config
        .expect("ciphers")
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key);
    let worker = TlsConnector::from(Arc::new(config.expect("the certificate and key are valid")));
    let (_a, ann) = node(&ours, &["localhost"], CertificateKind::Server, &ours);
    let (client_io, server_io) = duplex(64 * 1024);
    let name = ServerName::try_from("localhost").expect("a name");
    let (_, accepted) = timeout(TEST_TIMEOUT, async {
        tokio::join!(worker.connect(name, client_io), ann.accept(server_io))
    })
    .await
    .expect("the handshake ends in time");
    let reason = accepted.expect_err("refused").reason;
    assert!(reason.contains(expected), "{reason}");
}

#[tokio::test]
async fn configured_names_replace_the_check_of_the_dialed_host() {
    let ours = CertificateAuthority::new("ours").expect("a CA");
    let new_node = |name: &str| {
        let dir = temp_dir();
        ours.write_tls_dir(dir.path(), &[name], CertificateKind::Server)
            .expect("the certificates are written");
        let node = open(dir.path(), &["peer.trellis.internal"]).expect("the files are valid");
        (dir, node)
    };
    let ((_a, ann), (_b, bob), (_e, eve)) = (
        new_node("peer.trellis.internal"),
        new_node("peer.trellis.internal"),
        new_node("web.example"),
    );
    assert_eq!(handshake(&ann, &bob, "10.0.0.1").await, (Ok(()), Ok(())));
    let (_, result) = handshake(&eve, &ann, "10.0.0.1").await;
    let result = result.expect_err("refused");
    assert!(
        result.contains("web.example")
            && result.contains("not valid for any of the required names"),
        "{result}"
    );
    let (result, _) = handshake(&ann, &eve, "web.example").await;
    assert!(result.is_err(), "matching the dialed host is not enough");
}

#[tokio::test]
async fn a_renewed_certificate_and_another_ca_need_no_restart() {
    let (old, new) = (
        CertificateAuthority::new("old").expect("a CA"),
        CertificateAuthority::new("new").expect("a CA"),
    );
    let (a, ann) = node(&old, &["localhost"], CertificateKind::Server, &old);
    let (b, bob) = node(&old, &["localhost"], CertificateKind::Server, &old);
    let both = format!("{}{}", old.pem(), new.pem());
    let write = |dir: &TempDir, file: &str, text: &str| {
        fs::write(dir.path().join(file), text).expect("a file")
    };
    for dir in [&a, &b] {
        write(dir, "ca.crt", &both);
    }
    // Ann's new key arrives some time after her new certificate. The old pair stays in use until
    // then.
    let renewed = new
        .issue(&["localhost"], CertificateKind::Server)
        .expect("a certificate");
    write(&a, "tls.crt", &renewed.certificate);
    // The files are read every five seconds.
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(handshake(&bob, &ann, "localhost").await, (Ok(()), Ok(())));
    write(&a, "tls.key", &renewed.key);
    // Ann is switching to the new CA. Bob now switches too, and stops trusting the old one.

    let third = CertificateAuthority::new("third").expect("a CA");
    let issued = new
        .issue(&["localhost"], CertificateKind::Server)
        .expect("a certificate");
    write(&b, "tls.crt", &issued.certificate);
    write(&b, "tls.key", &issued.key);
    write(&b, "ca.crt", &format!("{}{}", new.pem(), third.pem()));
    let deadline = std::time::Instant::now() + TEST_TIMEOUT;
    loop {
        let (_c, old_ca_node) = node(&old, &["localhost"], CertificateKind::Server, &new);
        let old_ca_rejected = handshake(&old_ca_node, &bob, "localhost").await.1.is_err();
        let new_ca_accepted = handshake(&bob, &ann, "localhost").await == (Ok(()), Ok(()));
        if old_ca_rejected && new_ca_accepted {
            break;
        }
        assert!(
            std::time::Instant::now() < deadline,
            "the new files are not in use: {old_ca_rejected}, {new_ca_accepted}"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(!ann.monitor().metrics().reload_failed);
}

#[tokio::test]
async fn a_peer_without_tls_is_reported_as_plaintext() {
    let ours = CertificateAuthority::new("ours").expect("a CA");
    let (_a, ann) = node(&ours, &["localhost"], CertificateKind::Server, &ours);
    let plaintext_peer = |mut server_io: DuplexStream, response: &'static [u8]| async move {
        server_io
            .write_all(response)
            .await
            .expect("the write succeeds");
        drop(server_io);
    };
    for response in [
        &b"\x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x05\x00\x00\x40\x00"[..],
        b"",
    ] {
        let (client_io, server_io) = duplex(64 * 1024);
        let (result, ()) = tokio::join!(
            ann.connect("localhost", client_io),
            plaintext_peer(server_io, response)
        );
        assert!(result.expect_err("no TLS").peer_is_plaintext);
    }
}

#[test]
fn untidy_pem_is_accepted_and_invalid_files_are_explained() {
    let ours = CertificateAuthority::new("ours").expect("a CA");
    let dir = temp_dir();
    ours.write_tls_dir(dir.path(), &["localhost"], CertificateKind::Server)
        .expect("the certificates are written");
    let path = |file: &str| dir.path().join(file);
    let text = |file: &str| fs::read_to_string(path(file)).expect("a file");
    let (certificate, key) = (text("tls.crt"), text("tls.key"));
    let untidy =
        format!("\u{feff}subject=localhost\r\n{}{}", ours.pem(), certificate).replace('\n', "\r\n");
    fs::write(path("tls.crt"), untidy).expect("a file");
    open(dir.path(), &[])
        .expect("extra text, a byte order mark, CRLF and a leading CA are accepted");
    let utf16 = format!("\u{feff}{certificate}");
    let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(path("tls.crt"), utf16).expect("a file");
    open(dir.path(), &[]).expect("UTF-16 is accepted");
    for damaged in [
        format!("{}{}", certificate.trim_end(), ours.pem()),
        format!("{certificate}  {}", ours.pem()),
        certificate.replace('\n', "\\n"),
    ] {
        fs::write(path("tls.crt"), &damaged).expect("a file");
        let reason = open(dir.path(), &[]).expect_err("a refusal");
        assert!(reason.contains("tls.crt is not valid PEM"), "{reason}");
    }
    fs::write(path("tls.crt"), &certificate).expect("a file");

    let other = ours
        .issue(&["localhost"], CertificateKind::Server)
        .expect("a certificate");
    for (file, text, expected) in [
        ("tls.key", "", "contains no private key"),
        (
            "tls.key",
            &other.key,
            "does not belong to the certificate in",
        ),
        (
            "tls.key",
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\n",
            "is encrypted; the key must not have a passphrase",
        ),
        ("tls.crt", &key, "contains no certificate"),
        ("ca.crt", "", "contains no certificate"),
        (
            "ca.crt",
            &CertificateAuthority::new("ours").expect("a CA").pem(),
            "is not signed by the CA in ca.crt",
        ),
    ] {
        fs::write(path("tls.crt"), &certificate).expect("a file");
        fs::write(path("tls.key"), &key).expect("a file");
        fs::write(path("ca.crt"), ours.pem()).expect("a file");
        fs::write(path(file), text).expect("a file");
        let error = open(dir.path(), &[]).expect_err(expected);
        assert!(
            error.contains(expected) && error.contains(&*dir.path().to_string_lossy()),
            "{file}: {error}"
        );
    }
    assert!(open(dir.path(), &["a b"]).is_err());
    fs::remove_file(path("tls.key")).expect("a file");
    assert!(
        open(dir.path(), &[])
            .expect_err("missing")
            .contains("tls.key cannot be read")
    );
}

//! Two nodes greet each other: with whom one speaks, and what its log says of the others.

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
use trellis_testkit::certificates::{Authority, Kind};
use trellis_tls::PeerTls;

const PATIENCE: Duration = Duration::from_secs(20);

fn folder() -> TempDir {
    tempfile::tempdir().expect("a folder")
}

fn open(folder: &Path, names: &[&str]) -> Result<PeerTls, String> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    PeerTls::open(folder.to_owned(), &names)
}

/// A node whose certificate is for `names`, by `authority`, and that believes `trusted`.
fn node(
    authority: &Authority,
    names: &[&str],
    kind: Kind,
    trusted: &Authority,
) -> (TempDir, PeerTls) {
    let folder = folder();
    // Its own CA first, or it would not start.
    authority
        .fill(folder.path(), names, kind)
        .expect("a folder");
    let both = format!("{}{}", trusted.pem(), authority.pem());
    fs::write(folder.path().join("ca.crt"), both).expect("a file");
    let node = open(folder.path(), &[]).expect("a sound folder");
    (folder, node)
}

/// What each side says when `caller` calls `called` at `host`; the called one speaks first, as HTTP/2 does.
async fn greet(
    caller: &PeerTls,
    called: &PeerTls,
    host: &str,
) -> (Result<(), String>, Result<(), String>) {
    let (here, there) = duplex(64 * 1024);
    let calling = async {
        let mut stream = caller
            .connect(host, here)
            .await
            .map_err(|no_tls| no_tls.why)?;
        let mut word = [0; 5];
        stream.read_exact(&mut word).await.expect("it speaks first");
        assert_eq!(&word, b"hello");
        Ok(())
    };
    let answering = async {
        let mut stream = called.accept(there).await.map_err(|no_tls| no_tls.why)?;
        stream.write_all(b"hello").await.expect("it listens");
        stream.flush().await.expect("it listens");
        Ok(())
    };
    let both = async { tokio::join!(calling, answering) };
    timeout(PATIENCE, both).await.expect("a greeting in time")
}

#[tokio::test]
async fn nodes_with_certificates_for_where_they_are_speak_to_each_other() {
    let ours = Authority::new("ours").expect("a CA");
    let (_a, ann) = node(&ours, &["a.example"], Kind::Server, &ours);
    let (_b, bob) = node(
        &ours,
        &["*.pods.example", "127.0.0.1", "::1"],
        Kind::Server,
        &ours,
    );
    for host in ["b.pods.example", "b.pods.example.", "127.0.0.1", "[::1]"] {
        assert_eq!(greet(&ann, &bob, host).await, (Ok(()), Ok(())), "{host}");
    }
    assert_eq!(ann.state().figures().done, 4);
    assert_eq!(ann.state().figures().port, "peers");
}

/// Who refuses says why; the other side is told that it was refused.
#[tokio::test]
async fn everybody_else_is_refused_and_the_log_says_why() {
    let (ours, theirs) = (
        Authority::new("ours").expect("a CA"),
        Authority::new("theirs").expect("a CA"),
    );
    let (_a, ann) = node(&ours, &["localhost"], Kind::Server, &ours);

    for (kind, authority, why) in [
        (
            Kind::Server,
            &theirs,
            "the certificate for localhost (issued by CN=theirs) was not issued by a CA in ca.crt",
        ),
        (
            Kind::Expired,
            &ours,
            "has expired: it was valid until Jan  1 00:00:00 2002",
        ),
    ] {
        let (_folder, other) = node(authority, &["localhost"], kind, &ours);
        let (said, heard) = greet(&ann, &other, "localhost").await;
        let said = said.expect_err("refused");
        assert!(said.contains(why), "who calls says {said}");
        assert!(
            heard
                .expect_err("refused")
                .contains("see its log for details")
        );
        let (heard, said) = greet(&other, &ann, "localhost").await;
        let said = said.expect_err("refused");
        assert!(said.contains(why), "who is called says {said}");
        assert!(
            heard
                .expect_err("refused")
                .contains("see its log for details")
        );
    }

    let (_b, bob) = node(&ours, &["b.example"], Kind::Server, &ours);
    let (said, _) = greet(&ann, &bob, "c.example").await;
    assert!(
        said.expect_err("refused")
            .contains("is not valid for c.example")
    );
}

/// It comes from the same CA, and is for the same name: a worker must not be able to lead a cluster.
#[tokio::test]
async fn a_clients_certificate_makes_no_node() {
    let ours = Authority::new("ours").expect("a CA");
    let folder = folder();
    ours.fill(folder.path(), &["localhost"], Kind::Client)
        .expect("a folder");
    let why = "is a client certificate: its extended key usage lacks server authentication";
    let found = open(folder.path(), &[]).expect_err("no node starts with it");
    assert!(found.contains(why), "{found}");

    // So it calls with a program of its own.
    let read = |file: &str| fs::read(folder.path().join(file)).expect("a file");
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(&read("ca.crt")).expect("a CA"))
        .expect("a CA");
    let chain = vec![CertificateDer::from_pem_slice(&read("tls.crt")).expect("a certificate")];
    let key = PrivateKeyDer::from_pem_slice(&read("tls.key")).expect("a key");
    let config = ClientConfig::builder_with_provider(trellis_tls::provider())
        .with_safe_default_protocol_versions();
    let config = config
        .expect("ciphers")
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key);
    let worker = TlsConnector::from(Arc::new(config.expect("a pair")));
    let (_a, ann) = node(&ours, &["localhost"], Kind::Server, &ours);
    let (here, there) = duplex(64 * 1024);
    let name = ServerName::try_from("localhost").expect("a name");
    let (_, answered) = timeout(PATIENCE, async {
        tokio::join!(worker.connect(name, here), ann.accept(there))
    })
    .await
    .expect("an answer in time");
    let said = answered.expect_err("refused").why;
    assert!(said.contains(why), "{said}");
}

#[tokio::test]
async fn with_names_a_certificate_must_have_one_whatever_was_called() {
    let ours = Authority::new("ours").expect("a CA");
    let make = |name: &str| {
        let folder = folder();
        ours.fill(folder.path(), &[name], Kind::Server)
            .expect("a folder");
        let node = open(folder.path(), &["peer.trellis.internal"]).expect("a sound folder");
        (folder, node)
    };
    let ((_a, ann), (_b, bob), (_e, eve)) = (
        make("peer.trellis.internal"),
        make("peer.trellis.internal"),
        make("web.example"),
    );
    assert_eq!(greet(&ann, &bob, "10.0.0.1").await, (Ok(()), Ok(())));
    let (_, said) = greet(&eve, &ann, "10.0.0.1").await;
    let said = said.expect_err("refused");
    assert!(
        said.contains("web.example") && said.contains("not valid for any of the required names"),
        "{said}"
    );
    let (said, _) = greet(&ann, &eve, "web.example").await;
    assert!(said.is_err(), "also where its name was called");
}

#[tokio::test]
async fn a_renewed_certificate_and_another_ca_need_no_restart() {
    let (old, new) = (
        Authority::new("old").expect("a CA"),
        Authority::new("new").expect("a CA"),
    );
    let (a, ann) = node(&old, &["localhost"], Kind::Server, &old);
    let (b, bob) = node(&old, &["localhost"], Kind::Server, &old);
    let both = format!("{}{}", old.pem(), new.pem());
    let write = |folder: &TempDir, file: &str, text: &str| {
        fs::write(folder.path().join(file), text).expect("a file")
    };
    for folder in [&a, &b] {
        write(folder, "ca.crt", &both);
    }
    let until = std::time::Instant::now() + PATIENCE;
    // Ann's key comes a while after her certificate: meanwhile the old pair counts.
    let renewed = new
        .issue(&["localhost"], Kind::Server)
        .expect("a certificate");
    write(&a, "tls.crt", &renewed.certificate);
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(greet(&bob, &ann, "localhost").await, (Ok(()), Ok(())));
    write(&a, "tls.key", &renewed.key);
    // Bob believes the old CA no more when Ann has gone over.
    tokio::time::sleep(Duration::from_secs(2)).await;
    write(&b, "ca.crt", &both);
    let third = Authority::new("third").expect("a CA");
    let issued = new
        .issue(&["localhost"], Kind::Server)
        .expect("a certificate");
    write(&b, "tls.crt", &issued.certificate);
    write(&b, "tls.key", &issued.key);
    write(&b, "ca.crt", &format!("{}{}", new.pem(), third.pem()));
    loop {
        let (_c, old_one) = node(&old, &["localhost"], Kind::Server, &new);
        let is_over = greet(&old_one, &bob, "localhost").await.1.is_err();
        let is_in_use = greet(&bob, &ann, "localhost").await == (Ok(()), Ok(()));
        if is_over && is_in_use {
            break;
        }
        assert!(
            std::time::Instant::now() < until,
            "the new files are not in use: {is_over}, {is_in_use}"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(!ann.state().figures().reload_failed);
}

#[tokio::test]
async fn who_speaks_no_tls_is_told_from_who_refuses() {
    let ours = Authority::new("ours").expect("a CA");
    let (_a, ann) = node(&ours, &["localhost"], Kind::Server, &ours);
    let other = |mut there: DuplexStream, answer: &'static [u8]| async move {
        there.write_all(answer).await.expect("it reads");
        drop(there);
    };
    for answer in [
        &b"\x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x05\x00\x00\x40\x00"[..],
        b"",
    ] {
        let (here, there) = duplex(64 * 1024);
        let (no_tls, ()) = tokio::join!(ann.connect("localhost", here), other(there, answer));
        assert!(no_tls.expect_err("no TLS").is_plain);
    }
}

/// PEM files as people save them.
#[test]
fn files_are_taken_as_they_come_and_mistakes_are_named() {
    let ours = Authority::new("ours").expect("a CA");
    let folder = folder();
    ours.fill(folder.path(), &["localhost"], Kind::Server)
        .expect("a folder");
    let path = |file: &str| folder.path().join(file);
    let text = |file: &str| fs::read_to_string(path(file)).expect("a file");
    let (certificate, key) = (text("tls.crt"), text("tls.key"));
    let shown =
        format!("\u{feff}subject=localhost\r\n{}{}", ours.pem(), certificate).replace('\n', "\r\n");
    fs::write(path("tls.crt"), shown).expect("a file");
    open(folder.path(), &[]).expect("with text around, a mark, CRLF, and the CA first");

    let other = ours
        .issue(&["localhost"], Kind::Server)
        .expect("a certificate");
    for (file, text, why) in [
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
            &Authority::new("ours").expect("a CA").pem(),
            "is not signed by the CA in ca.crt",
        ),
    ] {
        fs::write(path("tls.crt"), &certificate).expect("a file");
        fs::write(path("tls.key"), &key).expect("a file");
        fs::write(path("ca.crt"), ours.pem()).expect("a file");
        fs::write(path(file), text).expect("a file");
        let found = open(folder.path(), &[]).expect_err(why);
        assert!(
            found.contains(why) && found.contains(&*folder.path().to_string_lossy()),
            "{file}: {found}"
        );
    }
    assert!(open(folder.path(), &["a b"]).is_err());
    fs::remove_file(path("tls.key")).expect("a file");
    assert!(
        open(folder.path(), &[])
            .expect_err("missing")
            .contains("tls.key cannot be read")
    );
}

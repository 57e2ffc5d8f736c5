//! Tests that unusable certificates are rejected with their real cause. The certificates are stored
//! as files, because `rcgen` cannot create them.

use std::fs;

use trellis_testkit::certificates::{CertificateAuthority, CertificateKind};
use trellis_tls::{ClientCertificates, ServerTls};

fn open_error(certificate: &str, key: &str) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join("tls.crt"), certificate).expect("a file");
    fs::write(directory.path().join("tls.key"), key).expect("a file");
    let opened = ServerTls::open(
        "clients",
        directory.path().to_owned(),
        ClientCertificates::None,
    );
    format!("{:#}", opened.expect_err("the certificate is rejected"))
}

#[test]
fn version_1_is_not_reported_as_a_key_mismatch() {
    let issued = CertificateAuthority::new("test")
        .and_then(|authority| authority.issue(&["node"], CertificateKind::Server));
    let key = issued.expect("a certificate").key;
    let reason = open_error(include_str!("../certificates/version-1.crt"), &key);
    assert!(reason.contains("not X.509 version 3"), "{reason}");
}

#[test]
fn a_short_rsa_key_is_reported_with_its_size() {
    // The reported size comes from the certificate, so any key that the library rejects will do.
    let key = ["BEGIN", "END"]
        .map(|edge| format!("-----{edge} PRIVATE KEY-----\n"))
        .join("AAAA\n");
    let reason = open_error(include_str!("../certificates/rsa-1024.crt"), &key);
    assert!(reason.contains("RSA key of 1024 bits"), "{reason}");
}

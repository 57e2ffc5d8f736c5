//! Temporary CAs and certificates for TLS tests.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, UNIX_EPOCH},
};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose as Usage,
    IsCa, KeyPair, SanType, date_time_ymd,
};

use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    runtime::Builder,
};
use tokio_rustls::TlsConnector;

/// A self-signed CA.
pub struct CertificateAuthority(CertifiedIssuer<'static, KeyPair>);

/// The purpose and validity of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateKind {
    /// Valid for both server and client authentication, as a node requires.
    Server,
    /// Valid only for client authentication, so a node cannot use it.
    Client,
    /// Like `Client`, but it is decades old and expires after this time.
    ExpiringClient(Duration),
    /// Like `Server`, but it expired in 2002.
    Expired,
}

/// A certificate and its private key.
#[derive(Clone, Debug)]
pub struct IssuedCertificate {
    /// The certificate in PEM format.
    pub certificate: String,
    /// The private key in PEM format.
    pub key: String,
}

fn to_io_error(error: rcgen::Error) -> io::Error {
    io::Error::other(error)
}

impl CertificateAuthority {
    /// Generates a CA with `name` as its common name.
    pub fn new(name: &str) -> io::Result<Self> {
        let mut params = CertificateParams::new(Vec::new()).map_err(to_io_error)?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().map_err(to_io_error)?;
        CertifiedIssuer::self_signed(params, key)
            .map(Self)
            .map_err(to_io_error)
    }

    /// Returns the CA's own certificate in PEM format.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Issues a certificate for `names`, which are DNS names, URIs or IP addresses.
    pub fn issue(&self, names: &[&str], kind: CertificateKind) -> io::Result<IssuedCertificate> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).map_err(to_io_error)?;
        for name in &mut params.subject_alt_names {
            // rcgen treats every name that is not an IP address as a DNS name, even a URI.
            if let SanType::DnsName(text) = name
                && text.as_str().contains("://")
            {
                *name = SanType::URI(text.clone());
            }
        }
        params.extended_key_usages = match kind {
            CertificateKind::Client | CertificateKind::ExpiringClient(_) => vec![Usage::ClientAuth],
            CertificateKind::Server | CertificateKind::Expired => {
                vec![Usage::ServerAuth, Usage::ClientAuth]
            }
        };
        if let CertificateKind::ExpiringClient(left) = kind {
            let now = UNIX_EPOCH.elapsed().map_err(io::Error::other)?;
            params.not_after = date_time_ymd(1970, 1, 1) + now + left;
        }
        if kind == CertificateKind::Expired {
            params.not_before = date_time_ymd(2001, 1, 1);
            params.not_after = date_time_ymd(2002, 1, 1);
        }
        let key = KeyPair::generate().map_err(to_io_error)?;
        let certificate = params.signed_by(&key, &self.0).map_err(to_io_error)?;
        Ok(IssuedCertificate {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
        })
    }

    /// Issues a certificate and writes the files that a TLS port reads into `dir`: `tls.crt`,
    /// `tls.key` and `ca.crt`.
    pub fn write_tls_dir(
        &self,
        dir: &Path,
        names: &[&str],
        kind: CertificateKind,
    ) -> io::Result<()> {
        let issued = self.issue(names, kind)?;
        fs::create_dir_all(dir)?;
        fs::write(dir.join("tls.crt"), issued.certificate)?;
        fs::write(dir.join("tls.key"), issued.key)?;
        fs::write(dir.join("ca.crt"), self.pem())
    }
}

/// Starts a proxy that forwards plaintext connections to the TLS port `server`, like stunnel, and
/// returns the proxy's address.
///
/// The proxy trusts `ca`, presents `client_certificate` if given, and runs until the process exits.
#[expect(deprecated, reason = "the default cipher suites are usable")]
pub fn start_tls_proxy(
    server: SocketAddr,
    ca: &CertificateAuthority,
    client_certificate: Option<&IssuedCertificate>,
) -> io::Result<SocketAddr> {
    let to_error = |error: &dyn std::fmt::Display| io::Error::other(error.to_string());
    let mut roots = RootCertStore::empty();
    roots
        .add(ca.0.der().clone())
        .map_err(|error| to_error(&error))?;
    let config = ClientConfig::builder().with_root_certificates(roots);
    let config = match client_certificate {
        None => config.with_no_client_auth(),
        Some(IssuedCertificate { certificate, key }) => {
            let chain = CertificateDer::from_pem_slice(certificate.as_bytes())
                .map_err(|error| to_error(&error))?;
            let key =
                PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|error| to_error(&error))?;
            config
                .with_client_auth_cert(vec![chain], key)
                .map_err(|error| to_error(&error))?
        }
    };
    let (connector, name) = (
        TlsConnector::from(Arc::new(config)),
        ServerName::from(server.ip()),
    );
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        runtime.block_on(async move {
            while let Ok((mut plain, _)) = listener.accept().await {
                let (connector, name) = (connector.clone(), name.clone());
                tokio::spawn(async move {
                    let stream = TcpStream::connect(server).await?;
                    stream.set_nodelay(true)?;
                    plain.set_nodelay(true)?;
                    let mut tls_stream = connector.connect(name, stream).await?;
                    copy_bidirectional(&mut plain, &mut tls_stream).await
                });
            }
        });
    });
    Ok(address)
}

//! CAs and certificates that live as long as a test.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
    thread,
};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose as Usage,
    IsCa, KeyPair, date_time_ymd,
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

/// A CA of its own.
pub struct CertificateAuthority(CertifiedIssuer<'static, KeyPair>);

/// For what a certificate is issued, and whether it is still good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateKind {
    /// A server's, or a node's.
    Server,
    /// A client's: no node may have it.
    Client,
    /// A server's that expired long ago.
    Expired,
}

/// Certificate and key, as PEM.
#[derive(Clone, Debug)]
pub struct IssuedCertificate {
    /// The certificate.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

fn to_io_error(error: rcgen::Error) -> io::Error {
    io::Error::other(error)
}

impl CertificateAuthority {
    /// A CA with that name.
    ///
    /// # Errors
    ///
    /// There are no random numbers.
    pub fn new(name: &str) -> io::Result<Self> {
        let mut params = CertificateParams::new(Vec::new()).map_err(to_io_error)?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().map_err(to_io_error)?;
        CertifiedIssuer::self_signed(params, key)
            .map(Self)
            .map_err(to_io_error)
    }

    /// Its own certificate, as PEM.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// A certificate for these names and addresses.
    ///
    /// # Errors
    ///
    /// One of them is neither.
    pub fn issue(&self, names: &[&str], kind: CertificateKind) -> io::Result<IssuedCertificate> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).map_err(to_io_error)?;
        params.extended_key_usages = match kind {
            CertificateKind::Client => vec![Usage::ClientAuth],
            CertificateKind::Server | CertificateKind::Expired => {
                vec![Usage::ServerAuth, Usage::ClientAuth]
            }
        };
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

    /// Makes `folder` what a port with TLS reads: a new certificate, its key, and this CA.
    ///
    /// # Errors
    ///
    /// As [`Self::issue`], or it can't be written.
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

/// Lets clients that know no TLS speak to a port that knows nothing else, as stunnel does: returns where they connect.
/// `ca` is believed, and `own` shown. It lasts as long as the process.
///
/// # Errors
///
/// A certificate that is none, or no free port.
#[expect(deprecated, reason = "whatever ciphers there are will do for a test")]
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

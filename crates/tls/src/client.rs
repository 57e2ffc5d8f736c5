//! TLS for command-line clients.

use std::{
    fs,
    io::{self, Read, Write},
    net::TcpStream,
    path::Path,
    sync::Arc,
};

use rustls::{
    CertificateError, ClientConfig, ClientConnection, Error, RootCertStore, StreamOwned,
    pki_types::ServerName,
};

use crate::{
    certificates::{describe, parse_certificates},
    crypto_provider, outgoing,
};

/// Performs a blocking handshake with `host`. It trusts the CAs in the file `ca`, or by default those of the system.
pub fn connect_blocking(
    mut socket: TcpStream,
    host: &str,
    ca: Option<&Path>,
) -> io::Result<impl Read + Write + use<>> {
    let config = match ca {
        Some(path) => config_with_ca(path),
        None => outgoing(),
    };
    let config = Arc::new(config.map_err(io::Error::other)?);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut connection = ClientConnection::new(config, name).map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection
            .complete_io(&mut socket)
            .map_err(|error| handshake_failure(&error).map_or(error, io::Error::other))?;
    }
    Ok(StreamOwned::new(connection, socket))
}

fn config_with_ca(path: &Path) -> Result<ClientConfig, String> {
    let file =
        fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(parse_certificates(path, &file)?);
    let builder = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Returns a message with the cause, and a remedy where one is known, if a client's connection failed because of TLS.
pub fn handshake_failure(error: &io::Error) -> Option<String> {
    let reason = match error.get_ref()?.downcast_ref::<Error>()? {
        Error::InvalidCertificate(reason) => reason,
        Error::InvalidMessage(_) => return Some("this port does not use TLS".to_owned()),
        _ => return Some(describe::handshake_error(error).0),
    };
    let cause = match reason {
        CertificateError::UnknownIssuer => {
            "is not issued by a trusted CA; pass the CA's certificate with --ca"
        }
        CertificateError::BadSignature => {
            "is not signed by the trusted CA of that name; check --ca"
        }
        // rustls reports the next two cases only as opaque errors, so they are recognized by their debug text.
        other if format!("{other:?}").contains("CaUsedAsEndEntity") => {
            "is a CA certificate; create a self-signed one with basicConstraints=CA:FALSE"
        }
        other if format!("{other:?}").contains("UnsupportedCertVersion") => {
            describe::OLD_VERSION_HINT
        }
        other => return Some(format!("the server's certificate is not valid: {other}")),
    };
    Some(format!("the server's certificate {cause}"))
}

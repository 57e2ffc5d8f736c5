//! The token and the trusted CAs of a client.

use std::{
    env, fmt, fs,
    path::{Path, PathBuf},
};

use clap::Args;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use crate::{
    decode::decode,
    exit::{Exit, Failure},
};

/// Authentication options. The token itself is not an argument, because other local users could
/// read it.
#[derive(Clone, Debug, Default, Args)]
pub struct Credentials {
    /// File with the access token. Alternatively, set TRELLIS_TOKEN to the token itself.
    #[arg(long, value_name = "FILE", env = "TRELLIS_TOKEN_FILE")]
    pub token_file: Option<PathBuf>,
    /// CA certificate (PEM) for an https:// endpoint, used instead of the system's CAs.
    #[arg(long, value_name = "FILE", env = "TRELLIS_CA")]
    pub ca: Option<PathBuf>,
}

/// The system's CA bundle on Debian, Alpine and their derivatives.
const SYSTEM_CAS: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Trusts the CAs in `ca`, or by default those of the system.
pub(super) fn tls_config(ca: Option<&Path>) -> Result<TlsConfig, Failure> {
    let path = ca.unwrap_or(Path::new(SYSTEM_CAS));
    let invalid = |reason: &dyn fmt::Display| {
        let reason = format!(
            "cannot use --ca {} ({reason}); expected a file with the CA of the node's certificate",
            path.display()
        );
        Failure::new(Exit::Usage, reason)
    };
    let text = trellis_tls::normalize_pem(&fs::read(path).map_err(|error| invalid(&error))?);
    let certificates = parse_pem(&text).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(Ok(certificate)),
        Ok(_) => None,
        Err(error) => Some(Err(error)),
    });
    let certificates = certificates
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| invalid(&error))?;
    if certificates.is_empty() {
        return Err(invalid(&"the file contains no certificate"));
    }
    Ok(TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&certificates))
        .unversioned_rustls_crypto_provider(trellis_tls::crypto_provider())
        .build())
}

/// Reads the token from `--token-file`, or else from TRELLIS_TOKEN.
pub(super) fn read_token(credentials: &Credentials) -> Result<Option<String>, Failure> {
    let (token, source) = match &credentials.token_file {
        Some(path) => {
            let source = path.display().to_string();
            let invalid = |reason: &dyn fmt::Display| {
                Failure::new(
                    Exit::Usage,
                    format!("cannot read --token-file {source} ({reason})"),
                )
            };
            let bytes = fs::read(path).map_err(|error| invalid(&error))?;
            let token = decode(&bytes).map_err(|reason| invalid(&reason))?;
            (token, source)
        }
        None => match env::var("TRELLIS_TOKEN") {
            Ok(token) if !token.is_empty() => (token, "TRELLIS_TOKEN".to_owned()),
            _ => return Ok(None),
        },
    };
    let token = token.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        let reason = format!(
            "{source} does not contain a token; expected trl_ID_SECRET (see `trellis token create`)"
        );
        return Err(Failure::new(Exit::Usage, reason));
    }
    Ok(Some(token.to_owned()))
}

//! The token and the trusted CAs of a client.

use std::{
    env,
    path::{Path, PathBuf},
};

use clap::Args;
use trellis_limits::text;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::exit::{Exit, Failure};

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
    let certificates = trellis_tls::read_certificates(path).map_err(|reason| {
        let reason = format!(
            "cannot use --ca: {reason}; expected a file with the CA of the node's certificate"
        );
        Failure::new(Exit::Usage, reason)
    })?;
    let certificates: Vec<_> = (certificates.iter())
        .map(|der| Certificate::from_der(der).to_owned())
        .collect();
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
            let token = text::read_file(path).map_err(|error| {
                Failure::new(
                    Exit::Usage,
                    format!("cannot read --token-file {source} ({error})"),
                )
            })?;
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

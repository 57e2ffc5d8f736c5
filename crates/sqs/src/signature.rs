//! Verifies Signature Version 4 by signing the request again.

use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_sigv4::{
    http_request::{SignableBody, SignableRequest, SigningSettings, sign},
    sign::v4::SigningParams,
};
use http::{HeaderMap, header, request::Parts};
use jiff::{civil::DateTime, tz::Offset};
use trellis_tls::{constant_time_eq, sha256};

use crate::{
    action::TARGET_HEADER,
    error::{Error, Kind, Result},
};

const DATE_HEADER: &str = "x-amz-date";
/// The largest accepted difference between a signature's time and the clock, as on AWS. Only TLS prevents a replay
/// within this time.
const SKEW_MAX: Duration = Duration::from_secs(15 * 60);

/// The `Authorization` header of a request.
pub(crate) struct Authorization<'a> {
    pub(crate) key_id: &'a str,
    region: &'a str,
    service: &'a str,
    signed_headers: &'a str,
    signature: &'a str,
}

impl<'a> Authorization<'a> {
    pub(crate) fn parse(headers: &'a HeaderMap) -> Result<Self> {
        let Some(value) = headers.get(header::AUTHORIZATION) else {
            let message =
                "the request is not signed; `trellis token create --sqs` creates an access key";
            return Err(Kind::MissingAuthenticationToken.error(message));
        };
        value.to_str().ok().and_then(Self::parse_value).ok_or_else(|| {
            Kind::IncompleteSignature.error("the Authorization header must have a signature of version 4 (AWS4-HMAC-SHA256)")
        })
    }

    fn parse_value(value: &'a str) -> Option<Self> {
        let fields = value.strip_prefix("AWS4-HMAC-SHA256 ")?;
        let field = |name: &str| {
            fields
                .split(',')
                .find_map(|field| field.trim().strip_prefix(name))
        };
        let mut scope = field("Credential=")?.split('/');
        Some(Self {
            key_id: scope.next()?,
            region: scope.nth(1)?,
            service: scope.next()?,
            signed_headers: field("SignedHeaders=")?,
            signature: field("Signature=")?,
        })
    }

    /// Checks the parts that do not depend on the body, and returns the time of the signature.
    pub(crate) fn check_head(&self, headers: &HeaderMap, now: SystemTime) -> Result<SystemTime> {
        for name in ["host", DATE_HEADER, TARGET_HEADER.as_str()] {
            if !self.signs(name) {
                return Err(Kind::IncompleteSignature
                    .error(format!("the signature must cover the header {name}")));
            }
        }
        if self.service != "sqs" {
            return Err(mismatch("the signature must be for the service sqs"));
        }
        let parse = |text: &str| {
            let time = DateTime::strptime("%Y%m%dT%H%M%SZ", text).ok()?;
            SystemTime::try_from(Offset::UTC.to_timestamp(time).ok()?).ok()
        };
        let date = headers
            .get(DATE_HEADER)
            .and_then(|value| parse(value.to_str().ok()?));
        let date = date.ok_or_else(|| {
            Kind::IncompleteSignature.error("X-Amz-Date must have the form 20300131T120000Z")
        })?;
        match now
            .duration_since(date)
            .unwrap_or_else(|ahead| ahead.duration())
            <= SKEW_MAX
        {
            true => Ok(date),
            // SDKs recognize the words "Signature expired", and correct their clock offset.
            false => Err(mismatch(
                "Signature expired: X-Amz-Date differs from the server's clock by more than 15 minutes",
            )),
        }
    }

    pub(crate) fn verify(
        &self,
        request: &Parts,
        body: &[u8],
        secret: &str,
        date: SystemTime,
    ) -> Result<()> {
        let decode = |text: &str| <[u8; 32] as hex::FromHex>::from_hex(text).ok();
        let expected = self
            .sign(request, body, secret, date)
            .and_then(|text| decode(&text));
        match expected.zip(decode(self.signature)) {
            Some((expected, found)) if constant_time_eq(&expected, &found) => Ok(()),
            _ => Err(mismatch(
                "the signature does not match: check the secret access key, and that no proxy changes the path or the Host header",
            )),
        }
    }

    fn signs(&self, name: &str) -> bool {
        self.signed_headers.split(';').any(|signed| signed == name)
    }

    fn sign(&self, request: &Parts, body: &[u8], secret: &str, date: SystemTime) -> Option<String> {
        // The signing library takes the host from the URI if the header is absent, and panics if the URI has none
        // either.
        request.headers.get(header::HOST)?;
        // The key ID is left empty. The library logs it at trace level, and it is not part of what is signed.
        let identity = Credentials::new("", secret, None, None, "trellis").into();
        let mut settings = SigningSettings::default();
        settings.excluded_headers = None;
        let params = SigningParams::builder()
            .identity(&identity)
            .region(self.region)
            .name("sqs");
        let params = params.time(date).settings(settings).build().ok()?.into();
        let signed = request
            .headers
            .iter()
            .filter(|(name, _)| self.signs(name.as_str()));
        let signed = signed.map(|(name, value)| {
            Some((name.as_str(), std::str::from_utf8(value.as_bytes()).ok()?))
        });
        let signable = SignableRequest::new(
            request.method.as_str(),
            request.uri.path_and_query()?.as_str(),
            signed.collect::<Option<Vec<_>>>()?.into_iter(),
            SignableBody::Precomputed(hex::encode(sha256(body))),
        );
        Some(sign(signable.ok()?, &params).ok()?.into_parts().1)
    }
}

fn mismatch(message: &str) -> Error {
    Kind::SignatureDoesNotMatch.error(message)
}

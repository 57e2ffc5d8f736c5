//! Verifies Signature Version 4 by signing the request again.

use std::{
    borrow::Cow,
    time::{Duration, SystemTime},
};

use aws_credential_types::Credentials;
use aws_sigv4::{
    http_request::{SignableBody, SignableRequest, SignatureLocation, SigningSettings, sign},
    sign::v4::SigningParams,
};
use http::{header, request::Parts};
use jiff::{civil::DateTime, tz::Offset};
use percent_encoding::percent_decode_str;
use trellis_tls::{constant_time_eq, sha256};

use crate::{
    action::{Action, TARGET_HEADER},
    error::{Error, Kind, Result},
};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const DATE_HEADER: &str = "x-amz-date";
/// The parameters of a presigned URL that the signing library adds itself.
const PRESIGNED_PARAMETERS: [&str; 6] = [
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-SignedHeaders",
    "X-Amz-Signature",
];
/// The largest accepted difference between a signature's time and the clock, as on AWS. Only TLS
/// prevents a replay within this time.
const SKEW_MAX: Duration = Duration::from_secs(15 * 60);
/// The longest lifetime of a presigned URL, as on AWS.
const LIFETIME_MAX: Duration = Duration::from_secs(7 * 86_400);

/// The signature of a request, from its `Authorization` header or its presigned URL.
pub(crate) struct Authorization<'a> {
    /// The key ID, day, region and service, separated by slashes.
    credential: Cow<'a, str>,
    signed_headers: Cow<'a, str>,
    signature: Cow<'a, str>,
    date: Cow<'a, str>,
    /// Set for a presigned URL.
    lifetime: Option<Duration>,
}

impl<'a> Authorization<'a> {
    pub(crate) fn parse(request: &'a Parts) -> Result<Self> {
        let incomplete = |message: &str| Kind::IncompleteSignature.error(message);
        if request.headers.contains_key(header::AUTHORIZATION) {
            Self::from_headers(request).ok_or_else(|| {
                incomplete("the Authorization header must have a signature of version 4 (AWS4-HMAC-SHA256)")
            })
        } else if url_parameter(request, "X-Amz-Algorithm").is_some() {
            Self::from_url(request).ok_or_else(|| {
                incomplete("a presigned URL must have a signature of version 4 (AWS4-HMAC-SHA256) that expires within 7 days")
            })
        } else {
            let message = "the request has no signature of version 4; `trellis token create --sqs` creates an access key";
            Err(Kind::MissingAuthenticationToken.error(message))
        }
    }

    fn from_headers(request: &'a Parts) -> Option<Self> {
        let text = |name: &str| request.headers.get(name)?.to_str().ok();
        let fields = text("authorization")?.strip_prefix(ALGORITHM)?;
        let field = |name: &str| {
            fields
                .split(',')
                .find_map(|field| field.trim().strip_prefix(name))
                .map(Cow::from)
        };
        Some(Self {
            credential: field("Credential=")?,
            signed_headers: field("SignedHeaders=")?,
            signature: field("Signature=")?,
            date: text(DATE_HEADER).unwrap_or_default().into(),
            lifetime: None,
        })
    }

    fn from_url(request: &'a Parts) -> Option<Self> {
        let [
            algorithm,
            credential,
            date,
            expires,
            signed_headers,
            signature,
        ] = PRESIGNED_PARAMETERS.map(|name| url_parameter(request, name));
        let lifetime = Duration::from_secs(expires?.parse().ok()?);
        (algorithm? == ALGORITHM && lifetime <= LIFETIME_MAX).then_some(Self {
            credential: credential?,
            signed_headers: signed_headers?,
            signature: signature?,
            date: date?,
            lifetime: Some(lifetime),
        })
    }

    pub(crate) fn key_id(&self) -> &str {
        self.credential_part(0)
    }

    fn credential_part(&self, index: usize) -> &str {
        self.credential.split('/').nth(index).unwrap_or_default()
    }

    /// Checks the parts that do not depend on the body, for a request that arrived at `now`.
    /// Returns the time of the signature.
    pub(crate) fn check_head(&self, request: &Parts, now: SystemTime) -> Result<SystemTime> {
        let required = [
            Some("host"),
            self.lifetime.is_none().then_some(DATE_HEADER),
            request
                .headers
                .contains_key(TARGET_HEADER)
                .then_some("x-amz-target"),
        ];
        if let Some(name) = required
            .into_iter()
            .flatten()
            .find(|name| !self.signs(name))
        {
            return Err(Kind::IncompleteSignature
                .error(format!("the signature must cover the header {name}")));
        }
        if let Some(name) = self
            .signed_headers
            .split(';')
            .find(|name| !request.headers.contains_key(*name))
        {
            return Err(mismatch(&format!(
                "the signature covers the header {name:?}, which the request lacks"
            )));
        }
        let parse = |text: &str| {
            let time = DateTime::strptime("%Y%m%dT%H%M%SZ", text).ok()?;
            SystemTime::try_from(Offset::UTC.to_timestamp(time).ok()?).ok()
        };
        let date = parse(&self.date).ok_or_else(|| {
            Kind::IncompleteSignature.error("X-Amz-Date must have the form 20300131T120000Z")
        })?;
        // SDKs recognize the words "Signature expired", and correct their clock offset.
        match (now.duration_since(date), self.lifetime) {
            (Ok(age), Some(lifetime)) if age > lifetime => Err(mismatch(
                "Signature expired: the presigned URL is older than X-Amz-Expires",
            )),
            (Ok(_), Some(_)) => Ok(date),
            (Ok(age), None) if age <= SKEW_MAX => Ok(date),
            (Err(ahead), _) if ahead.duration() <= SKEW_MAX => Ok(date),
            _ => Err(mismatch(
                "Signature expired: X-Amz-Date differs from the server's clock by more than 15 minutes",
            )),
        }
    }

    pub(crate) fn check_service(&self, action: Action) -> Result<()> {
        if self.credential_part(3) == action.service() {
            Ok(())
        } else {
            Err(mismatch(&format!(
                "the signature must be for the service {}",
                action.service()
            )))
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
        // At trace level, the library would log the key ID and the parameters of the URL.
        let sign = || self.sign(request, body, secret, date);
        let expected = tracing::dispatcher::with_default(&tracing::Dispatch::none(), sign)
            .and_then(|text| decode(&text));
        match expected.zip(decode(&self.signature)) {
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
        // The signing library takes the host from the URI if the header is absent, and panics if
        // the URI has none either.
        request.headers.get(header::HOST)?;
        let identity = Credentials::new(self.key_id(), secret, None, None, "trellis").into();
        let mut settings = SigningSettings::default();
        settings.excluded_headers = None;
        let mut target = Cow::from(request.uri.path_and_query()?.as_str());
        if self.lifetime.is_some() {
            (settings.signature_location, settings.expires_in) =
                (SignatureLocation::QueryParams, self.lifetime);
            let is_own = |pair: &&str| {
                !PRESIGNED_PARAMETERS.contains(&pair.split('=').next().unwrap_or_default())
            };
            let own: Vec<_> = request.uri.query()?.split('&').filter(is_own).collect();
            target = format!("{}?{}", request.uri.path(), own.join("&")).into();
        }
        let params = SigningParams::builder()
            .identity(&identity)
            .region(self.credential_part(2))
            .name(self.credential_part(3));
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
            target,
            signed.collect::<Option<Vec<_>>>()?.into_iter(),
            SignableBody::Precomputed(hex::encode(sha256(body))),
        );
        Some(sign(signable.ok()?, &params).ok()?.into_parts().1)
    }
}

fn url_parameter<'a>(request: &'a Parts, name: &str) -> Option<Cow<'a, str>> {
    let mut pairs = request.uri.query()?.split('&');
    let value = pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    percent_decode_str(value).decode_utf8().ok()
}

fn mismatch(message: &str) -> Error {
    Kind::SignatureDoesNotMatch.error(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signature of the default [`Signed`] request with the secret `secret`, computed without
    /// the signing library.
    const SIGNATURE: &str = "4adaaefcf6f5b56deee758edfc61ff086fc3df43de407098a7e90f85a8dfc043";
    /// The Unix time at which the test request was signed.
    const SIGNED_AT: u64 = 1_896_091_200;

    struct Signed {
        action: &'static str,
        body: &'static str,
        signed_headers: &'static str,
        secret: &'static str,
        received_at: u64,
    }

    const VALID: Signed = Signed {
        action: "ListQueues",
        body: "{}",
        signed_headers: "host;x-amz-date;x-amz-target",
        secret: "secret",
        received_at: SIGNED_AT,
    };

    /// Returns the code of the error, if there is one.
    fn refusal(signed: &Signed) -> Option<&'static str> {
        let authorization = format!(
            "{ALGORITHM} Credential=KEY/20300131/us-east-1/sqs/aws4_request, SignedHeaders={}, Signature={SIGNATURE}",
            signed.signed_headers
        );
        let request = http::Request::post("/")
            .header(header::HOST, "localhost")
            .header(DATE_HEADER, "20300131T120000Z")
            .header(TARGET_HEADER, format!("AmazonSQS.{}", signed.action))
            .header(header::AUTHORIZATION, authorization);
        let (request, ()) = request.body(()).expect("a request").into_parts();
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(signed.received_at);
        let verified = Authorization::parse(&request).and_then(|authorization| {
            let date = authorization.check_head(&request, now)?;
            authorization.verify(&request, signed.body.as_bytes(), signed.secret, date)
        });
        verified.err().map(|error| error.code())
    }

    #[test]
    fn a_signature_is_valid_only_for_its_own_request_and_time() {
        assert_eq!(refusal(&VALID), None);
        let too_far = SKEW_MAX.as_secs() + 1;
        let changed = [
            Signed {
                action: "PurgeQueue",
                ..VALID
            },
            Signed {
                body: "{ }",
                ..VALID
            },
            Signed {
                secret: "other",
                ..VALID
            },
            Signed {
                received_at: SIGNED_AT + too_far,
                ..VALID
            },
            Signed {
                received_at: SIGNED_AT - too_far,
                ..VALID
            },
        ];
        for (case, signed) in changed.iter().enumerate() {
            assert_eq!(refusal(signed), Some("SignatureDoesNotMatch"), "{case}");
        }
        let unsigned_action = Signed {
            signed_headers: "host;x-amz-date",
            ..VALID
        };
        assert_eq!(refusal(&unsigned_action), Some("IncompleteSignature"));
    }
}

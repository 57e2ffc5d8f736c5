//! Queue URLs and ARNs.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use trellis_api::Problem;
use trellis_types::TubeName;

use crate::error::{Kind, Result, invalid};

/// The characters that are percent-encoded in a queue URL. Queues that were not created over SQS
/// can have characters such as `/` in their names.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
/// The length limit of an ARN. It is needed because ARNs are stored as the client spelled them.
const ARN_BYTES_MAX: usize = 1_024;

/// The server settings for SQS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqsSettings {
    /// The base of queue URLs. If it is `None`, the scheme and host of each request are used.
    pub url: Option<String>,
    /// The region in ARNs.
    pub region: String,
    /// The account in URLs and ARNs.
    pub account: String,
    /// Whether the operator has declared that the data is on encrypted volumes.
    pub encrypted_volumes: bool,
}

impl Default for SqsSettings {
    fn default() -> Self {
        Self {
            url: None,
            region: "us-east-1".to_owned(),
            account: "000000000000".to_owned(),
            encrypted_volumes: false,
        }
    }
}

/// The base URL, region and account that apply to one request. They are forwarded with it to other
/// groups.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Endpoint {
    pub(crate) base: String,
    pub(crate) region: String,
    pub(crate) account: String,
}

impl Endpoint {
    pub(crate) fn url(&self, queue: &str) -> String {
        format!(
            "{}/{}/{}",
            self.base,
            self.account,
            utf8_percent_encode(queue, ESCAPED)
        )
    }

    pub(crate) fn arn(&self, queue: &TubeName) -> String {
        format!("arn:aws:sqs:{}:{}:{queue}", self.region, self.account)
    }

    /// Extracts the queue from a URL on any host, or from a bare name. The path is `/ACCOUNT/NAME`,
    /// `/NAME`, or `/queue/NAME` as in ElasticMQ.
    pub(crate) fn parse_url(&self, url: &str) -> Result<TubeName> {
        let path = match url.split_once("://") {
            Some((_, rest)) => rest.split_once('/').map_or("", |(_, path)| path),
            None => url,
        };
        let mut segments = path.trim_matches('/').rsplit('/');
        let name = percent_decode_str(segments.next().unwrap_or_default()).decode_utf8_lossy();
        self.queue(segments.next().filter(|account| *account != "queue"), &name)
    }

    /// Extracts the queue from an ARN with any partition and region.
    pub(crate) fn parse_arn(&self, arn: &str) -> Result<TubeName> {
        match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
            ["arn", _, "sqs", _, account, name] if arn.len() <= ARN_BYTES_MAX => {
                self.queue(Some(account), name)
            }
            _ => Err(invalid(format!("{arn:?} is not the ARN of an SQS queue"))),
        }
    }

    /// Parses a queue name. A queue of another account is reported as missing, so that same-named
    /// queues of two accounts are not merged unnoticed.
    pub(crate) fn queue(&self, account: Option<&str>, name: &str) -> Result<TubeName> {
        if let Some(other) = account.filter(|account| *account != self.account) {
            let message = format!(
                "the queue belongs to the account {other:?}, but sqs_account is {}",
                self.account
            );
            return Err(Kind::QueueDoesNotExist.error(message));
        }
        TubeName::parse(name.as_bytes()).map_err(|_| Problem::no_queue(name).into())
    }
}

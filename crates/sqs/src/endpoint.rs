//! Queue URLs and ARNs.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use trellis_api::Problem;
use trellis_types::TubeName;

use crate::error::{Kind, Result, invalid};

/// Queues that were not created over SQS can have characters such as `/` in their names.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
/// ARNs are stored as the client spelled them.
const ARN_BYTES_MAX: usize = 1_024;

/// How queues are named to SQS clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqsSettings {
    /// The start of queue URLs; `None` uses the host of each request.
    pub url: Option<String>,
    /// The region in ARNs.
    pub region: String,
    /// The account in URLs and ARNs.
    pub account: String,
}

impl Default for SqsSettings {
    fn default() -> Self {
        Self {
            url: None,
            region: "us-east-1".to_owned(),
            account: "000000000000".to_owned(),
        }
    }
}

/// How queues are named to the client of one request. It is forwarded between groups.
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

    /// Accepts a URL on any host, or a bare name.
    pub(crate) fn parse_url(&self, url: &str) -> Result<TubeName> {
        let mut segments = url.trim_end_matches('/').rsplit('/');
        let name = percent_decode_str(segments.next().unwrap_or_default()).decode_utf8_lossy();
        self.queue(segments.next(), &name)
    }

    /// Accepts any partition and region.
    pub(crate) fn parse_arn(&self, arn: &str) -> Result<TubeName> {
        match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
            ["arn", _, "sqs", _, account, name] if arn.len() <= ARN_BYTES_MAX => {
                self.queue(Some(account), name)
            }
            _ => Err(invalid(format!("{arn:?} is not the ARN of an SQS queue"))),
        }
    }

    /// The queues of another account do not exist, so that those of two accounts never merge unnoticed.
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

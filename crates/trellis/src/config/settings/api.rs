//! Validates the settings of the HTTP API, including SQS, and of the Adf port.

use std::net::SocketAddr;

use trellis_beanstalk::ListenAddress;
use trellis_http::AdfSettings;
use trellis_service::TokenPolicy;
use trellis_sqs::SqsSettings;
use trellis_types::{Seconds, limits};

use super::{
    checks::{in_range, overlaps, quoted},
    resolve::resolve_address,
};
use crate::config::{Config, ConfigError, DEFAULT_API_LISTEN};

/// The validated settings of the HTTP API.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ApiPortSettings {
    pub address: SocketAddr,
    /// Whether `address` is the default. If it is, and the port is in use, the node starts without
    /// the API.
    pub is_default: bool,
    /// Which clients need a token.
    pub token_policy: TokenPolicy,
    /// The host names that are accepted without a token (`api_hosts`), which prevents DNS
    /// rebinding.
    pub hosts: Vec<String>,
    /// The price of a million queue operations, for usage reports.
    pub price_per_million: Option<f64>,
    /// The URL prefix, region and account in SQS queue URLs and ARNs.
    pub sqs: SqsSettings,
}

impl ApiPortSettings {
    /// Returns `None` if the API is off, or if its default address overlaps with `listen` or
    /// `others`.
    pub(super) fn check(
        config: &Config,
        listen: &[ListenAddress],
        others: [SocketAddr; 2],
    ) -> Result<Option<Self>, ConfigError> {
        if config.api_listen == "off" {
            return Ok(None);
        }
        let address = resolve_address("api_listen", &config.api_listen)?;
        let is_default = config.api_listen == DEFAULT_API_LISTEN;
        if let Some(other) = client_addresses(listen)
            .chain(others)
            .find(|other| overlaps(*other, address))
        {
            let expected = format!(
                "off, or an address other than {other}, which this node already listens on"
            );
            return if is_default {
                Ok(None)
            } else {
                Err(ConfigError::new("api_listen", address, expected))
            };
        }
        let token_policy = match config.api_auth.as_str() {
            "" if !address.ip().is_loopback() => {
                let expected = "remote or all to require tokens, or none to give full access to anyone who can reach api_listen";
                return Err(ConfigError::new("api_auth", "empty", expected));
            }
            "" | "none" => TokenPolicy::Nobody,
            "remote" => TokenPolicy::Remote,
            "all" => TokenPolicy::All,
            other => {
                let expected = "none, remote or all";
                return Err(ConfigError::new("api_auth", quoted(other), expected));
            }
        };
        let price_per_million = match config.price_per_million.trim() {
            "" => None,
            text => {
                let price = text
                    .parse()
                    .ok()
                    .filter(|price| (0.0..1e12).contains(price));
                let invalid = || {
                    ConfigError::new(
                        "price_per_million",
                        quoted(text),
                        "a number, with a decimal point and no separators, such as 0.40",
                    )
                };
                Some(price.ok_or_else(invalid)?)
            }
        };
        Ok(Some(Self {
            address,
            is_default,
            token_policy,
            hosts: config.api_hosts.clone(),
            price_per_million,
            sqs: check_sqs(config)?,
        }))
    }
}

fn check_sqs(config: &Config) -> Result<SqsSettings, ConfigError> {
    let (region, account) = (config.sqs_region.clone(), config.sqs_account.clone());
    let is_region = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if !(1..=64).contains(&region.len()) || !region.bytes().all(is_region) {
        return Err(ConfigError::new(
            "sqs_region",
            quoted(&region),
            "letters, digits and hyphens, such as us-east-1",
        ));
    }
    if account.len() != 12 || !account.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(ConfigError::new(
            "sqs_account",
            quoted(&account),
            "12 digits",
        ));
    }
    let url = config.api_url.trim_end_matches('/');
    let host = url
        .strip_prefix("https://")
        .or_else(|| url.strip_prefix("http://"));
    let is_host = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    if !url.is_empty() && !host.is_some_and(|host| host.bytes().all(is_host)) {
        return Err(ConfigError::new(
            "api_url",
            quoted(url),
            "a URL without a path, such as https://queues.example.com",
        ));
    }
    Ok(SqsSettings {
        url: host.map(|_| url.to_owned()),
        region,
        account,
        encrypted_volumes: config.sqs_encrypted_volumes,
    })
}

/// The validated settings of the port for Adf.QueueServer clients.
#[derive(Clone, Debug)]
pub(crate) struct AdfPortSettings {
    pub address: SocketAddr,
    /// The accepted host names (`api_hosts`), which prevents DNS rebinding.
    pub hosts: Vec<String>,
    /// The wait time and visibility timeout of pulls over HTTP.
    pub pulls: AdfSettings,
}

impl AdfPortSettings {
    /// Returns `None` if the port is off. Its address must not overlap with `listen` or `others`.
    pub(super) fn check(
        config: &Config,
        listen: &[ListenAddress],
        others: impl IntoIterator<Item = SocketAddr>,
    ) -> Result<Option<Self>, ConfigError> {
        if config.adf_listen == "off" {
            return Ok(None);
        }
        let address = resolve_address("adf_listen", &config.adf_listen)?;
        if let Some(other) = client_addresses(listen)
            .chain(others)
            .find(|other| overlaps(*other, address))
        {
            let expected = format!(
                "off, or an address other than {other}, which this node already listens on"
            );
            return Err(ConfigError::new("adf_listen", address, expected));
        }
        let wait = in_range("adf_wait_s", config.adf_wait_s, 0, 60)?;
        let timeout_max = limits::LEASE_SECONDS_MAX.into();
        let timeout = in_range("adf_timeout_s", config.adf_timeout_s, 1, timeout_max)?;
        Ok(Some(Self {
            address,
            hosts: config.api_hosts.clone(),
            pulls: AdfSettings {
                wait: Seconds(wait as u32),
                timeout: Seconds(timeout as u32),
            },
        }))
    }
}

fn client_addresses(listen: &[ListenAddress]) -> impl Iterator<Item = SocketAddr> {
    listen.iter().filter_map(|listen| match listen {
        ListenAddress::Tcp(address) | ListenAddress::Tls(address) => Some(*address),
        ListenAddress::Unix(_) => None,
    })
}

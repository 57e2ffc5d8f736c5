//! The short notation for a load that `--loads` and the report use.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, bail};

use super::peer::Peer;
use crate::comparison::ComparisonArgs;
use crate::plan::{Load, Mix};

/// A load in the form `mix:connections[:depth[:body_bytes]]`, such as `put:256`, `put:1:1000` or
/// `put:64:1:8192`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoadSpec {
    pub(crate) mix: Mix,
    pub(crate) connections: usize,
    pub(crate) depth: usize,
    /// The body size, or `None` to use `--body-bytes`.
    pub(crate) body_bytes: Option<usize>,
}

impl LoadSpec {
    /// Returns false for deliveries on etcd, whose driver has no waiting workers.
    pub(crate) fn is_supported_by(self, peer: Peer) -> bool {
        peer != Peer::Etcd || self.mix != Mix::Delivery
    }

    /// Returns the full load, in the protocol of `peer`. `None` stands for Trellis, which gets the
    /// beanstalkd protocol.
    pub(crate) fn load(self, peer: Option<Peer>, comparison: &ComparisonArgs) -> Load {
        let load = comparison.load(self.mix, self.connections, self.depth);
        Load {
            protocol: peer.map(Peer::protocol).unwrap_or_default(),
            body_bytes: self.body_bytes.unwrap_or(load.body_bytes),
            ..load
        }
    }
}

impl fmt::Display for LoadSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mix = match self.mix {
            Mix::Put => "put",
            Mix::Cycle => "cycle",
            Mix::Delivery => "delivery",
        };
        write!(f, "{mix}:{}", self.connections)?;
        if self.depth > 1 || self.body_bytes.is_some() {
            write!(f, ":{}", self.depth)?;
        }
        if let Some(bytes) = self.body_bytes {
            write!(f, ":{bytes}")?;
        }
        Ok(())
    }
}

impl FromStr for LoadSpec {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut parts = text.split(':');
        let mix = match parts.next() {
            Some("put") => Mix::Put,
            Some("cycle") => Mix::Cycle,
            Some("delivery") => Mix::Delivery,
            _ => bail!("'{text}' is not a valid load: it must begin with put, cycle or delivery"),
        };
        let mut number =
            || {
                let part = parts.next()?;
                let number = part.parse().ok().filter(|count| *count > 0);
                Some(number.with_context(|| {
                    format!("'{text}' is not a valid load: '{part}' is not a count")
                }))
            };
        let spec = Self {
            mix,
            connections: number().with_context(|| {
                format!("'{text}' is not a valid load: the number of connections is missing")
            })??,
            depth: number().unwrap_or(Ok(1))?,
            body_bytes: number().transpose()?,
        };
        match parts.next() {
            None => Ok(spec),
            Some(extra) => bail!("'{text}' is not a valid load: unexpected '{extra}'"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_spec_round_trips_and_invalid_ones_are_rejected() {
        for text in ["put:256", "put:1:1000", "cycle:64:1:8192", "delivery:1"] {
            let spec: LoadSpec = text.parse().expect("a valid load");
            assert_eq!(spec.to_string(), text);
        }
        for text in [
            "",
            "put",
            "push:1",
            "put:0",
            "put:x",
            "put:1:0",
            "put:1:1:1:1",
        ] {
            assert!(text.parse::<LoadSpec>().is_err(), "{text}");
        }
    }
}

use std::{
    collections::BTreeMap,
    fmt::Debug,
    io,
    net::SocketAddr,
    thread,
    time::{Duration, Instant},
};

use trellis_testkit::process::Cluster;
use trellis_wire::beanstalk::{Reply, Request};

use crate::Client;

/// Who leads, and who follows.
#[derive(Clone, Debug)]
pub struct Roles {
    /// The node that leads.
    pub leader: u16,
    /// The others.
    pub followers: Vec<u16>,
}

impl Roles {
    /// Asks every node's statistics until they agree on one leader.
    ///
    /// # Panics
    ///
    /// They do not agree within 30 s; it shows what they said last.
    pub fn discover(cluster: &Cluster) -> Self {
        let nodes = (0..cluster.nodes()).map(|node| (node, cluster.address(node)));
        Self::discover_among(&nodes.collect::<Vec<_>>())
    }

    /// As [`Self::of`], asking only these, because the others are dead or silent, or stand elsewhere.
    ///
    /// # Panics
    ///
    /// As [`Self::of`].
    pub fn discover_among(nodes: &[(u16, SocketAddr)]) -> Self {
        wait_for("one leader", || {
            let responses: Vec<_> = nodes
                .iter()
                .map(|(node, address)| (*node, stats(*address)))
                .collect();
            let is_leader = |stats: &BTreeMap<String, String>| {
                Some(stats.get("trellis-node")? == stats.get("trellis-leader")?)
            };
            let roles: Option<Vec<(u16, bool)>> = responses
                .iter()
                .map(|(node, stats)| Some((*node, is_leader(stats.as_ref().ok()?)?)))
                .collect();
            let Some(roles) = roles else {
                return Err(responses);
            };
            let (leaders, followers): (Vec<_>, Vec<_>) = roles.into_iter().partition(|role| role.1);
            match leaders[..] {
                [(leader, _)] => Ok(Self {
                    leader,
                    followers: followers.into_iter().map(|role| role.0).collect(),
                }),
                _ => Err(responses),
            }
        })
    }
}

/// A server's statistics.
///
/// # Errors
///
/// It can't be reached, or answers something else.
pub fn stats(address: SocketAddr) -> io::Result<BTreeMap<String, String>> {
    match Client::connect(address)?.request(&Request::Stats)? {
        Reply::Ok(yaml) => Ok(parse_yaml_pairs(&String::from_utf8_lossy(&yaml))),
        other => Err(io::Error::other(format!("stats: {other:?}"))),
    }
}

/// The lines `key: value` of a YAML mapping, without quotes.
pub(crate) fn parse_yaml_pairs(yaml: &str) -> BTreeMap<String, String> {
    let pairs = yaml.lines().filter_map(|line| line.split_once(": "));
    pairs
        .map(|(key, value)| (key.to_owned(), value.trim_matches('"').to_owned()))
        .collect()
}

/// Looks until it finds.
///
/// # Panics
///
/// It finds nothing within 30 s; it shows what it saw last.
pub fn wait_for<T, E: Debug>(description: &str, mut poll: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        match poll() {
            Ok(found) => return found,
            Err(last_error) => assert!(
                Instant::now() < deadline,
                "no {description}; last seen: {last_error:#?}"
            ),
        }
        thread::sleep(Duration::from_millis(20));
    }
}

//! Finds the leader of a cluster from its nodes' statistics, and polls for conditions.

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

/// The leader and the followers of a cluster.
#[derive(Clone, Debug)]
pub struct Roles {
    /// The leader's node number.
    pub leader: u16,
    /// The other nodes that were queried.
    pub followers: Vec<u16>,
}

impl Roles {
    /// Polls `stats` on every node until all of them respond and exactly one names itself as the leader. Panics after
    /// 30 s with the last responses.
    pub fn discover(cluster: &Cluster) -> Self {
        let nodes = (0..cluster.nodes()).map(|node| (node, cluster.address(node)));
        Self::discover_among(&nodes.collect::<Vec<_>>())
    }

    /// Like [`Self::discover`], but queries only `nodes`. Use it when other nodes are dead or partitioned, or when
    /// there is no [`Cluster`].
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

/// Connects to a server and returns its reply to `stats`.
pub fn stats(address: SocketAddr) -> io::Result<BTreeMap<String, String>> {
    match Client::connect(address)?.request(&Request::Stats)? {
        Reply::Ok(yaml) => Ok(parse_yaml_pairs(&String::from_utf8_lossy(&yaml))),
        other => Err(io::Error::other(format!("stats: {other:?}"))),
    }
}

/// Parses the `key: value` lines of a YAML mapping, and removes the quotes around values.
pub(crate) fn parse_yaml_pairs(yaml: &str) -> BTreeMap<String, String> {
    let pairs = yaml.lines().filter_map(|line| line.split_once(": "));
    pairs
        .map(|(key, value)| (key.to_owned(), value.trim_matches('"').to_owned()))
        .collect()
}

/// Calls `poll` every 20 ms until it returns `Ok`. Panics after 30 s with `description` and the last error.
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

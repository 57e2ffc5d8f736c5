//! `trellis upgrade check`: decides whether nodes can be restarted or stopped without losing the
//! quorum.

use std::{
    net::ToSocketAddrs as _,
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use serde::Deserialize;
use trellis_types::limits::CAUGHT_UP_ENTRIES_MAX;

use super::scale::ordinal;
use crate::{
    args::AdminArgs,
    client::{Client, addresses},
    exit::{Exit, Failure},
    output::{notice, print},
    units::seconds_within,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait for a node's status. A frozen node accepts the connection and never responds.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `trellis upgrade check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Fail if the cluster has a quorum now but would lose it with only the nodes whose names end
    /// in a number below N.
    #[arg(long, value_name = "N")]
    replicas: Option<u64>,
    /// Only warn if voters are unavailable. Use this for an upgrade that repairs the cluster.
    #[arg(long)]
    allow_missing: bool,
    /// Succeed if every address is an unknown name, refuses the connection, or is a node without a
    /// cluster, as before the first installation. A timeout or a closed connection still fails.
    #[arg(long)]
    allow_no_cluster: bool,
    /// Retry a failing check for up to this long.
    #[arg(long, value_name = "TIME", default_value_t = 0,
          value_parser = seconds_within::<u64>(0..=604_800))]
    wait: u64,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The fields of `/v1/status` that every release has.
#[derive(Debug, Deserialize)]
struct Status {
    leads: bool,
    leader: Option<String>,
    committed: u64,
    members: Vec<Member>,
}

#[derive(Debug, Deserialize)]
struct Member {
    name: String,
    voter: bool,
    present: bool,
    why_absent: Option<String>,
    slow: Option<String>,
    quarantined: Option<bool>,
    applied: Option<u64>,
}

/// Succeeds if a rolling restart, and the requested replica count, keep the quorum.
pub fn check(args: &CheckArgs) -> Result<(), Failure> {
    let deadline = Instant::now() + Duration::from_secs(args.wait);
    loop {
        let clients = connect_to_all(&args.admin)?;
        match check_once(args, &clients) {
            Err(_) if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

fn check_once(args: &CheckArgs, clients: &[Client]) -> Result<(), Failure> {
    let status = match best_status(clients)? {
        Ok(status) => status,
        Err(failure) if args.allow_no_cluster => {
            print(&format!("no cluster to check: {}\n", failure.message));
            return Ok(());
        }
        Err(failure) => return Err(failure),
    };
    let warning = args.replicas.map(|count| status.check_replicas(count));
    let warning = warning.transpose()?.flatten();
    match status.check_voters() {
        Ok(()) => print("all voters are available\n"),
        Err(failure) if args.allow_missing => notice(&format!("warning: {}", failure.message)),
        Err(failure) => return Err(failure),
    }
    if let Some(warning) = warning {
        notice(&format!("warning: {warning}"));
    }
    Ok(())
}

/// Creates one client for each IP address of each host, because a headless Kubernetes Service also
/// lists pods that are dead or have no data. An HTTPS URL is not resolved, because the certificate
/// must match its name.
fn connect_to_all(admin: &AdminArgs) -> Result<Vec<Client>, Failure> {
    let resolve = |address: &str| {
        let host = address.strip_prefix("http://").unwrap_or(address);
        let resolved = host.trim_end_matches('/').to_socket_addrs();
        let resolved: Vec<String> = resolved
            .into_iter()
            .flatten()
            .map(|socket_address| socket_address.to_string())
            .collect();
        match resolved.len() {
            0 | 1 => vec![address.to_owned()],
            _ => resolved,
        }
    };
    addresses(&admin.addr)
        .flat_map(resolve)
        .map(|address| Client::with_read_timeout(&address, &admin.credentials, Some(READ_TIMEOUT)))
        .collect()
}

/// Returns the status of the leader, or else of the member with the most recent information. The
/// inner error means that no cluster was found. The outer one means that a server did not respond,
/// refused the request or is not an admin port, so nothing is known.
fn best_status(clients: &[Client]) -> Result<Result<Status, Failure>, Failure> {
    let responses: Vec<_> = thread::scope(|scope| {
        let requests: Vec<_> = clients
            .iter()
            .map(|client| scope.spawn(move || client.get_if_listening("/v1/status")))
            .collect();
        requests
            .into_iter()
            .flat_map(|request| request.join())
            .collect()
    });
    let mut statuses = Vec::new();
    let mut no_cluster = Failure::new(Exit::Failed, "no node that responds belongs to a cluster");
    let mut refused = None;
    for response in responses {
        match response {
            // A node that is starting has no status. A 503 in another format comes from a proxy.
            Ok(Ok(response)) if response.status == 503 && response.body["again"].is_boolean() => {
                no_cluster = response.into_result().err().unwrap_or(no_cluster);
            }
            Ok(Ok(response)) => match response.into_result().and_then(parse) {
                Ok(status) => statuses.extend(status),
                Err(failure) => refused = Some(failure),
            },
            Ok(Err(failure)) => no_cluster = failure,
            Err(mut failure) => {
                failure.message += ", and that admin_allow, a network policy or a service mesh does not block this client";
                refused = Some(failure);
            }
        }
    }
    let best = statuses
        .into_iter()
        .filter(|status| status.voters().next().is_some())
        .max_by_key(|status| (status.leads, status.leader.is_some(), status.committed));
    match (best, refused) {
        (None, Some(failure)) => Err(failure),
        (best, _) => Ok(best.ok_or(no_cluster)),
    }
}

/// Returns `None` for a node that was quarantined before it could open its storage, and so knows no
/// cluster.
fn parse(body: serde_json::Value) -> Result<Option<Status>, Failure> {
    if body["stage"] == "quarantined" && body.get("members").is_none() {
        return Ok(None);
    }
    serde_json::from_value(body).map(Some).map_err(|error| {
        let message =
            format!("the response is not a node's status ({error}); is --addr an admin port?");
        Failure::new(Exit::Failed, message)
    })
}

impl Status {
    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.voter)
    }

    fn check_voters(&self) -> Result<(), Failure> {
        let mut problems: Vec<String> = self
            .voters()
            .filter_map(|voter| Some(format!("{} {}", voter.name, voter.problem(self.committed)?)))
            .collect();
        problems.sort();
        if self.leader.is_none() {
            problems.push("there is no leader".to_owned());
        }
        if problems.is_empty() {
            return Ok(());
        }
        let message = format!("not all voters are available: {}", problems.join("; "));
        Err(Failure::new(Exit::Failed, message))
    }

    /// Fails if running only `replicas` nodes would lose a quorum that exists now. Returns a
    /// warning if it would stop voters without that effect.
    fn check_replicas(&self, replicas: u64) -> Result<Option<String>, Failure> {
        let (mut stopped, mut present, mut remaining) = (Vec::new(), 0, 0);
        for voter in self.voters() {
            present += usize::from(voter.present);
            if ordinal(&voter.name)? < replicas {
                remaining += usize::from(voter.present)
            } else {
                stopped.push(voter.name.as_str())
            }
        }
        if stopped.is_empty() {
            return Ok(None);
        }
        stopped.sort_unstable();
        let change = format!(
            "a replica count of {replicas} stops the voters {}",
            stopped.join(", ")
        );
        let majority = self.voters().count() / 2 + 1;
        if present < majority || remaining >= majority {
            return Ok(Some(format!(
                "{change}, which remain members until `trellis scale` removes them"
            )));
        }
        let remedy = match replicas {
            0 => String::new(),
            _ => format!("; run `trellis scale --to {replicas}` first"),
        };
        let message = format!("{change}, and the cluster would lose its quorum{remedy}");
        Err(Failure::new(Exit::Failed, message))
    }
}

impl Member {
    fn problem(&self, committed: u64) -> Option<String> {
        let lag = committed.saturating_sub(self.applied.unwrap_or_default());
        if self.quarantined == Some(true) {
            Some("is quarantined".to_owned())
        } else if let Some(evidence) = &self.slow {
            Some(format!("is slow ({evidence})"))
        } else if !self.present {
            let cause = self.why_absent.as_deref().unwrap_or("no recent contact");
            Some(format!("is absent ({cause})"))
        } else {
            (lag > CAUGHT_UP_ENTRIES_MAX).then(|| format!("is {lag} log entries behind"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_was_quarantined_at_startup_knows_no_cluster() {
        let quarantined = serde_json::json!({ "name": "a", "stage": "quarantined" });
        assert!(matches!(parse(quarantined), Ok(None)));
        assert!(parse(serde_json::json!({ "name": "a" })).is_err());
    }

    #[test]
    fn only_a_refused_connection_means_no_cluster() {
        use std::{
            io::{Read as _, Write as _},
            net::TcpListener,
        };

        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let check = || best_status(&[Client::anonymous(&address, READ_TIMEOUT)]);
        let from_proxy = "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n";
        for response in ["", from_proxy] {
            thread::scope(|scope| {
                scope.spawn(|| {
                    let (mut stream, _) = listener.accept().expect("a connection");
                    let _ = stream.read(&mut [0; 1024]);
                    stream.write_all(response.as_bytes()).expect("a write");
                });
                assert!(check().is_err(), "{response:?}");
            });
        }
        drop(listener);
        assert!(matches!(check(), Ok(Err(_))));
    }

    fn cluster(voters: u64) -> Status {
        let member = |number| Member {
            name: format!("q-{number}"),
            voter: true,
            present: true,
            why_absent: None,
            slow: None,
            quarantined: Some(false),
            applied: Some(9_000),
        };
        Status {
            leads: true,
            leader: Some("q-0".to_owned()),
            committed: 9_000,
            members: (0..voters).map(member).collect(),
        }
    }

    #[test]
    fn names_every_unavailable_voter() {
        let mut status = cluster(5);
        status.members[4].voter = false;
        status.members[4].present = false;
        status.check_voters().expect("learners do not count");
        status.members[1].present = false;
        status.members[2].quarantined = Some(true);
        status.members[3].applied = Some(1_000);
        assert_eq!(
            status.check_voters().expect_err("a refusal").message,
            "not all voters are available: q-1 is absent (no recent contact); q-2 is quarantined; \
             q-3 is 8000 log entries behind"
        );
    }

    #[test]
    fn refuses_only_replica_counts_that_lose_the_quorum() {
        for (voters, absent, replicas, expected) in [
            (3, 0, 3, "accepted"),
            (1, 0, 3, "accepted"),
            (5, 0, 3, "warning"),
            (5, 1, 3, "refused"),
            (3, 0, 1, "refused"),
            (2, 0, 1, "refused"),
            (1, 0, 0, "refused"),
            (3, 2, 1, "warning"),
        ] {
            let mut status = cluster(voters);
            for member in &mut status.members[..absent] {
                member.present = false;
            }
            let found = match status.check_replicas(replicas) {
                Ok(None) => "accepted",
                Ok(Some(_)) => "warning",
                Err(_) => "refused",
            };
            assert_eq!(found, expected, "{voters} to {replicas}");
        }
    }
}

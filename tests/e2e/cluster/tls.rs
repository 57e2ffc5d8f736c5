//! TLS between nodes and on the API port: enabling it on a running cluster, and rejecting untrusted
//! peers.

use std::{fs, net::SocketAddr, path::PathBuf, process::Command, time::Duration};

use tempfile::TempDir;
use trellis_testkit::{
    Client, Load,
    admin::http_request,
    certificates::{CertificateAuthority, CertificateKind},
    process::Nodes,
    rounds, wait_until,
};
use trellis_types::TubeName;

/// Puts a job through node `from` and reserves it through node `to`. `name` is both its tube and
/// its body.
fn assert_job_crosses_nodes(nodes: &Nodes, from: usize, to: usize, name: &str) {
    let tube = TubeName::parse(name.as_bytes()).expect("a name");
    let client = |node| Client::for_tube(nodes.address(node), &tube).expect("a client");
    let put = client(from).put(name, 0).expect("a put");
    let reserved = client(to).reserve(20).expect("a reserve");
    assert_eq!(reserved, Some((put, name.to_owned())));
}

/// A CA, and a certificate for 127.0.0.1 for each of three nodes.
struct Certificates {
    authority: CertificateAuthority,
    dir: TempDir,
}

impl Certificates {
    fn new() -> Self {
        let authority = CertificateAuthority::new("ours").expect("a CA");
        let dir = tempfile::tempdir().expect("a directory");
        for node in 0..3 {
            let node_dir = dir.path().join(node.to_string());
            authority
                .write_tls_dir(&node_dir, &["127.0.0.1"], CertificateKind::Server)
                .expect("certificates");
        }
        Self { authority, dir }
    }

    fn node_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join(node.to_string())
    }

    /// Sets the node's `peer_tls` mode and certificate directory for its next start.
    fn configure(&self, nodes: &mut Nodes, node: usize, mode: &str) {
        let dir = self.node_dir(node).display().to_string();
        nodes.launch(node).variables = vec![
            ("TRELLIS_PEER_TLS".to_owned(), mode.to_owned()),
            ("TRELLIS_PEER_TLS_DIR".to_owned(), dir),
        ];
    }
}

mod under_load {
    use super::*;

    /// Restarts the nodes one at a time, first with `peer_tls` set to `both` and then to
    /// `required`. With `TRELLIS_ROUNDS=2` it also switches back.
    #[test]
    fn a_cluster_switches_to_tls_under_load() {
        let certificates = Certificates::new();
        let mut nodes = Nodes::start(3);
        let mut modes = vec!["both", "required"];
        if rounds(1) > 1 {
            modes.extend(["both", "off"]);
        }
        for mode in modes {
            for node in 0..3 {
                let others: Vec<_> = (0..3)
                    .filter(|other| *other != node)
                    .map(|other| nodes.address(other))
                    .collect();
                let load = Load::start(&others, &format!("{mode}-{node}"), 2, 2).expect("clients");
                load.wait_for_puts(20);
                nodes.stop(node);
                certificates.configure(&mut nodes, node, mode);
                nodes.start_node(node);
                nodes.wait_until_ready();
                load.wait_for_puts(20);
                let ledger = load.finish();
                ledger.assert_no_error();
                ledger.assert_each_delivered_once();
            }
            wait_until("all members to report the TLS mode", || {
                let status = nodes.status(0);
                let members = status["members"].as_array().cloned().unwrap_or_default();
                let hint = status["peer_tls_next"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned();
                let hint_matches = match mode {
                    "both" => hint.starts_with("all nodes use TLS"),
                    _ => hint.is_empty(),
                };
                if hint_matches && members.iter().all(|member| member["peer_tls"] == mode) {
                    Ok(())
                } else {
                    Err(status)
                }
            });
        }
    }
}

mod smoke {
    use super::*;

    /// The API uses the certificate in `tls_dir`. `trellis queues` works over HTTPS, and plain HTTP
    /// is refused.
    #[test]
    fn the_api_accepts_only_tls_when_it_is_required() {
        let certificates = Certificates::new();
        let program = trellis_testkit::process::trellis_binary().expect("the binary was built");
        let mut nodes = Nodes::prepare(1, &program);
        let clients = nodes.address(0);
        let api = SocketAddr::from((clients.ip(), clients.port() + 3));
        let dir = certificates.node_dir(0).display().to_string();
        let settings = [
            ("TRELLIS_TLS_DIR", dir.clone()),
            ("TRELLIS_API_TLS", "required".to_owned()),
            ("TRELLIS_API_LISTEN", api.to_string()),
        ];
        let settings = settings.map(|(name, value)| (name.to_owned(), value));
        nodes.launch(0).variables = settings.to_vec();
        nodes.start_all();
        let create = |address: &str| {
            let output = Command::new(&program)
                .args(["queues", "create", "q", "--api", address, "--ca"])
                .arg(format!("{dir}/ca.crt"))
                .output();
            output.expect("the command starts").status.success()
        };
        assert!(create(&format!("https://{api}")));
        assert!(!create(&format!("http://{api}")));
        let timeout = Duration::from_secs(10);
        let plain = http_request(api, "GET", "/v1/queues", "", timeout).expect("a response");
        assert!(
            plain.status == 400 && plain.body.contains("requires TLS"),
            "{plain:?}"
        );
    }
}

/// Node 2 restarts without TLS, and then with a certificate from another CA. The other nodes keep
/// serving and log why they reject it.
#[test]
fn a_peer_without_a_trusted_certificate_is_rejected() {
    let certificates = Certificates::new();
    let program = trellis_testkit::process::trellis_binary().expect("the binary was built");
    let mut nodes = Nodes::prepare(3, &program);
    for node in 0..3 {
        certificates.configure(&mut nodes, node, "required");
    }
    nodes.start_all();
    assert_job_crosses_nodes(&nodes, 0, 2, "over-tls");

    let other_authority = CertificateAuthority::new("a stranger").expect("a CA");
    let untrusted_dir = certificates.dir.path().join("wrong");
    other_authority
        .write_tls_dir(&untrusted_dir, &["127.0.0.1"], CertificateKind::Server)
        .expect("certificates");
    let ca_bundle = other_authority.pem() + &certificates.authority.pem();
    fs::write(untrusted_dir.join("ca.crt"), ca_bundle).expect("a file");
    for (mode, dir, expected_error) in [
        (
            "off",
            certificates.node_dir(2),
            "the peer connected without TLS, but peer_tls is \"required\" on this node",
        ),
        (
            "required",
            untrusted_dir,
            "(issued by CN=a stranger) was not issued by a CA in ca.crt",
        ),
    ] {
        nodes.stop(2);
        nodes.launch(2).variables = vec![
            ("TRELLIS_PEER_TLS".to_owned(), mode.to_owned()),
            ("TRELLIS_PEER_TLS_DIR".to_owned(), dir.display().to_string()),
        ];
        nodes.start_node(2);
        wait_until(expected_error, || {
            let logs = nodes.log(0) + &nodes.log(1);
            if logs.contains(expected_error) {
                Ok(())
            } else {
                Err(logs)
            }
        });
        assert_job_crosses_nodes(&nodes, 0, 1, mode);
        let ready = wait_until("the node's admin port", || {
            nodes.status(2)["ready"].as_bool().ok_or(nodes.log(2))
        });
        assert!(!ready, "the rejected node must not be ready");
    }
    nodes.stop(2);
    certificates.configure(&mut nodes, 2, "required");
    nodes.start_node(2);
    nodes.wait_until_ready();
    assert_job_crosses_nodes(&nodes, 2, 0, "back-again");
}

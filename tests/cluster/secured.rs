//! Nodes that speak TLS with each other, on the way there and when somebody can't.

use std::{fs, net::SocketAddr, path::PathBuf, process::Command, time::Duration};

use tempfile::TempDir;
use trellis_testkit::{
    admin::ask,
    certificates::{Authority, Kind},
};
use trellis_tests::{Client, Load, Nodes, rounds, wait_for};
use trellis_types::TubeName;

/// A job that is put on one node is done on another.
fn passes(nodes: &Nodes, from: usize, to: usize, what: &str) {
    let tube = TubeName::parse(what.as_bytes()).expect("a name");
    let client = |node| Client::at_tube(nodes.address(node), &tube).expect("a client");
    let put = client(from).put(what, 0).expect("a put");
    let reserved = client(to).reserve(20).expect("a reserve");
    assert_eq!(reserved, Some((put, what.to_owned())));
}

/// Certificates of one CA for three nodes on loopback.
struct Certificates {
    authority: Authority,
    folder: TempDir,
}

impl Certificates {
    fn new() -> Self {
        let authority = Authority::new("ours").expect("a CA");
        let folder = tempfile::tempdir().expect("a folder");
        for node in 0..3 {
            let own = folder.path().join(node.to_string());
            authority
                .fill(&own, &["127.0.0.1"], Kind::Server)
                .expect("certificates");
        }
        Self { authority, folder }
    }

    fn of(&self, node: usize) -> PathBuf {
        self.folder.path().join(node.to_string())
    }

    /// How the node is started next time.
    fn set(&self, nodes: &mut Nodes, node: usize, mode: &str) {
        let folder = self.of(node).display().to_string();
        nodes.launch(node).variables = vec![
            ("TRELLIS_PEER_TLS".to_owned(), mode.to_owned()),
            ("TRELLIS_PEER_TLS_DIR".to_owned(), folder),
        ];
    }
}

/// A cluster that runs is switched over node by node; `TRELLIS_ROUNDS=2` goes back, too.
#[test]
fn a_cluster_goes_over_to_tls_while_clients_work() {
    let certificates = Certificates::new();
    let mut nodes = Nodes::start(3);
    let mut modes = vec!["both", "required"];
    if rounds(1) > 1 {
        modes.extend(["both", "off"]);
    }
    for mode in modes {
        for node in 0..3 {
            let others: Vec<_> = (0..3)
                .filter(|it| *it != node)
                .map(|it| nodes.address(it))
                .collect();
            let load = Load::start(&others, &format!("{mode}-{node}"), 2, 2).expect("clients");
            load.wait_for_puts(20);
            nodes.stop(node);
            certificates.set(&mut nodes, node, mode);
            nodes.run(node);
            nodes.wait_until_all_serve();
            load.wait_for_puts(20);
            let ledger = load.finish();
            ledger.assert_no_error();
            ledger.assert_each_delivered_once();
        }
        wait_for("word of the mode from all", || {
            let status = nodes.status(0);
            let members = status["members"].as_array().cloned().unwrap_or_default();
            let next = status["peer_tls_next"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            let said = match mode {
                "both" => next.starts_with("all nodes use TLS"),
                _ => next.is_empty(),
            };
            match said && members.iter().all(|member| member["peer_tls"] == mode) {
                true => Ok(()),
                false => Err(status),
            }
        });
    }
}

/// With the certificate of the admin port, for programs and for `trellis queues`.
#[test]
fn the_api_speaks_tls_and_nothing_else_if_that_is_required() {
    let certificates = Certificates::new();
    let program = trellis_testkit::process::trellis_binary().expect("the binary was built");
    let mut nodes = Nodes::prepare(1, &program);
    let clients = nodes.address(0);
    let api = SocketAddr::from((clients.ip(), clients.port() + 3));
    let folder = certificates.of(0).display().to_string();
    let settings = [
        ("TRELLIS_TLS_DIR", folder.clone()),
        ("TRELLIS_API_TLS", "required".to_owned()),
        ("TRELLIS_API_LISTEN", api.to_string()),
    ];
    let settings = settings.map(|(name, value)| (name.to_owned(), value));
    nodes.launch(0).variables = settings.to_vec();
    nodes.run_all();
    let create = |address: &str| {
        let said = Command::new(&program)
            .args(["queues", "create", "q", "--api", address, "--ca"])
            .arg(format!("{folder}/ca.crt"))
            .output();
        said.expect("it can be run").status.success()
    };
    assert!(create(&format!("https://{api}")));
    assert!(!create(&format!("http://{api}")));
    let patience = Duration::from_secs(10);
    let plain = ask(api, "GET", "/v1/queues", "", patience).expect("an answer");
    assert!(
        plain.status == 400 && plain.body.contains("requires TLS"),
        "{plain:?}"
    );
}

/// One without a certificate, and one that a stranger issued; the others go on, and say why.
#[test]
fn who_can_not_prove_to_be_a_node_is_none() {
    let certificates = Certificates::new();
    let program = trellis_testkit::process::trellis_binary().expect("the binary was built");
    let mut nodes = Nodes::prepare(3, &program);
    for node in 0..3 {
        certificates.set(&mut nodes, node, "required");
    }
    nodes.run_all();
    passes(&nodes, 0, 2, "over-tls");

    let stranger = Authority::new("a stranger").expect("a CA");
    let wrong = certificates.folder.path().join("wrong");
    stranger
        .fill(&wrong, &["127.0.0.1"], Kind::Server)
        .expect("certificates");
    let both = stranger.pem() + &certificates.authority.pem();
    fs::write(wrong.join("ca.crt"), both).expect("a file");
    for (mode, folder, why) in [
        (
            "off",
            certificates.of(2),
            "the peer connected without TLS, but peer_tls is \"required\" on this node",
        ),
        (
            "required",
            wrong,
            "(issued by CN=a stranger) was not issued by a CA in ca.crt",
        ),
    ] {
        nodes.stop(2);
        nodes.launch(2).variables = vec![
            ("TRELLIS_PEER_TLS".to_owned(), mode.to_owned()),
            (
                "TRELLIS_PEER_TLS_DIR".to_owned(),
                folder.display().to_string(),
            ),
        ];
        nodes.run(2);
        wait_for(why, || {
            let said = nodes.log(0) + &nodes.log(1);
            if said.contains(why) {
                Ok(())
            } else {
                Err(said)
            }
        });
        passes(&nodes, 0, 1, mode);
        let ready = wait_for("its admin port", || {
            nodes.status(2)["ready"].as_bool().ok_or(nodes.log(2))
        });
        assert!(!ready, "it takes no part");
    }
    nodes.stop(2);
    certificates.set(&mut nodes, 2, "required");
    nodes.run(2);
    nodes.wait_until_all_serve();
    passes(&nodes, 2, 0, "back-again");
}

//! What happens to a team's connections at its share and at the expiry of its certificate.

use std::{
    fs,
    net::SocketAddr,
    time::{Duration, Instant},
};

use trellis_testkit::{
    Client,
    admin::get,
    certificates::{CertificateAuthority, CertificateKind, start_tls_proxy},
    process::{Nodes, ProxyProcess, free_port, temporary_dir, trellis_binary},
    wait_until,
};
use trellis_wire::beanstalk::{Reply, Request};

use super::{busy_worker, client, start_proxy};

const OVERDUE: &str = "certificate_renewal_overdue";

/// A node for the teams `shop` and `pay`. Each has a share of six connections.
struct SharedNode {
    nodes: Nodes,
    address: SocketAddr,
    authority: CertificateAuthority,
    directory: tempfile::TempDir,
}

impl SharedNode {
    fn start() -> Self {
        let mut node = Self {
            nodes: Nodes::prepare(1, &trellis_binary().expect("a binary")),
            address: SocketAddr::from(([127, 0, 0, 1], free_port().expect("a port"))),
            authority: CertificateAuthority::new("ours").expect("a CA"),
            directory: temporary_dir().expect("a directory"),
        };
        let dir = node.issue("127.0.0.1", CertificateKind::Server);
        let entries = ["shop", "pay"].map(|team| {
            format!("[[client]]\nname = '{team}'\ncertificate = '{team}'\nrights = ['admin']\n")
        });
        fs::write(format!("{dir}/access.toml"), entries.concat()).expect("an access file");
        node.nodes.launch(0).flags.extend([
            format!("--listen=tls:{}", node.address),
            format!("--set=tls_dir={dir}"),
            format!("--set=admin_access={dir}/access.toml"),
            "--set=tls_clients=certificate".to_owned(),
            "--set=listen_auth=all".to_owned(),
            "--set=connections_max=12".to_owned(),
        ]);
        node.nodes.start_all();
        node
    }

    /// Writes or replaces the certificate for `name`, and returns its directory.
    fn issue(&self, name: &str, kind: CertificateKind) -> String {
        let dir = self.directory.path().join(name);
        self.authority
            .write_tls_dir(&dir, &[name], kind)
            .expect("certificates");
        dir.display().to_string()
    }

    fn proxy(&self, kind: CertificateKind, flags: &[&str]) -> ProxyProcess {
        let dir = self.issue("shop", kind);
        let ca = format!("{dir}/ca.crt");
        let mut flags = flags.to_vec();
        flags.extend(["--ca", ca.as_str(), "--tls-dir", dir.as_str()]);
        start_proxy([format!("tls:{}", self.address)], &flags)
    }

    /// Returns an address that stands for a library with TLS.
    fn tunnel(&self, team: &str, kind: CertificateKind) -> SocketAddr {
        let certificate = self.authority.issue(&[team], kind).expect("a certificate");
        start_tls_proxy(self.address, &self.authority, Some(&certificate)).expect("a tunnel")
    }

    fn wait_for_status(&self, text: &str, is_present: bool) {
        wait_until(text, || {
            let status = get(self.nodes.admin_address(0), "/v1/status").expect("a status");
            (status.contains(text) == is_present)
                .then_some(())
                .ok_or(status)
        });
    }
}

fn try_connect(address: SocketAddr) -> Option<Client> {
    let mut client = Client::connect(address).expect("a connection");
    client.request(&Request::ListTubeUsed).ok()?;
    Some(client)
}

#[test]
fn an_expiry_closes_a_direct_client_and_a_renewed_proxy_keeps_its_job_at_the_share() {
    let node = SharedNode::start();
    let expiring = CertificateKind::ExpiringClient(Duration::from_secs(12));
    let proxy = node.proxy(expiring, &[]);
    let (mut worker, job) = busy_worker(proxy.address, "mail");
    let mut direct = client(node.tunnel("pay", expiring), "bills");
    node.issue("shop", CertificateKind::Client);

    let tunnel = node.tunnel("shop", CertificateKind::Client);
    let held: Vec<_> = std::iter::from_fn(|| try_connect(tunnel)).collect();
    assert!(held.len() < 6, "{} connections", held.len());
    assert!(try_connect(node.tunnel("pay", CertificateKind::Client)).is_some());

    wait_until("the expiry", || {
        match direct.request(&Request::ListTubeUsed) {
            Ok(reply) => Err(reply),
            Err(_) => Ok(()),
        }
    });
    worker
        .expect_reply(&Request::Touch(job), &Reply::Touched)
        .expect("the reservation");
    assert!(proxy.metric("moved_sessions_total") > 0);
}

#[test]
fn a_renewal_ends_the_warning_although_an_old_connection_is_open() {
    let node = SharedNode::start();
    let overdue = CertificateKind::ExpiringClient(Duration::from_secs(3_600));
    let mut old = client(node.tunnel("shop", overdue), "mail");
    node.wait_for_status(OVERDUE, true);
    let metrics = get(node.nodes.admin_address(0), "/metrics").expect("metrics");
    assert!(metrics.contains(r#"trellis_client_certificate_end_seconds{client="shop"}"#));
    assert!(try_connect(node.tunnel("shop", CertificateKind::Client)).is_some());
    node.wait_for_status(OVERDUE, false);
    old.put("job", 0).expect("a job");
}

#[test]
fn a_refused_certificate_is_named_and_slows_down_reconnects() {
    let node = SharedNode::start();
    let flags = ["--resume-timeout", "1", "--outage-timeout", "1"];
    let proxy = node.proxy(CertificateKind::Expired, &flags);
    wait_until("the refusal", || {
        let logs = proxy.log() + &node.nodes.log(0);
        let is_logged =
            logs.contains("reports the expiry") && logs.contains("certificate for shop");
        is_logged.then_some(()).ok_or(logs)
    });
    for address in [node.tunnel("pay", CertificateKind::Expired), proxy.address] {
        let start = Instant::now();
        assert!(try_connect(address).is_none());
        assert!(start.elapsed() >= Duration::from_secs(1));
    }
}

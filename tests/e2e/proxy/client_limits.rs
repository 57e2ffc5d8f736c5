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

use super::{busy_worker, client, put, quit, start_proxy};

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

/// Returns the reply to the put of a new session, which leaves a spare connection.
fn web_request(proxy: &ProxyProcess) -> Option<Reply> {
    let mut client = try_connect(proxy.address)?;
    let reply = client.request(&put("job")).ok();
    quit(client);
    reply
}

#[test]
fn a_reused_connection_gets_the_current_rights_and_share() {
    let node = SharedNode::start();
    let proxy = node.proxy(CertificateKind::Client, &["--resume-timeout", "2"]);
    wait_until("a stored job", || match web_request(&proxy) {
        Some(Reply::Inserted(_)) => Ok(()),
        other => Err(other),
    });
    let access = node.directory.path().join("127.0.0.1/access.toml");
    let entries = fs::read_to_string(&access).expect("the access file");
    let new = access.with_extension("new");
    fs::write(&new, entries.replace("admin", "read")).expect("a file");
    fs::rename(new, access).expect("a new access file");
    wait_until("a refusal on a reused connection", || {
        let reused = proxy.metric("reused_connections_total");
        let reply = web_request(&proxy);
        let is_reused = proxy.metric("reused_connections_total") > reused;
        (is_reused && reply == Some(Reply::UnknownCommand))
            .then_some(())
            .ok_or(reply)
    });

    // The spare connection takes nothing from the share, and gives no way around it.
    let tunnel = node.tunnel("shop", CertificateKind::Client);
    let _held = [(); 6].map(|()| wait_until("a connection", || try_connect(tunnel).ok_or(())));
    assert_eq!(web_request(&proxy), None);
}

#[test]
fn no_connection_is_reused_after_an_expiry_or_the_removal_of_a_ca() {
    let other = CertificateAuthority::new("other").expect("a CA");
    let expiring = CertificateKind::ExpiringClient(Duration::from_secs(8));
    // The cases wait for their reloads at the same time.
    let cases = [
        (expiring, None),
        (CertificateKind::Client, Some("127.0.0.1/ca.crt")),
        (CertificateKind::Client, Some("shop/ca.crt")),
    ]
    .map(|(kind, replaced_ca)| {
        let node = SharedNode::start();
        let proxy = node.proxy(kind, &["--resume-timeout", "2"]);
        wait_until("a session", || web_request(&proxy).ok_or(()));
        if let Some(file) = replaced_ca {
            fs::write(node.directory.path().join(file), other.pem()).expect("a CA file");
        }
        (node, proxy)
    });
    for (_, proxy) in &cases {
        wait_until("the refusal", || web_request(proxy).map_or(Ok(()), Err));
        assert_eq!(proxy.metric("spare_connections"), 0);
    }
}

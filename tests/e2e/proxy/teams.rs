//! Teams that share a cluster with `listen_auth`: how nodes identify them, and what a proxy or a
//! load balancer changes about that.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

use trellis_testkit::{
    admin::http_request_with_headers,
    certificates::{CertificateAuthority, CertificateKind, start_tls_proxy},
    process::{Nodes, ProxyProcess, Timers, free_port, temporary_dir, trellis_binary},
    wait_until,
};
use trellis_wire::beanstalk::{
    Reply, Request,
    proxy::{ProxyMessage, Secret},
};

use super::{busy_worker, client, put, put_and_reserve, start_proxy};

const PUT: &str = "put 0 0 60 1\r\nx\r\n";
const TIMEOUT: Duration = Duration::from_secs(30);

fn prepare(count: u16, access: &Path, policy: &str) -> Nodes {
    let mut nodes = Nodes::prepare(count, &trellis_binary().expect("a binary"));
    for node in 0..count.into() {
        nodes.launch(node).flags.extend([
            format!("--set=listen_auth={policy}"),
            format!("--set=admin_access={}", access.display()),
        ]);
    }
    nodes
}

/// Configures node 0 to identify every beanstalkd client as `shop`, which has `rights`. This takes
/// effect at the node's next start.
pub(crate) fn restrict_loopback(nodes: &mut Nodes, rights: &[&str]) {
    let access = nodes.data_dir(0).with_file_name("access.toml");
    let entry =
        format!("[[client]]\nname = 'shop'\nnetworks = ['127.0.0.0/8']\nrights = {rights:?}\n");
    write_access(&access, &entry);
    nodes.launch(0).flags.extend([
        "--set=listen_auth=all".to_owned(),
        format!("--set=admin_access={}", access.display()),
    ]);
}

/// Replaces the file in one step, so that no node reads an empty one.
fn write_access(path: &Path, text: &str) {
    let new = path.with_extension("new");
    fs::write(&new, text)
        .and_then(|()| fs::rename(new, path))
        .expect("an access file");
}

/// Returns the first word of the reply to a put, or nothing if the connection is closed.
fn try_put(mut stream: impl Read + Write) -> String {
    let _ = stream.write_all(PUT.as_bytes());
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let reply = lines
        .find(|line| line.starts_with("INSERTED") || line == "UNKNOWN_COMMAND")
        .unwrap_or_default();
    reply.split(' ').next().unwrap_or_default().to_owned()
}

fn connect(nodes: &Nodes, preamble: &str) -> TcpStream {
    let mut stream = TcpStream::connect(nodes.address(0)).expect("a connection");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    stream.write_all(preamble.as_bytes()).expect("sent");
    stream
}

fn wait_for_log(nodes: &Nodes, text: &str) {
    wait_until(text, || {
        let log = nodes.log(0);
        log.contains(text).then_some(()).ok_or(log)
    });
}

/// Two shards of three nodes, and the proxies of the teams `shop` and `billing`.
pub(crate) struct SharedCluster {
    pub(crate) proxies: [ProxyProcess; 2],
    pub(crate) shards: [Nodes; 2],
    _directory: tempfile::TempDir,
}

impl SharedCluster {
    /// Starts the cluster, in which shard 1 owns `far_tubes`. `homes` gives the shard to which each
    /// team's proxy connects.
    pub(crate) fn start(access_file: &str, far_tubes: &[&str], homes: [usize; 2]) -> Self {
        let directory = temporary_dir().expect("a directory");
        let authority = CertificateAuthority::new("ours").expect("a CA");
        let issue = |name: &str, kind| {
            let path = directory.path().join(name);
            fs::create_dir(&path).expect("a directory");
            authority
                .write_tls_dir(&path, &[name], kind)
                .expect("certificates");
            path.display().to_string()
        };
        let server_dir = issue("127.0.0.1", CertificateKind::Server);
        let access = directory.path().join("access.toml");
        write_access(&access, access_file);

        let mut shards = [(); 2].map(|()| prepare(3, &access, "all"));
        let targets = shards.each_mut().map(|shard| {
            shard.set_timers(Timers::Production);
            let targets = [0, 1, 2].map(|node| {
                let target = format!("tls:127.0.0.1:{}", free_port().expect("a port"));
                shard.launch(node).flags.extend([
                    format!("--listen={target}"),
                    format!("--set=tls_dir={server_dir}"),
                    "--set=tls_clients=certificate".to_owned(),
                ]);
                target
            });
            shard.start_all();
            targets
        });
        let member = shards[1].members().remove(0);
        shards[0].admin(
            0,
            &[
                "group",
                "add",
                member.rsplit('=').next().expect("an address"),
            ],
        );
        for tube in far_tubes {
            shards[0].admin(0, &["tubes", "place", tube, "--group", "1"]);
        }
        let proxies = [("shop", homes[0]), ("billing", homes[1])].map(|(team, home)| {
            let client_dir = issue(&format!("{team}.jobs.example.com"), CertificateKind::Client);
            start_proxy(
                &targets[home],
                &[
                    "--ca",
                    &format!("{server_dir}/ca.crt"),
                    "--tls-dir",
                    &client_dir,
                ],
            )
        });
        Self {
            proxies,
            shards,
            _directory: directory,
        }
    }
}

mod node_failure {
    use super::*;

    #[test]
    fn proxies_keep_the_rights_of_their_certificates_through_a_failover_on_two_shards() {
        let entry = |team| {
            format!(
                "[[client]]\nname = '{team}'\ncertificate = '{team}.jobs.example.com'\nrights = ['admin:{team}-*']\n"
            )
        };
        let mut cluster = SharedCluster::start(
            &(entry("shop") + &entry("billing")),
            &["shop-far", "billing-far"],
            [0, 0],
        );
        let ([near, far], [shop, billing]) = (&mut cluster.shards, &cluster.proxies);
        let mut teams =
            [(&shop, &billing, "shop"), (&billing, &shop, "billing")].map(|(own, other, team)| {
                let far_tube = format!("{team}-far");
                let far_job = client(own.address, &far_tube).put("job", 0).expect("a job");
                (
                    busy_worker(own.address, &format!("{team}-near")),
                    far_job,
                    client(other.address, &far_tube),
                )
            });

        // Kill each node in turn, so that every proxied session has to fail over at least once.
        for node in 0..3 {
            near.kill(node);
            for ((worker, job), far_job, outsider) in &mut teams {
                for job in [*job, *far_job] {
                    outsider
                        .expect_reply(&Request::Peek(job), &Reply::NotFound)
                        .expect("a refusal");
                    outsider
                        .expect_reply(&Request::Delete(job), &Reply::NotFound)
                        .expect("a refusal");
                }
                outsider
                    .expect_reply(&put("x"), &Reply::UnknownCommand)
                    .expect("a refusal");
                assert!(matches!(
                    worker.request(&Request::Peek(*far_job)),
                    Ok(Reply::Found { .. })
                ));
                worker
                    .expect_reply(&Request::Delete(*job), &Reply::Deleted)
                    .expect("its own job");
                *job = put_and_reserve(worker);
            }
            near.start_node(node);
            near.wait_until_ready();
        }
        let line = r#""billing" (127.0.0.1, certificate "billing.jobs.example.com") lacks the permission read:shop-far"#;
        wait_until("the refusal in the log", || {
            let logs = [0, 1, 2].map(|node| far.log(node)).concat();
            logs.contains(line).then_some(()).ok_or(logs)
        });
        let scrape = |node| {
            http_request_with_headers(far.admin_address(node), "GET", "/metrics", &[], "", TIMEOUT)
                .expect("metrics")
                .body
        };
        let series = r#"trellis_refused_commands_total{client="shop",permission="produce"}"#;
        assert!(
            (0..3).any(|node| scrape(node).contains(series)),
            "no {series}"
        );
    }
}

#[test]
fn only_a_verified_address_has_rights_and_they_follow_the_file() {
    let directory = temporary_dir().expect("a directory");
    let (access, socket) = (
        directory.path().join("access.toml"),
        directory.path().join("socket"),
    );
    let entry = |rights| {
        format!(
            "[[client]]\nname = 'shop'\nnetworks = ['192.0.2.1', '127.0.0.1']\nrights = [{rights}]\nconnections_max = 1\n"
        )
    };
    write_access(&access, &entry("'produce'"));
    let mut nodes = prepare(1, &access, "remote");
    nodes.launch(0).flags.extend([
        "--set=proxy_protocol_from=127.0.0.1".to_owned(),
        format!("--listen=unix:{}", socket.display()),
    ]);
    nodes.start_all();

    let header = |address| format!("PROXY TCP4 {address} 127.0.0.1 1 2\r\n");
    let mut hello = bytes::BytesMut::new();
    ProxyMessage::Hello {
        secret: Secret(1),
        address: "192.0.2.1".parse().ok(),
    }
    .encode(&mut hello);
    let claim = header("192.0.2.9") + &String::from_utf8_lossy(&hello);
    for preamble in [claim, header("127.0.0.2"), "PROXY UNKNOWN\r\n".to_owned()] {
        assert_eq!(
            try_put(connect(&nodes, &preamble)),
            "UNKNOWN_COMMAND",
            "{preamble}"
        );
    }
    assert_eq!(
        try_put(UnixStream::connect(socket).expect("a connection")),
        "INSERTED"
    );

    let connect_shop = || connect(&nodes, &header("192.0.2.1"));
    let shop = connect_shop();
    assert_eq!(try_put(&shop), "INSERTED");
    assert_eq!(try_put(connect_shop()), "");
    wait_for_log(&nodes, "has reached its connections_max");

    write_access(&access, &entry("'reed'"));
    wait_for_log(&nodes, "invalid permission");
    assert_eq!(try_put(&shop), "INSERTED");
    write_access(&access, &entry(""));
    let refused = |reply: String| (reply == "UNKNOWN_COMMAND").then_some(()).ok_or(reply);
    wait_until("the loss of the right", || refused(try_put(&shop)));
    drop(shop);
    wait_until("room for a connection", || refused(try_put(connect_shop())));
}

#[test]
fn the_uri_name_of_a_certificate_identifies_its_client() {
    const URI: &str = "spiffe://example.com/shop";
    let directory = temporary_dir().expect("a directory");
    let (access, tls_dir) = (
        directory.path().join("access.toml"),
        directory.path().join("tls"),
    );
    write_access(
        &access,
        &format!("[[client]]\nname = 'shop'\ncertificate = '{URI}'\nrights = ['produce']\n"),
    );
    let authority = CertificateAuthority::new("ours").expect("a CA");
    authority
        .write_tls_dir(&tls_dir, &["127.0.0.1"], CertificateKind::Server)
        .expect("certificates");
    let address = SocketAddr::from(([127, 0, 0, 1], free_port().expect("a port")));
    let mut nodes = prepare(1, &access, "all");
    nodes.launch(0).flags.extend([
        format!("--listen=tls:{address}"),
        format!("--set=tls_dir={}", tls_dir.display()),
        "--set=tls_clients=certificate".to_owned(),
    ]);
    nodes.start_all();

    for (names, reply) in [
        (&[URI][..], "INSERTED"),
        (&["unlisted.example.com", URI], "INSERTED"),
        (&["spiffe://example.com/shop/other"], "UNKNOWN_COMMAND"),
        (&["spiffe://example.com", "example.com"], "UNKNOWN_COMMAND"),
    ] {
        let certificate = authority
            .issue(names, CertificateKind::Client)
            .expect("a certificate");
        let tunnel = start_tls_proxy(address, &authority, Some(&certificate)).expect("a tunnel");
        let stream = TcpStream::connect(tunnel).expect("a connection");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
        assert_eq!(try_put(stream), reply, "{names:?}");
    }
}

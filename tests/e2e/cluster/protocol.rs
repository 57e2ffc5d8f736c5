//! Runs the protocol scripts in `tests/protocol` against beanstalkd and several Trellis topologies.
//!
//! It also checks that the scripts cover the edge cases of `docs/internals/beanstalkd-protocol.md`,
//! and that `docs/reference/compatibility.md` lists the differences that they mark.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use trellis_testkit::{
    admin::http_request,
    certificates::{CertificateAuthority, CertificateKind, start_tls_proxy},
    process::{Cluster, ProxyProcess, Server, ServerCommand, temporary_dir, trellis_binary},
    repository_path,
    script::{Backend, Difference, DifferenceKind, Script, ServerKind, parse, run_suite},
};

/// The timeout of an admin request, which may have to wait for a routing change.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of edge cases in `docs/internals/beanstalkd-protocol.md`.
const EDGE_CASES: u32 = 147;

/// Loads all scripts, or only those whose title or file name contains `TRELLIS_TALK` if that is
/// set.
fn load_scripts() -> Vec<Script> {
    let dir = repository_path("tests/protocol");
    let mut files: Vec<PathBuf> = fs::read_dir(&dir)
        .expect("the scripts directory")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "talk")
        })
        .collect();
    files.sort();
    let filter = env::var("TRELLIS_TALK").unwrap_or_default();
    let mut scripts = Vec::new();
    for file in files {
        let source = fs::read_to_string(&file).expect("a readable script");
        let name = file.file_name().expect("a file has a name");
        scripts.extend(parse(Path::new(name), &source).unwrap_or_else(|error| panic!("{error}")));
    }
    scripts.retain(|script| {
        script.title.contains(&filter) || script.file.to_string_lossy().contains(&filter)
    });
    assert!(
        !scripts.is_empty(),
        "no script's title or file name contains TRELLIS_TALK={filter:?}"
    );
    scripts
}

/// Returns how late a reply may be: `TRELLIS_TALK_LATE_MS`, or three seconds by default. This
/// applies only to runs that check latency, such as `tests/run soak`.
fn late_tolerance() -> Duration {
    let ms = env::var("TRELLIS_TALK_LATE_MS")
        .ok()
        .and_then(|text| text.parse().ok());
    Duration::from_millis(ms.unwrap_or(3_000))
}

fn assert_conforms(backend: &Backend) {
    let report = run_suite(backend, &load_scripts());
    println!("{report}");
    assert!(report.failures.is_empty(), "{report}");
}

fn installed_beanstalkd() -> ServerKind {
    let version = Command::new("beanstalkd")
        .arg("-v")
        .output()
        .expect("beanstalkd");
    if version.stdout.starts_with(b"beanstalkd 1.12") {
        ServerKind::OldBeanstalkd
    } else {
        ServerKind::Beanstalkd
    }
}

fn start_beanstalkd(flags: &[String]) -> io::Result<Server> {
    Server::start(ServerCommand {
        program: "beanstalkd".into(),
        leading_args: Vec::new(),
        flags: flags.to_vec(),
        always_persistent: false,
        port_args: |_| Vec::new(),
    })
}

fn start_node(binary: &Path, flags: &[String]) -> io::Result<Server> {
    Server::start(ServerCommand {
        program: binary.to_owned(),
        leading_args: vec!["serve".into()],
        flags: flags.to_vec(),
        always_persistent: true,
        port_args: |port| {
            let listen = |offset: u16| format!("127.0.0.1:{}", port + offset).into();
            vec![
                "--peer-listen".into(),
                listen(1),
                "--admin-listen".into(),
                listen(2),
            ]
        },
    })
}

mod smoke {
    use super::*;

    #[test]
    fn debians_beanstalkd_conforms() {
        assert_conforms(&Backend {
            name: "Debian's beanstalkd".into(),
            server_kind: installed_beanstalkd(),
            // Without addresses, each script gets its own server. In beanstalkd 1.12, busy clients
            // disturb the timers of other clients.
            addresses: Vec::new(),
            start_server: Some(Box::new(start_beanstalkd)),
            late_tolerance: late_tolerance(),
        });
    }

    #[test]
    fn a_cluster_conforms_with_clients_on_different_nodes() {
        let cluster = Cluster::builder()
            .nodes(3)
            .start()
            .expect("the cluster becomes ready");
        assert_conforms(&Backend {
            name: "three nodes, clients on different nodes".into(),
            server_kind: ServerKind::Trellis,
            addresses: (0..3).map(|node| cluster.address(node)).collect(),
            start_server: None,
            late_tolerance: late_tolerance(),
        });
    }

    /// An exemption in `tests/protocol/exempt.txt` gives the reason why an edge case has no script.
    #[test]
    fn every_edge_case_has_a_script_or_an_exemption() {
        let covered: BTreeSet<u32> = load_scripts()
            .iter()
            .flat_map(|script| script.edges.clone())
            .collect();
        let exempt = fs::read_to_string(repository_path("tests/protocol/exempt.txt"))
            .expect("the exemptions");
        let exempt: BTreeMap<u32, &str> = exempt
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .map(|line| {
                let (edge, reason) = line.split_once(": ").expect("`number: reason`");
                (edge.parse().expect("a number"), reason)
            })
            .collect();
        let uncovered: Vec<u32> = (1..=EDGE_CASES)
            .filter(|n| !covered.contains(n) && !exempt.contains_key(n))
            .collect();
        assert!(
            uncovered.is_empty(),
            "no script covers the edge cases {uncovered:?}"
        );
        let both: Vec<_> = exempt
            .keys()
            .filter(|edge| covered.contains(edge))
            .collect();
        assert!(both.is_empty(), "both covered and exempt: {both:?}");
    }

    /// Prints every difference from beanstalkd that the scripts mark, and checks that
    /// `docs/reference/compatibility.md` lists each with the same reason.
    #[test]
    fn compat_lists_every_difference_with_its_reason() {
        let scripts = load_scripts();
        let all: BTreeSet<&Difference> = scripts
            .iter()
            .flat_map(|script| &script.differences)
            .collect();
        let mut reasons: BTreeMap<&str, &Difference> = BTreeMap::new();
        for difference in &all {
            if difference.reason.is_empty() {
                continue;
            }
            let before = reasons.insert(&difference.name, difference);
            assert!(before.is_none(), "{} has two reasons", difference.name);
        }
        for difference in &all {
            assert!(
                reasons.contains_key(&*difference.name),
                "{} has no reason",
                difference.name
            );
        }
        let compat = fs::read_to_string(repository_path("docs/reference/compatibility.md"))
            .expect("docs/reference/compatibility.md");
        let mut missing = Vec::new();
        for difference in reasons.values() {
            let kind = match difference.kind {
                DifferenceKind::Deliberate => "deliberate",
                DifferenceKind::Version => "version",
            };
            let row = format!("- {}.", difference.reason);
            println!("{kind} {} {row}", difference.name);
            if !compat.contains(&row) {
                missing.push(row);
            }
        }
        assert!(
            missing.is_empty(),
            "docs/reference/compatibility.md lacks:\n{}",
            missing.join("\n")
        );
    }
}

#[test]
fn one_node_conforms() {
    let binary = trellis_binary().expect("a binary to test");
    let server = start_node(&binary, &[]).expect("the node starts");
    assert_conforms(&Backend {
        name: "one node".into(),
        server_kind: ServerKind::Trellis,
        addresses: vec![server.address()],
        start_server: Some(Box::new(move |flags| start_node(&binary, flags))),
        late_tolerance: late_tolerance(),
    });
}

/// The scripts reach the node through a TLS proxy and must see the same bytes, including with
/// half-closed connections and pipelining.
#[test]
fn one_node_conforms_over_tls() {
    let binary = trellis_binary().expect("a binary to test");
    let (authority, dir) = (
        CertificateAuthority::new("ours").expect("a CA"),
        temporary_dir().expect("a directory"),
    );
    let written = authority.write_tls_dir(dir.path(), &["127.0.0.1"], CertificateKind::Server);
    written.expect("certificates");
    let server = Server::start(ServerCommand {
        program: binary,
        leading_args: vec!["serve".into()],
        flags: vec!["--set".into(), format!("tls_dir={}", dir.path().display())],
        always_persistent: true,
        port_args: |port| {
            let listen = |offset: u16| format!("127.0.0.1:{}", port + offset);
            let args = [
                "--peer-listen",
                &listen(1),
                "--admin-listen",
                &listen(2),
                "--listen",
                &format!("tls:{}", listen(3)),
            ];
            args.map(Into::into).to_vec()
        },
    })
    .expect("the node starts");
    let mut tls_address = server.address();
    tls_address.set_port(tls_address.port() + 3);
    assert_conforms(&Backend {
        name: "one node over TLS".into(),
        server_kind: ServerKind::Trellis,
        addresses: vec![start_tls_proxy(tls_address, &authority, None).expect("a port")],
        start_server: None,
        late_tolerance: late_tolerance(),
    });
}

mod nightly {
    use super::*;

    #[test]
    fn a_cluster_conforms_through_a_follower() {
        let cluster = Cluster::builder()
            .nodes(3)
            .start()
            .expect("the cluster becomes ready");
        assert_conforms(&Backend {
            name: "three nodes through a follower".into(),
            server_kind: ServerKind::Trellis,
            addresses: vec![cluster.address(1)],
            start_server: None,
            late_tolerance: late_tolerance(),
        });
    }

    #[test]
    fn a_sharded_cluster_conforms_with_all_tubes_in_the_second_group() {
        assert_two_groups_conform("two groups, all tubes in the second", &[("*", "1")]);
    }
}

#[test]
fn a_cluster_conforms_through_the_proxy() {
    let binary = trellis_binary().expect("a binary to test");
    let cluster = Cluster::start(&binary, 3).expect("the cluster becomes ready");
    let proxy = ProxyProcess::start(&binary, (0..3).map(|node| cluster.address(node)), &[])
        .expect("a proxy");
    assert_conforms(&Backend {
        name: "three nodes through the proxy".into(),
        server_kind: ServerKind::Trellis,
        addresses: vec![proxy.address],
        start_server: Some(Box::new(move |flags| {
            start_node(&binary, flags)?.behind_proxy()
        })),
        late_tolerance: late_tolerance(),
    });
    assert!(!proxy.log().contains("without failover"), "{}", proxy.log());
}

/// Runs the scripts on two single-node groups with these routing rules. The clients of a script are
/// spread over both nodes, and every third goes through the proxy.
fn assert_two_groups_conform(name: &str, rules: &[(&str, &str)]) {
    let cluster = Cluster::builder()
        .groups(2)
        .start()
        .expect("the groups become ready");
    for (pattern, groups) in rules {
        let body = format!(r#"{{"pattern":"{pattern}","groups":[{groups}]}}"#);
        let placed = http_request(
            cluster.admin_address(0),
            "POST",
            "/v1/routing",
            &body,
            REQUEST_TIMEOUT,
        );
        let placed = placed.expect("a response");
        assert_eq!(placed.status, 200, "{pattern}: {}", placed.body);
    }
    let (binary, nodes) = (
        trellis_binary().expect("a binary to test"),
        [cluster.address(0), cluster.address(1)],
    );
    let proxy = ProxyProcess::start(&binary, nodes, &[]).expect("a proxy");
    assert_conforms(&Backend {
        name: name.into(),
        server_kind: ServerKind::Trellis,
        addresses: vec![nodes[0], nodes[1], proxy.address],
        start_server: None,
        late_tolerance: late_tolerance(),
    });
}

/// The rules distribute the tubes by a hash of their names, so both groups get some.
#[test]
fn a_sharded_cluster_conforms_with_tubes_spread_over_both_groups() {
    let tubes: BTreeSet<String> = load_scripts()
        .iter()
        .map(|script| script.tube.clone())
        .collect();
    let stems = tubes.iter().filter_map(|tube| tube.split_once('.'));
    let patterns: BTreeSet<String> = stems.map(|(stem, _)| format!("{stem}.*")).collect();
    let rules: Vec<_> = patterns.iter().map(|pattern| (&**pattern, "0,1")).collect();
    assert_two_groups_conform("two groups, every second tube in the second", &rules);
}

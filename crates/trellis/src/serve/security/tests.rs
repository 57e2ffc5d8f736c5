//! Tests of who may administer a node, and of the warnings about certificates and the access file.

use std::fs;

use tempfile::TempDir;
use trellis_node::cluster::Inspector as _;
use trellis_service::{Endpoints, Permission};
use trellis_testkit::certificates::{CertificateAuthority, CertificateKind};

use super::*;
use crate::{args::ServeArgs, config};

const CLUSTER: &str = "initial_members = ['a=127.0.0.1:11301', 'b=127.0.0.2:11301']";
const CLIENTS: &str = "client = [
    { name = 'wide', networks = ['10.0.5.0/24'], rights = [] },
    { name = 'narrow', networks = ['10.0.5.9'], rights = [] },
    { name = 'wider', networks = ['10.0.0.0/8'], rights = [] },
    { name = 'shop', certificate = 'shop.test', rights = [] },
]";

struct Fixture {
    dir: TempDir,
    settings: Settings,
    security: PortSecurity,
}

impl Fixture {
    /// Opens valid files, with `lines` added to the configuration.
    fn new(lines: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        issue(&dir, "127.0.0.1", CertificateKind::Server);
        fs::write(dir.path().join("access.toml"), CLIENTS).expect("a file");
        let path = dir.path().display().to_string();
        let text = format!(
            "name = 'a'\nadmin_tls = 'both'\ntls_dir = '{path}'\npeer_tls_dir = '{path}'\n\
             admin_access = '{path}/access.toml'\n{}",
            lines.join("\n")
        );
        let file = dir.path().join("trellis.toml");
        fs::write(&file, text).expect("a file");
        let args = ServeArgs {
            config: Some(file),
            ..ServeArgs::default()
        };
        let loaded = config::load(&args).expect("a configuration");
        let settings = Settings::check(&loaded).expect("valid settings");
        let security = PortSecurity::open(&settings).expect("valid files");
        Self {
            dir,
            settings,
            security,
        }
    }

    /// Returns the names of the warnings that a guard would see.
    fn warnings(&self) -> String {
        self.security.inspector.refresh();
        let warnings = self.security.inspector.warnings();
        let names: Vec<String> = warnings.into_iter().map(|warning| warning.name).collect();
        names.join(" ")
    }
}

fn issue(dir: &TempDir, name: &str, kind: CertificateKind) {
    let authority = CertificateAuthority::new("nodes").expect("a CA");
    authority
        .write_tls_dir(dir.path(), &[name], kind)
        .expect("the files are written");
}

/// Returns the two ends of a connection.
fn connection(client: &str, server: &str) -> Endpoints {
    Endpoints::new(client.parse().expect(client), server.parse().expect(server))
}

#[test]
fn by_default_only_the_nodes_own_machine_administers_it_without_a_token() {
    for (auth, listen, client, server, is_trusted) in [
        (None, "127.0.0.1", "127.0.0.1", "127.0.0.1", true),
        (None, "0.0.0.0", "127.0.0.1", "127.0.0.1", true),
        (None, "0.0.0.0", "192.0.2.9", "192.0.2.1", false),
        (None, "[::]", "::ffff:192.0.2.9", "::ffff:192.0.2.1", false),
        // The sidecar of a service mesh forwards the requests of other pods from these addresses.
        (None, "0.0.0.0", "192.0.2.1", "192.0.2.1", false),
        (None, "192.0.2.1", "127.0.0.6", "192.0.2.1", false),
        (None, "192.0.2.1", "192.0.2.1", "192.0.2.1", true),
        (None, "192.0.2.1", "192.0.2.9", "192.0.2.1", false),
        (None, "[2001:db8::1]", "2001:db8::1", "2001:db8::1", true),
        (None, "[2001:db8::1]", "2001:db8::9", "2001:db8::1", false),
        (Some("remote"), "192.0.2.1", "192.0.2.1", "192.0.2.1", false),
        (Some("none"), "0.0.0.0", "192.0.2.9", "192.0.2.1", true),
    ] {
        let auth = auth.map_or(String::new(), |auth| format!("admin_auth = '{auth}'"));
        let node = Fixture::new(&[&auth, &format!("admin_listen = '{listen}:11302'")]);
        let access = &node.security.admin_access;
        let caller = access.caller(connection(client, server), &Default::default());
        assert_eq!(
            caller.may(Permission::Cluster),
            is_trusted,
            "{auth:?} on {listen}, from {client}"
        );
    }
}

#[test]
fn by_default_a_web_page_gets_no_backup_through_dns_rebinding() {
    let node = Fixture::new(&[]);
    let access = &node.security.admin_access;
    for is_direct in [true, false] {
        let result = access.check_backup(Endpoints::LOOPBACK, &Default::default(), is_direct);
        assert_eq!(result.is_ok(), is_direct);
    }
}

#[test]
fn a_wrong_name_is_reported_only_where_peers_would_refuse_it() {
    let required = "peer_tls = 'required'";
    for (lines, expected) in [
        ([CLUSTER, required, ""], "certificate_refused"),
        (
            [CLUSTER, required, "peer_tls_names = ['b.test']"],
            "certificate_refused",
        ),
        ([CLUSTER, required, "peer_tls_names = ['a.test']"], ""),
        ([CLUSTER, "peer_tls = 'both'", ""], ""),
        (["", required, ""], ""),
    ] {
        let node = Fixture::new(&lines);
        issue(&node.dir, "a.test", CertificateKind::Server);
        assert_eq!(node.warnings(), expected, "{lines:?}");
        assert!(PortSecurity::open(&node.settings).is_ok(), "it can start");
    }
}

#[test]
fn an_expired_certificate_is_reported_until_it_is_renewed() {
    let node = Fixture::new(&[CLUSTER, "peer_tls = 'required'"]);
    issue(&node.dir, "127.0.0.1", CertificateKind::Expired);
    assert_eq!(
        node.warnings(),
        "certificate_refused certificate_renewal_overdue"
    );
    issue(&node.dir, "127.0.0.1", CertificateKind::Server);
    assert_eq!(node.warnings(), "");
}

#[test]
fn a_guard_sees_an_invalid_or_missing_file_at_once() {
    let node = Fixture::new(&[CLUSTER, "peer_tls = 'required'"]);
    for file in ["tls.crt", "tls.key", "ca.crt", "access.toml"] {
        let path = node.dir.path().join(file);
        let valid = fs::read(&path).expect("a file");
        fs::write(&path, "invalid").expect("a file");
        assert_eq!(node.warnings(), "reload_failed", "{file}");
        fs::remove_file(&path).expect("a file");
        assert_eq!(node.warnings(), "reload_failed", "{file}");
        fs::write(&path, valid).expect("a file");
        assert_eq!(node.warnings(), "", "{file}");
    }
}

#[test]
fn the_compared_settings_include_listen_auth_and_the_loaded_access_file() {
    let values = |node: &Fixture| node.security.inspector.security_settings();
    let original = values(&Fixture::new(&[]));
    assert_ne!(values(&Fixture::new(&["listen_auth = 'all'"])), original);
    assert_ne!(values(&Fixture::new(&["admin_auth = 'none'"])), original);
    assert_eq!(values(&Fixture::new(&["admin_auth = 'remote'"])), original);
    let node = Fixture::new(&[]);
    assert_eq!(values(&node), original);
    fs::write(node.dir.path().join("access.toml"), "").expect("a file");
    assert_eq!(node.warnings(), "");
    assert_ne!(values(&node), original);
}

#[test]
fn rights_that_cannot_take_effect_are_reported() {
    let check = |lines: &[&str], expected: &[&str]| {
        let node = Fixture::new(lines);
        let found = node.security.ineffective_rights(&node.settings);
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (message, part) in found.iter().zip(expected) {
            assert!(message.contains(*part), "{message}");
        }
    };
    check(&[], &["listen_auth"]);
    check(
        &[
            "listen_auth = 'all'",
            "api_listen = '0.0.0.0:11303'",
            "api_auth = 'none'",
        ],
        &["tls_clients", "narrow", "api_auth"],
    );
    check(
        &[
            "listen_auth = 'all'",
            "listen = ['tls:127.0.0.1:11304']",
            "tls_clients = 'certificate'",
        ],
        &["narrow"],
    );
}
